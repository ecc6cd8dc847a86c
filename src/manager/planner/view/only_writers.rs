//! Finds the containers and services that are exclusive by default, because nothing else writes to a shared volume of theirs.
//! So is a container that is older than the automatic failover of its volume; a later one is exclusive from its create.
//!
//! A volume with several lasting writers shows that the application expects them. One-off containers and jobs show nothing.
//!
//! **Invariant**: a mount that has not been observed never counts as another writer.

use api_compat::extensions::{labels, values};
use api_compat::json::view::View as Json;
use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use flotilla_model::inventory::Container;
use flotilla_model::{OnNodeLoss, Owner, Placement, ServiceId, Volume, VolumeLocation};
use flotilla_state::ONLY_WRITERS;

use super::{View, moves, volumes};

/// A change of whether a container is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusivity {
    /// The cluster takes its restart policy over from the engine.
    Begins,
    /// The engine gets the policy back.
    Ends,
}

/// Returns the change that is due for a container. Exclusivity that has another reason never ends.
pub fn due(view: &View<'_>, placement: &Placement) -> Option<Exclusivity> {
    if view.cluster.feature_level() < ONLY_WRITERS || !placement.should_be_running() {
        return None;
    }
    let known = placement.if_lost;
    match (known.exclusive, is_wanted(view, placement)?) {
        (None, true) => Some(Exclusivity::Begins),
        (Some(_), false) => {
            // The engine would not carry out a restart that is pending.
            let is_running = placement.restarts.due.is_none();
            (known.is_exclusive_by_default && is_running).then_some(Exclusivity::Ends)
        }
        (None, false) | (Some(_), true) => None,
    }
}

/// Returns true if a container must not run twice, even if that is not committed yet.
pub(crate) fn must_run_once(view: &View<'_>, placement: &Placement) -> bool {
    placement.needs_fencing() || is_wanted(view, placement) == Some(true)
}

/// Returns true if other containers can change what is [due] for this one.
pub(crate) fn depends_on_others(view: &View<'_>, container: &Container) -> bool {
    let is_shared = |name: &str| shared(view, name).is_some();
    container.volumes.iter().any(|name| is_shared(name))
        || needed(view, container)
            .iter()
            .any(|it| it.volumes.iter().any(|name| is_shared(name)))
}

/// Returns true if a slot of the service must never run two tasks at once.
pub(crate) fn is_exclusive_service(view: &View<'_>, id: ServiceId, spec: &ServiceSpec) -> bool {
    if spec.has_exclusive_label() {
        return spec.is_exclusive();
    }
    let mounts = || {
        let all = spec.task.container.mounts.iter();
        all.filter(|mount| mount.kind == "volume")
    };
    // Such a service moves only with that volume, whose lease has stopped the former task by then.
    let has_lease = || mounts().any(|mount| is_fenced(view, &mount.source));
    let is_own =
        |other: &Placement| matches!(other.owner, Owner::Task { service, .. } if service == id);
    matches!(spec.mode, Mode::Replicated { replicas: 0 | 1 })
        && mounts()
            .filter(|mount| !mount.is_read_only())
            .filter_map(|mount| shared(view, &mount.source))
            .any(|volume| !has_other_writer(view, volume, &is_own))
        && !has_lease()
}

/// Returns whether a container should be exclusive by default, or `None` if that is unknown or does not apply.
fn is_wanted(view: &View<'_>, placement: &Placement) -> Option<bool> {
    let container = view.inventory.get(&placement.container?)?;
    if placement.belongs_to_task() {
        return None;
    }
    // After a failover, its engine would start it on the superseded data.
    let has_lease = |it: &Container| it.volumes.iter().any(|name| is_fenced(view, name));
    if placement.if_lost.restarts && has_lease(container) {
        return Some(true);
    }
    let needed = needed(view, container);
    let may_follow = needed.iter().any(|it| it.if_lost.is_exclusive_by_default);
    if !may_follow && !depends_on_others(view, container) {
        return placement.if_lost.is_exclusive_by_default.then_some(false);
    }
    let label = container.label(labels::EXCLUSIVE);
    if label.is_some_and(|it| values::boolean(&it) == Some(false)) {
        return Some(false);
    }
    // Its engine would restart it before the cluster has restarted the other one, and give up.
    if placement.if_lost.restarts && needed.iter().any(|it| it.if_lost.exclusive.is_some()) {
        return Some(true);
    }
    // One that never leaves its node cannot run twice, and restarts without a leader as long as its engine does that.
    let can_leave = placement.if_lost.own_policy == Some(OnNodeLoss::Move)
        || volumes::pinned_by_other(view, placement, &volumes::replicated(view, placement))
            .is_none();
    if !can_leave || !placement.moves(view.policy().on_node_loss) {
        return Some(false);
    }
    let is_own = |other: &Placement| other.request == placement.request;
    for volume in container.volumes.iter().filter_map(|it| shared(view, it)) {
        if writes(container, &volume.spec.name)? && !has_other_writer(view, volume, &is_own) {
            return Some(true);
        }
    }
    Some(false)
}

fn is_fenced(view: &View<'_>, name: &str) -> bool {
    let record = view.cluster.volume(name);
    record.is_some_and(|it| it.is_protected() && it.options().is_fenced())
}

fn shared<'a>(view: &View<'a>, name: &str) -> Option<&'a Volume> {
    let volume: &Volume = view.cluster.volume(name)?;
    matches!(volume.location, VolumeLocation::Shared { .. }).then_some(volume)
}

/// Returns the placements of the containers that this one needs.
fn needed<'a>(view: &'a View<'a>, container: &Container) -> Vec<&'a Placement> {
    let needs = container.details.iter().flat_map(|it| it.needs.iter());
    let placements = needs.filter_map(|need| moves::placement_of_needed(view, need));
    placements.map(|it| &**it).collect()
}

fn has_other_writer(view: &View<'_>, volume: &Volume, is_own: &dyn Fn(&Placement) -> bool) -> bool {
    let name = &volume.spec.name;
    let is_lasting = |other: &Placement| match other.owner {
        Owner::Plain => other.if_lost.restarts,
        Owner::Task { service, .. } => {
            let service = view.cluster.service(service);
            service.is_some_and(|it| it.spec.read().is_ok_and(|spec| !spec.mode.is_job()))
        }
    };
    let nodes = volume.location.nodes();
    let mut placements = nodes.flat_map(|node| view.cluster.placements_on(node));
    placements.any(|other| {
        let seen = || view.inventory.get(&other.container?);
        other.holds_resources
            && other.volumes.contains(name)
            && !is_own(other)
            && is_lasting(other)
            && seen().is_some_and(|it| writes(it, name) == Some(true))
    })
}

/// Returns whether a container can write to a volume that it mounts, or `None` if its engine has not listed that.
fn writes(container: &Container, volume: &str) -> Option<bool> {
    let item = container.list_item();
    let item = Json::parse(&item).ok()?;
    let mounts = item.get("Mounts")?.elements();
    let own = mounts.filter(|mount| mount.text_of("Name") == volume);
    own.filter_map(|mount| mount.get("RW")?.bool()).max()
}

#[cfg(test)]
mod tests {
    use api_compat::containers::restart_policy::RestartPolicy;
    use flotilla_model::{RequestId, VolumeSpec};
    use flotilla_state::protection::ProtectionStep;
    use flotilla_state::{Command, RestartStep};
    use serde_json::{Value, json};

    use super::*;
    use crate::view::testing::{World, reservation};

    fn spec() -> VolumeSpec {
        VolumeSpec {
            labels: Some([(labels::VOLUME.to_owned(), "shared".to_owned())].into()),
            ..VolumeSpec::plain("data")
        }
    }

    fn world() -> World {
        let mut world = World::swarm(&[flotilla_model::Resources::ZERO; 2]);
        world.adds_volume_for("", spec(), None);
        world
    }

    /// Starts container `number` on the node of that number. `words` may have `ro`, `once` and `labelled`.
    fn start(world: &mut World, number: u8, words: &str) {
        let mut reserved = reservation(number, number, &format!("c{number}"), &[], &["data"]);
        reserved.new_volumes[0].spec = spec();
        reserved.if_lost.restarts = !words.contains("once");
        let mount = json!({"Type": "volume", "Name": "data", "RW": !words.contains("ro")});
        let mut item = json!({"Mounts": [mount], "Labels": {}});
        if words.contains("labelled") {
            item["Labels"][labels::EXCLUSIVE] = "false".into();
        }
        world.starts(reserved, item);
    }

    fn due_for_first(world: &World) -> Option<Exclusivity> {
        let placement = world.cluster.placement(RequestId::from_bytes([1; 16]));
        world.view(|view| due(view, placement.expect("placed")))
    }

    #[test]
    fn the_only_lasting_writer_becomes_exclusive() {
        for (own, other, expected) in [
            ("", None, true),
            ("ro", None, false),
            ("once", None, false),
            ("labelled", None, false),
            ("", Some(""), false),
            ("", Some("ro"), true),
            ("", Some("once"), true),
        ] {
            let mut world = world();
            start(&mut world, 1, own);
            if let Some(other) = other {
                start(&mut world, 2, other);
            }
            let expected = expected.then_some(Exclusivity::Begins);
            assert_eq!(due_for_first(&world), expected, "{own} beside {other:?}");
        }
    }

    #[test]
    fn a_later_automatic_failover_makes_a_container_exclusive() {
        for (failover, expected) in [("wait", None), ("auto", Some(Exclusivity::Begins))] {
            let mut world = World::swarm(&[flotilla_model::Resources::ZERO; 2]);
            let mut reserved = reservation(1, 1, "db", &[], &["data"]);
            reserved.if_lost.restarts = true;
            let mount = json!({"Type": "volume", "Name": "data", "RW": true});
            world.starts(reserved, json!({"Mounts": [mount]}));
            assert_eq!(due_for_first(&world), None);
            let overrides = [(labels::REPLICA, "1s"), (labels::FAILOVER, failover)];
            let step = ProtectionStep::SetOverrides {
                overrides: overrides
                    .map(|(it, value)| (it.to_owned(), value.to_owned()))
                    .into(),
                changes_fencing: true,
            };
            let name = "data".to_owned();
            world.apply(Command::ProtectVolume { name, step });
            assert_eq!(due_for_first(&world), expected, "{failover}");
        }
    }

    #[test]
    fn another_writer_ends_only_the_default() {
        let by_default = RestartStep::OnlyWriter {
            policy: Some(RestartPolicy::Always),
            outdated: 0,
        };
        for (step, expected) in [
            (by_default, Some(Exclusivity::Ends)),
            (RestartStep::Policy(RestartPolicy::Always), None),
        ] {
            let mut world = world();
            start(&mut world, 1, "");
            let request = RequestId::from_bytes([1; 16]);
            let run = 1;
            world.apply(Command::Restart { request, run, step });
            assert_eq!(due_for_first(&world), None);
            start(&mut world, 2, "");
            assert_eq!(due_for_first(&world), expected);
        }
    }

    #[test]
    fn a_service_with_one_replica_is_exclusive() {
        let check = |world: &World, replicas: u64, is_read_only: bool, labels: Value| {
            let mount = json!({"Type": "volume", "Source": "data", "Target": "/v", "ReadOnly": is_read_only});
            let text = json!({
                "Name": "db", "Labels": labels, "Mode": {"Replicated": {"Replicas": replicas}},
                "TaskTemplate": {"ContainerSpec": {"Image": "it", "Mounts": [mount]}},
            });
            let spec = ServiceSpec::parse(&text.to_string()).expect("a spec");
            world.view(|view| is_exclusive_service(view, ServiceId::from_number(1), &spec))
        };
        let mut world = world();
        assert!(check(&world, 1, false, json!({})));
        assert!(!check(&world, 2, false, json!({})));
        assert!(!check(&world, 1, true, json!({})));
        assert!(!check(
            &world,
            1,
            false,
            json!({labels::EXCLUSIVE: "false"})
        ));
        start(&mut world, 1, "");
        assert!(!check(&world, 1, false, json!({})));
    }
}

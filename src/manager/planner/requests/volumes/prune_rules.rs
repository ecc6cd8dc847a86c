//! Decides which volumes and records a prune removes, where no engine decides that.
//!
//! **Invariant**: the rules are those by which an engine prunes its own volumes, except that the data of bind
//! mounts, protected volumes and those of services are kept.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::volumes::create::ANONYMOUS_LABEL;
use flotilla_model::files::Storage;
use flotilla_model::{LOCAL_DRIVER, NodeId, Service, TeamName, Volume, VolumeSpec};
use flotilla_state::{Cluster, protection, superseded};

use super::lookup::is_unbound;
use crate::access::ownership::check_uncontested;
use crate::view::{View, volumes};

/// Returns the names of records that no node has a volume for and that the filters select. Volumes in use are kept when
/// the removal is committed.
pub fn unused_records(view: &View<'_>, wanted: &Filters) -> Result<Vec<String>, ApiError> {
    if wanted.contains("node") {
        return Ok(Vec::new());
    }
    let all = wanted.bool_or("all", false)?;
    let is_wanted = |volume: &Volume| {
        is_unbound(volume)
            && volume.protection.hold.is_none()
            && is_selected(&volume.spec, wanted, all)
            && !is_of_a_service(view.cluster, None, &volume.spec.name)
            && volumes::volume_holders(view, &volume.spec.name).is_empty()
    };
    let volumes = view.cluster.volumes().filter(|volume| is_wanted(volume));
    Ok(volumes.map(|volume| volume.spec.name.clone()).collect())
}

/// Returns the names of a team's volumes that the filters select, whether or not they are in use.
pub fn of_team(
    view: &View<'_>,
    team: &TeamName,
    wanted: &Filters,
) -> Result<Vec<String>, ApiError> {
    let all = wanted.bool_or("all", false)?;
    let is_on_wanted_node = |volume: &Volume| {
        let node = volume
            .location
            .bound()
            .and_then(|node| view.inventory.node(node));
        !wanted.contains("node")
            || node.is_some_and(|node| wanted.get("node").any(|it| node.info.is(it)))
    };
    let own = view.cluster.volumes_of(team).filter(|volume| {
        is_on_wanted_node(volume)
            && is_selected(&volume.spec, wanted, all)
            && !is_kept(view.cluster, Some(team), &volume.spec.name)
            && check_uncontested(view, &volume.spec.name).is_ok()
    });
    Ok(own.map(|it| it.spec.name.clone()).collect())
}

/// Returns true for a volume that never counts as unused: the data of a bind mount, a protected volume, or one of a
/// service, which may have no task at the moment. For a team, only its own services count.
pub fn is_kept(cluster: &Cluster, team: Option<&TeamName>, name: &str) -> bool {
    let record = cluster.volume(name);
    Storage::of_volume(name).is_some()
        || record.is_some_and(|it| it.is_kept_in_prunes())
        || is_of_a_service(cluster, team, name)
}

fn is_of_a_service(cluster: &Cluster, team: Option<&TeamName>, name: &str) -> bool {
    let mut sources = volumes_of_services(cluster, team, |spec| {
        spec.contains(name) || spec.contains("{{")
    });
    sources.any(|(service, source)| may_expand_to(&source, &service.name, name))
}

/// Returns the volume names in the current and previous specs of services. Only specs that pass `is_relevant` are parsed.
fn volumes_of_services<'a>(
    cluster: &'a Cluster,
    team: Option<&TeamName>,
    is_relevant: impl Fn(&str) -> bool + Copy,
) -> impl Iterator<Item = (&'a Arc<Service>, String)> {
    let services: Vec<_> = match team {
        Some(team) => cluster.services_of(team).collect(),
        None => cluster.services().collect(),
    };
    services.into_iter().flat_map(move |service| {
        let specs = service.previous.iter().chain([&service.spec]);
        let specs = specs.filter(move |spec| is_relevant(&spec.text));
        let mounts = specs
            .filter_map(|spec| spec.read().ok())
            .flat_map(|spec| spec.task.container.mounts);
        let volumes = mounts.filter(|it| it.kind == "volume" && !it.source.is_empty());
        volumes.map(move |it| (service, it.source))
    })
}

/// Returns true if a later task of the service may mount this volume. `source` may be a template, as in
/// `db-{{.Task.Slot}}`.
fn may_expand_to(source: &str, service: &str, name: &str) -> bool {
    let Some((text, rest)) = source.split_once("{{") else {
        return source == name;
    };
    let Some((name, (field, rest))) = name.strip_prefix(text).zip(rest.split_once("}}")) else {
        return false;
    };
    let after = match field.trim() {
        ".Service.Name" => name.strip_prefix(service),
        ".Task.ID" | ".Task.Name" => None,
        // The slot of a global service is its node's ID.
        ".Task.Slot" => name
            .strip_prefix(|it: char| it.is_ascii_alphanumeric())
            .map(|it| it.trim_start_matches(|it: char| it.is_ascii_alphanumeric())),
        _ => return true,
    };
    // Text that follows a slot directly cannot be told from it.
    let is_ambiguous = field.trim() == ".Task.Slot"
        && rest.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '{');
    after.is_some_and(|after| is_ambiguous || may_expand_to(rest, service, after))
}

/// Returns true for a node's volume that may have the only copy of earlier data: it is superseded, or a keeper has set its data aside
/// under this name. Only a request that names it removes it.
pub fn has_earlier_data(cluster: &Cluster, node: NodeId, name: &str) -> bool {
    let is_set_aside = name.rsplit_once('-').is_some_and(|(start, time)| {
        (start.ends_with(".removed") || start.ends_with(".superseded"))
            && time.parse::<u64>().is_ok()
    });
    is_set_aside || superseded::is_superseded_volume(cluster, node, name)
}

/// Returns true if a node's engine might prune a volume that [is kept](is_kept). It knows nothing about those.
pub fn endangers(cluster: &Cluster, node: NodeId, wanted: &Filters) -> Result<bool, ApiError> {
    let all = wanted.bool_or("all", false)?;
    if all
        && volumes_of_services(cluster, None, |_| true)
            .next()
            .is_some()
    {
        return Ok(true);
    }
    // The data of a volume that is held, or has yet to be installed, may be on any node.
    let may_be_here =
        |it: &Volume| it.primary().is_none_or(|own| own == node) || it.protection.hold.is_some();
    let is_placed = |it: &Volume| it.location.bound().is_some() || it.protection.hold.is_some();
    let mut own = protection::volumes(cluster).filter(|it| is_placed(it) && may_be_here(it));
    Ok(own.any(|it| it.is_kept_in_prunes() && is_selected(&it.spec, wanted, all)))
}

/// Returns true if a prune removes a volume that no container mounts.
pub fn is_pruned(cluster: &Cluster, spec: &VolumeSpec, wanted: &Filters) -> bool {
    is_selected(
        spec,
        wanted,
        matches!(wanted.bool_or("all", false), Ok(true)),
    ) && !is_kept(cluster, None, &spec.name)
}

fn is_selected(spec: &VolumeSpec, wanted: &Filters, all: bool) -> bool {
    let label = |name: &str| spec.labels.as_ref()?.get(name).map(String::as_str);
    is_prunable(spec)
        && (all || label(ANONYMOUS_LABEL).is_some())
        && wanted.match_labels_and_not(label)
}

/// Returns true for volumes that engines prune. Volumes with options or another driver may be more than a directory.
fn is_prunable(spec: &VolumeSpec) -> bool {
    spec.driver == LOCAL_DRIVER && spec.options.as_ref().is_none_or(BTreeMap::is_empty)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node};
    use flotilla_model::Resources;
    use flotilla_state::Command;
    use flotilla_state::volume_holds::hold_recovered;

    #[test]
    fn superseded_and_set_aside_volumes_have_earlier_data() {
        let mut world = World::new(2);
        let names = vec!["old".to_owned()];
        world.apply(Command::SupersedeVolumes {
            node: node(1),
            names,
        });
        for (number, name, expected) in [
            (1, "old", true),
            (2, "old", false),
            (2, "db.removed-1799459062", true),
            (2, "db.superseded-1799459062", true),
            (2, "db.removed-files", false),
            (2, "db-1", false),
        ] {
            let found = has_earlier_data(&world.cluster, node(number), name);
            assert_eq!(found, expected, "{name} on {number}");
        }
    }

    #[test]
    fn prune_selects_anonymous_records_unless_all_is_set() {
        let mut world = World::new(1);
        let anonymous = [(ANONYMOUS_LABEL.to_owned(), String::new())];
        let record =
            |name: &str, anonymous: &[(String, String)], driver: &str, on| Command::AddVolume {
                spec: VolumeSpec {
                    labels: Some(anonymous.iter().cloned().collect()),
                    driver: driver.to_owned(),
                    ..VolumeSpec::plain(name)
                },
                on,
                is_created: true,
            };
        world.apply(record("anonymous", &anonymous, "local", None));
        world.apply(record("named", &[], "local", None));
        world.apply(record("far", &anonymous, "nfs", None));
        world.apply(record("there", &anonymous, "local", Some(node(1))));
        world.apply(record("listed", &anonymous, "local", None));
        world.lists_volumes(1, &json!([{"Name": "listed"}]));
        let check = |filters: &str, expected: &str| {
            let wanted = Filters::parse(filters).expect("filters");
            let found = world.view(|view| unused_records(view, &wanted));
            assert_eq!(found.expect("names").join(" "), expected, "{filters}");
        };
        check("", "anonymous");
        check(r#"{"all":["true"]}"#, "anonymous named");
        check(
            r#"{"all":["true"],"label!":["com.docker.volume.anonymous"]}"#,
            "named",
        );
        check(r#"{"all":["true"],"node":["host1"]}"#, "");
    }

    #[test]
    fn only_a_teams_own_services_keep_its_volumes() {
        let mut world = World::with_teams(1);
        for (team, number, source) in [
            ("shop", 1, "db-{{.Task.Slot}}"),
            ("blog", 2, "{{.Node.ID}}"),
        ] {
            let mounts = json!([{"Type": "volume", "Source": source, "Target": "/data"}]);
            let spec = json!({"Name": team, "TaskTemplate": {"ContainerSpec": {"Image": "it", "Mounts": mounts}}});
            world.adds_service_for(team, number, &spec);
        }
        for (team, name) in [("shop", "db-1"), ("shop", "idle"), ("blog", "posts")] {
            world.adds_volume_for(team, VolumeSpec::plain(name), None);
        }
        let wanted = Filters::parse(r#"{"all":["true"]}"#).expect("filters");
        for (team, expected) in [("shop", "idle"), ("blog", "")] {
            let team: TeamName = team.parse().expect("a name");
            let found = world.view(|view| of_team(view, &team, &wanted));
            assert_eq!(found.expect("names").join(" "), expected, "{team}");
        }
    }

    #[test]
    fn a_held_volume_is_kept_on_every_node() {
        let wanted = Filters::parse(r#"{"all":["true"]}"#).expect("filters");
        let holds: [fn(&mut World); 2] = [
            |it| hold_recovered(&mut it.cluster),
            |it| {
                let node = node(1);
                let force = true;
                it.apply(Command::RemoveNode { node, force });
            },
        ];
        for hold in holds {
            let mut world = World::swarm(&[Resources::ZERO; 2]);
            let labels = Some([("com.flotilla.backup".to_owned(), "1h".to_owned())].into());
            let spec = VolumeSpec {
                labels,
                ..VolumeSpec::plain("data")
            };
            let on = Some(node(1));
            let is_created = true;
            world.apply(Command::AddVolume {
                spec,
                on,
                is_created,
            });
            assert!(!endangers(&world.cluster, node(2), &wanted).expect("filters"));
            hold(&mut world);
            assert!(endangers(&world.cluster, node(2), &wanted).expect("filters"));
            let unused = world.view(|view| unused_records(view, &wanted));
            assert_eq!(unused.expect("filters"), [""; 0]);
        }
    }

    #[test]
    fn a_template_stands_for_the_names_that_have_its_text() {
        for (source, name, expected) in [
            ("db", "db", true),
            ("{{ .Service.Name }}-{{.Task.Slot}}", "web-1", false),
            ("tmp-{{.Task.ID}}", "tmp-1", false),
            ("on-{{.Node.Hostname}}", "on-a.example", true),
            ("db", "db-1", false),
            ("db-{{.Task.Slot}}", "db-12", true),
            ("db-{{.Task.Slot}}", "old-db-1", false),
            ("{{.Service.Name}}_data_{{.Task.Slot}}", "db_data_1", true),
            ("{{.Service.Name}}_data_{{.Task.Slot}}", "db_logs_1", false),
        ] {
            assert_eq!(
                may_expand_to(source, "db", name),
                expected,
                "{source} {name}"
            );
        }
    }
}

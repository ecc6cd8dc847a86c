//! Decides what happens to the volumes that an engine created for an abandoned create.
//!
//! **Invariant**: when in doubt, a volume is kept.

use flotilla_model::inventory::Container;
use flotilla_model::{LOCAL_DRIVER, Node, NodeId, VolumeLocation, VolumeOrigin, VolumeSpec};
use flotilla_state::{Cluster, Command, VolumeWatch, deferred, stray_volumes};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use super::{Action, Job, Progress, is_late_create};
use crate::view::View;

/// How long an engine that is up may still process a request that the manager has abandoned.
const WATCH_PERIOD: SignedDuration = SignedDuration::from_mins(10);
/// The error of a measured difference between an engine's clock and the manager's.
const CLOCK_ERROR_SECONDS: i64 = 5;

/// What to do with a stray volume, according to its engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StrayVerdict {
    /// It is new, empty and unused.
    Remove,
    /// It may hold data, or it is older than the create.
    Keep,
    /// A container mounts it that the inventory does not show yet.
    InUse,
    /// The engine does not report it.
    Gone,
}

/// Returns the actions for the watched volumes of a ready node.
pub(super) fn actions(view: &View<'_>, progress: &Progress<'_>, node: &Node) -> Vec<Action> {
    let watched = stray_volumes::watched_volumes_on(view.cluster, node.id);
    watched
        .filter_map(|(name, watch)| action(view, progress, node, name, watch))
        .collect()
}

fn action(
    view: &View<'_>,
    progress: &Progress<'_>,
    known: &Node,
    name: &str,
    watch: VolumeWatch,
) -> Option<Action> {
    let node = known.id;
    let listed = &view.inventory.node(node)?.volumes;
    // Nobody watches while there is no leader, and a new one's clock may be ahead.
    let has_expired = view.now.duration_since(watch.abandoned.max(known.since)) >= WATCH_PERIOD
        && (progress.term_age)() >= WATCH_PERIOD.unsigned_abs();
    if !listed.has(name) || !stray_volumes::is_stray_volume(view.cluster, node, name) {
        return has_expired.then(|| {
            Action::Commit(Command::UnwatchVolume {
                node,
                name: name.to_owned(),
                kept: false,
                spec: None,
            })
        });
    }
    let keep = || Action::Run(node, Job::KeepStrayVolume(name.to_owned()));
    // The storage of a plugin or a mounted device may be older than the volume, and engines do not measure it.
    let is_plain = listed.spec(name).is_some_and(|spec| {
        spec.driver == LOCAL_DRIVER && spec.options.is_none_or(|options| options.is_empty())
    });
    if has_expired || !is_plain {
        return Some(keep());
    }
    if view.inventory.mounting(&node, name).is_empty() {
        return Some(Action::Run(node, Job::RemoveStrayVolume(name.to_owned())));
    }
    has_lasting_user(view, node, name).then(keep)
}

/// Returns true if the node lists a container that mounts the volume and that the cluster is not about to remove.
pub fn has_lasting_user(view: &View<'_>, node: NodeId, name: &str) -> bool {
    let users = view.inventory.mounting(&node, name);
    users.iter().any(|user| !is_being_removed(view, user))
}

/// Returns the spec of a volume that a user has created where the node may have had a stray of that name. An earlier
/// leader's request to remove the stray may still be on its way to the engine, and would remove this volume instead.
pub fn replaced_stray<'a>(
    cluster: &'a Cluster,
    node: NodeId,
    name: &str,
) -> Option<&'a VolumeSpec> {
    let watch = stray_volumes::volume_watch(cluster, node, name)?;
    let volume = cluster.volume(name)?;
    let is_at_risk = volume.origin == VolumeOrigin::Requested
        && volume.location
            == VolumeLocation::On {
                node,
                is_created: true,
            }
        && volume.created >= watch.reserved;
    is_at_risk.then_some(&volume.spec)
}

/// Returns true if the cluster is about to remove the container.
fn is_being_removed(view: &View<'_>, container: &Container) -> bool {
    let tombstone = container.request.and_then(|it| view.cluster.tombstone(it));
    tombstone.is_some_and(|tombstone| {
        let mut deferred = deferred::deferred_removals_on(view.cluster, container.host.id);
        is_late_create(container, tombstone)
            || tombstone.container == Some(container.id)
            || deferred.any(|due| due.request == tombstone.request)
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DiskUsage {
    volumes: Option<Vec<Measured>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Measured {
    name: String,
    created_at: Option<String>,
    usage_data: Option<Usage>,
}

/// Both values are -1 if the engine does not know them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Usage {
    size: i64,
    ref_count: i64,
}

/// Evaluates a stray volume by the engine's response to `GET /system/df`. `reserved` is the time at which the abandoned
/// create reserved it, by the manager's clock.
pub fn stray_verdict(
    disk_usage: &[u8],
    name: &str,
    reserved: Timestamp,
    engine_ahead_seconds: i64,
) -> StrayVerdict {
    let Ok(usage) = serde_json::from_slice::<DiskUsage>(disk_usage) else {
        return StrayVerdict::Keep;
    };
    let mut volumes = usage.volumes.into_iter().flatten();
    let Some(volume) = volumes.find(|volume| volume.name == name) else {
        return StrayVerdict::Gone;
    };
    // Engines report whole seconds.
    let created = volume
        .created_at
        .and_then(|at| at.parse::<Timestamp>().ok());
    let offset = match engine_ahead_seconds {
        // The manager's clock may have been set back since the reservation.
        0.. => 0,
        behind => behind.saturating_sub(CLOCK_ERROR_SECONDS),
    };
    let is_new =
        created.is_some_and(|at| at.as_second() >= reserved.as_second().saturating_add(offset));
    match volume.usage_data.filter(|usage| is_new && usage.size == 0) {
        Some(Usage { ref_count: 0, .. }) => StrayVerdict::Remove,
        Some(Usage { ref_count: 1.., .. }) => StrayVerdict::InUse,
        Some(_) | None => StrayVerdict::Keep,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::StrayVerdict::{Gone, InUse, Keep, Remove};
    use super::*;

    #[test]
    fn only_a_new_empty_unused_volume_is_removed() {
        let reserved: Timestamp = "2026-01-01T12:00:00.7Z".parse().expect("a time");
        let verdict = |body: &str| stray_verdict(body.as_bytes(), "data", reserved, 0);
        for (created, size, users, expected) in [
            ("2026-01-01T12:00:00Z", 0, 0, Remove),
            ("2026-01-01T13:00:09+01:00", 0, 0, Remove),
            ("2026-01-01T11:59:59Z", 0, 0, Keep),
            ("", 0, 0, Keep),
            ("2026-01-01T12:00:00Z", 1, 0, Keep),
            ("2026-01-01T12:00:00Z", -1, 0, Keep),
            ("2026-01-01T12:00:00Z", 0, -1, Keep),
            ("2026-01-01T12:00:00Z", 0, 1, InUse),
        ] {
            let usage = json!({"Size": size, "RefCount": users});
            let volume = json!({"Name": "data", "CreatedAt": created, "UsageData": usage});
            let body = json!({"Volumes": [volume]}).to_string();
            assert_eq!(verdict(&body), expected, "{body}");
        }
        assert_eq!(verdict(r#"{"Volumes":[{"Name":"data"}]}"#), Keep);
        assert_eq!(verdict("<html>"), Keep);
        assert_eq!(verdict(r#"{"Volumes":[{"Name":"logs"}]}"#), Gone);
        assert_eq!(verdict(r#"{"Volumes":null}"#), Gone);
    }
}

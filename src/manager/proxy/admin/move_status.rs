//! Renders the status of a volume move.

use flotilla_model::admin_api::{VolumeMove, VolumeMoveState};
use flotilla_model::{VolumeMove as Known, VolumeMovePhase};
use flotilla_planner::protection::moves::losses;
use flotilla_planner::view::{View, moves};
use flotilla_state::protection::is_installing;

/// Returns the move's status, without byte counts.
pub(super) fn render(view: &View<'_>, known: &Known) -> VolumeMove {
    let containers: Vec<_> = known.running.values().cloned().collect();
    let runs = |name: &&String| {
        let placement = view.cluster.placement_named(name);
        placement.is_none_or(|placement| {
            !placement.should_be_running() || moves::has_begun(view, placement)
        })
    };
    let waiting = containers.iter().filter(|name| !runs(name)).cloned();
    let volumes = known.volumes.iter();
    let installing = volumes.filter(|name| is_installing(view.cluster, name));
    let waiting = waiting.chain(installing.map(|name| format!("volume {name}")));
    VolumeMove {
        id: Some(known.id.to_string()),
        volumes: known.volumes.iter().cloned().collect(),
        from: view.node_name(known.from),
        to: view.node_name(known.to),
        state: match known.phase {
            VolumeMovePhase::Copying => VolumeMoveState::Copying,
            VolumeMovePhase::Aborted { .. } => VolumeMoveState::Returning,
            VolumeMovePhase::Failed { .. } => VolumeMoveState::Failed,
            VolumeMovePhase::Moved => VolumeMoveState::Moved,
        },
        copied_bytes: None,
        checked_bytes: None,
        message: match known.failure() {
            Some(why) => why.to_owned(),
            None => losses(view, known).unwrap_or_default(),
        },
        waiting: match known.phase {
            VolumeMovePhase::Moved => waiting.collect(),
            _ => Vec::new(),
        },
        containers,
        by: known.by.clone(),
        since: Some(known.since),
    }
}

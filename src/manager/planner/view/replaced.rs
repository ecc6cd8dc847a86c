//! Queries about rescheduled containers that still exist on their former nodes.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::inventory::{Container, superseded};
use flotilla_model::{NodeId, Placement};
use flotilla_state::Replaced;
use jiff::Timestamp;

use super::View;
use crate::view::overlay;

/// The time for which a kept container that gets another name on its engine is renamed back. A rename that was sent
/// before the move may still arrive.
const LATE_RENAME_WINDOW: Duration = Duration::from_mins(10);
/// The number of held originals at which a container is no longer rescheduled. That bounds them without deleting one.
const MAX_HELD_ORIGINALS: usize = 10;

impl View<'_> {
    /// Returns the record of a container that is kept after its replacement, or `None` if a user has taken it over.
    pub fn kept(&self, container: &Container) -> Option<&Replaced> {
        let request = container.superseded.as_ref()?.request;
        let record = self.cluster.replaced(container.host.id, request);
        record.filter(|record| record.container == container.id)
    }

    /// Returns true if a container was kept so recently that requests from before its move may still arrive.
    pub fn is_newly_kept(&self, container: &Container) -> bool {
        let since = self.kept(container).and_then(|record| record.since);
        since.is_some_and(|since| age(self, since) < LATE_RENAME_WINDOW)
    }

    /// Returns the time until a kept container is removed, or `None` if it is held or has not been stopped yet.
    pub fn expires_in(&self, record: &Replaced) -> Option<Duration> {
        let age = age(self, record.since.filter(|_| !record.is_held)?);
        Some(self.policy().keep_replaced.saturating_sub(age))
    }

    /// Returns why a container must not leave another original behind.
    pub(crate) fn too_many_originals(&self, placement: &Placement) -> Option<String> {
        // A container that Compose recreates has no past, but the same name.
        let nodes = self.cluster.nodes();
        let kept = nodes.flat_map(|node| self.cluster.replaced_on(node.id));
        let held = kept.filter(|it| it.is_held);
        let originals = held.filter_map(|it| self.inventory.get(&it.container));
        let is_own = |name: &str| superseded::name_without_suffix(name) == Some(&placement.name);
        let count = originals.filter(|it| is_own(&it.name())).count();
        (count >= MAX_HELD_ORIGINALS).then(|| {
            format!(
                "it has left files behind in {count} superseded containers: copy what you need from those that \
                 `flotilla status` names, and remove them"
            )
        })
    }

    /// Returns the kept containers of a node that mount a volume.
    pub fn kept_users(&self, node: NodeId, volume: &str) -> Vec<Arc<Container>> {
        let mut users = self.inventory.mounting(&node, volume);
        users.retain(|user| self.kept(user).is_some());
        users
    }

    /// Returns true if the original of a replacement can take its place: it has its name, runs if the replacement is to
    /// run, and no other container has its addresses.
    pub fn is_original_intact(&self, replacement: &Placement) -> bool {
        let original = replacement.original.as_ref();
        let id = original.and_then(|original| original.placement.container);
        id.and_then(|id| self.inventory.get(&id))
            .is_some_and(|seen| {
                seen.name() == replacement.name
                    && (seen.state.is_up() || !replacement.should_be_running())
                    && overlay::why_not_started(self, seen).is_none()
            })
    }
}

fn age(view: &View<'_>, since: Timestamp) -> Duration {
    Duration::try_from(view.now.duration_since(since)).unwrap_or_default()
}

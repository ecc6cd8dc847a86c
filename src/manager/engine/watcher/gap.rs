//! Finds out which containers changed between two sessions, so that the others need no new inspect.
//!
//! **Invariant**: the engine's buffer is trusted only if it still has the last event of the earlier session. Then the
//! engine has not restarted, and has dropped no later event.

use std::collections::BTreeSet;
use std::time::Duration;

use api_compat::protocol::query::Query;
use api_compat::system::event::Event;
use flotilla_model::ContainerId;
use flotilla_model::inventory::Container;

use super::recent_events::OVERLAP_NANOS;
use super::subject::changes_list_item;
use crate::host::Host;
use crate::past_events::past_events;
use crate::stale_images::{EventKey, key};

/// An engine whose clock was set back keeps the response open until the requested time.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What happened on an engine while its event stream was down.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Gap {
    /// Any container may have changed.
    Unknown,
    /// Only these containers have changed.
    Known(BTreeSet<ContainerId>),
}

impl Gap {
    /// Reads the events from `last` to a time of the engine.
    pub(super) async fn read(host: &Host, last: &EventKey, until: i64) -> Self {
        let times = (last.0.saturating_sub(OVERLAP_NANOS), until);
        let read = |event: &Event<'_>| (key(event), changed_container(event));
        let events = past_events(host, Query::default(), times, read);
        match tokio::time::timeout(TIMEOUT, events).await {
            Ok(Ok(events)) if events.iter().any(|(key, _)| key == last) => {
                Self::Known(events.into_iter().filter_map(|(_, id)| id).collect())
            }
            _ => Self::Unknown,
        }
    }

    /// Returns true if everything that an inspect told about a container still holds.
    pub(super) fn is_unchanged(&self, before: &Container, listed: &Container) -> bool {
        let is_inspected = before.details.as_ref().is_some_and(|it| !it.outdated)
            && (before.since.started.is_some() || !before.state.is_up());
        matches!(self, Self::Known(changed) if !changed.contains(&listed.id))
            && is_inspected
            && before.is_listed_as(listed)
    }
}

fn changed_container(event: &Event<'_>) -> Option<ContainerId> {
    let is_change = event.kind == "container" && changes_list_item(&event.action);
    is_change.then(|| event.actor.parse().ok()).flatten()
}

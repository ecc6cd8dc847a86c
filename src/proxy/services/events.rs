//! Events of services, nodes, secrets and configs, which no engine has: they follow from the difference between two states.
//!
//! Each manager sees the same changes, and tells them to its own clients. What happened before it started is not among them.
//!
//! **Invariant**: nothing but clients hears these events.

use std::sync::Arc;

use super::super::Proxy;
use super::differences::events;
use crate::tasks::Stopping;

/// Tells clients what happens to them, until the manager stops.
pub async fn follow_services(proxy: Arc<Proxy>, mut stopping: Stopping) {
    let mut news = proxy.manager.watch();
    let mut before = proxy.manager.cluster();
    loop {
        tokio::select! {
            biased;
            () = stopping.wait() => return,
            changed = news.changed() => if changed.is_err() { return },
        }
        let now = proxy.manager.cluster();
        for event in events(&before, &now) {
            let nanos = i64::try_from(event.at.as_nanosecond()).unwrap_or_default();
            let ring = &proxy.fleet.ring;
            ring.push_of_cluster(nanos, event.line(nanos).into());
        }
        before = now;
    }
}

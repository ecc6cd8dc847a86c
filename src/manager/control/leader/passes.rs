//! Background passes over a node, service or container. Only one pass of a kind runs per object, and it requeues
//! the object.
//!
//! Unlike a job in [`attempts`](super::attempts), a pass chooses its own delay and keeps no history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::{Key, NodeId, RequestId, ServiceId};
use flotilla_runtime::clock;
use parking_lot::Mutex;

use super::term::Term;

/// The kind of a pass, with its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pass {
    /// Moves containers off a node.
    Evacuation(NodeId),
    /// Finds nodes for the tasks of a service.
    Placement(ServiceId),
    /// Asks the other managers whether they reach a node.
    Reachability(NodeId),
    /// Reads the create spec of a container from its engine.
    SpecRefresh(RequestId),
    /// Acts on the verdict of a rollout.
    Conclusion(RequestId),
}

impl Pass {
    fn key(self) -> Key {
        match self {
            Self::Evacuation(node) | Self::Reachability(node) => Key::Node(node),
            Self::Placement(service) => Key::Service(service),
            Self::SpecRefresh(request) => Key::Request(request),
            Self::Conclusion(rollout) => Key::Rollout(rollout),
        }
    }

    fn span(self) -> tracing::Span {
        match self {
            Self::Evacuation(node) => tracing::info_span!(parent: None, "move", %node),
            Self::Placement(service) => tracing::info_span!(parent: None, "place", %service),
            Self::Reachability(node) => tracing::info_span!(parent: None, "reach", %node),
            Self::SpecRefresh(_) => tracing::info_span!(parent: None, "create spec"),
            Self::Conclusion(_) => tracing::info_span!(parent: None, "rollout"),
        }
    }
}

/// The passes in progress. The value is true if the pass has been triggered again.
#[derive(Debug, Default)]
pub(crate) struct Passes(Mutex<BTreeMap<Pass, bool>>);

impl Passes {
    /// Returns false if the pass is in progress.
    fn begin(&self, pass: Pass) -> bool {
        let mut passes = self.0.lock();
        !*passes
            .entry(pass)
            .and_modify(|again| *again = true)
            .or_default()
    }

    /// Returns true if the object must be requeued at once. The other kinds always return a delay instead.
    fn end(&self, pass: Pass) -> bool {
        self.0.lock().remove(&pass) == Some(true)
            && matches!(pass, Pass::Evacuation(_) | Pass::SpecRefresh(_))
    }
}

impl Term {
    /// Spawns `work` unless the pass is in progress. Requeues the object after the delay that it returns.
    pub(crate) fn spawn_pass(
        self: &Arc<Self>,
        pass: Pass,
        work: impl Future<Output = Option<Duration>> + Send + 'static,
    ) {
        self.spawn_pass_then(pass, work, std::future::ready);
    }

    /// Like [`Self::spawn_pass`], with a last step that does not block the next pass.
    pub(crate) fn spawn_pass_then<T: Send, F: Future<Output = Option<Duration>> + Send>(
        self: &Arc<Self>,
        pass: Pass,
        work: impl Future<Output = T> + Send + 'static,
        then: impl FnOnce(T) -> F + Send + 'static,
    ) {
        if !self.reconciler.passes.begin(pass) {
            return;
        }
        let term = Arc::clone(self);
        self.tasks.spawn(pass.span(), async move {
            let outcome = work.await;
            if term.reconciler.passes.end(pass) {
                term.reconciler.queue.add([pass.key()]);
            }
            if let Some(delay) = then(outcome).await {
                term.reconciler
                    .queue
                    .add_at(pass.key(), clock::deadline(delay));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_excludes_itself_and_only_some_kinds_repeat() {
        let node = NodeId::from_bytes([1; 16]);
        let refresh = Pass::SpecRefresh(RequestId::from_bytes([1; 16]));
        let all = [Pass::Evacuation(node), refresh, Pass::Reachability(node)];
        let passes = Passes::default();
        assert_eq!(all.map(|pass| passes.begin(pass)), [true; 3]);
        assert_eq!(all.map(|pass| passes.begin(pass)), [false; 3]);
        assert_eq!(all.map(|pass| passes.end(pass)), [true, true, false]);
        assert_eq!(all.map(|pass| passes.begin(pass)), [true; 3]);
        assert_eq!(all.map(|pass| passes.end(pass)), [false; 3]);
    }
}

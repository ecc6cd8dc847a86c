//! Commits commands. Each decision sees the state as it will be after all earlier proposals.
//!
//! So parallel decisions give the same results as decisions in a row, and still share one disk write. Every response,
//! even a refusal, waits for the commits that it depends on. If one of those fails, the later decisions are made again.
//!
//! **Invariant**: the log has the commands in the order of their decisions. After the end of the term, nothing is
//! proposed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_model::{Caller, RequestId};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_runtime::wait::{next, wait_until};
use flotilla_state::{Change, Cluster, Command, Envelope};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use raft_store::{Blob, Pending, ProposeError, QueueSlot, Store, watch};

use crate::Error;
use crate::leader::expected_state::{Basis, Expected};
use crate::metrics::{Commit, Metrics};

/// Timeout for a commit.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A command with its request and caller.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    pub(crate) request: RequestId,
    pub(crate) caller: Caller,
    pub(crate) command: Command,
    /// Data to store in the blob store.
    pub(crate) blobs: Vec<Blob>,
}

impl Proposal {
    /// A command without data in the blob store.
    pub(crate) fn new(request: RequestId, caller: Caller, command: Command) -> Self {
        Self {
            request,
            caller,
            command,
            blobs: Vec::new(),
        }
    }
}

/// The log during one term of leadership. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    store: Store<Cluster>,
    expected: Mutex<Expected>,
    /// Changes with each response to a proposal.
    responses: watch::Sender<u64>,
    /// The Raft term in which this manager was elected. `None` while the manager starts.
    raft_term: Option<u64>,
    is_over: AtomicBool,
    metrics: Arc<Metrics>,
}

/// A proposed command. Its caller need not wait for the outcome.
pub(crate) struct Proposed {
    log: Log,
    number: u64,
    pending: Option<(Pending<Cluster>, Commit)>,
}

impl Proposed {
    /// Waits until the command is applied.
    pub(crate) async fn outcome(mut self) -> Result<Change, Error> {
        let pending = self.pending.take().expect("taken only once");
        outcome(self.log.clone(), self.number, pending).await
    }
}

impl Drop for Proposed {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take() {
            let outcome = outcome(self.log.clone(), self.number, pending);
            // The caller that dropped it reconciles the object again.
            spawn_detached(tracing::debug_span!("unwatched"), outcome.map(drop));
        }
    }
}

async fn outcome(
    log: Log,
    number: u64,
    (pending, commit): (Pending<Cluster>, Commit),
) -> Result<Change, Error> {
    let mut guard = OutcomeGuard {
        log,
        number,
        is_applied: false,
    };
    let applied = pending.outcome().await;
    let applied = applied.map_err(|error| guard.log.not_committed(error))?;
    let outcome = flotilla_state::read_outcome(&applied.outcome).map_err(Error::Outcome)?;
    guard.is_applied = outcome.is_ok();
    if guard.is_applied {
        guard.log.0.metrics.applied(commit);
    }
    outcome.map_err(Error::Refused)
}

/// Records the outcome of a proposal when dropped. A caller that stops waiting leaves it unknown, which counts as a
/// failure: the expected state is rebuilt from what is committed.
struct OutcomeGuard {
    log: Log,
    number: u64,
    is_applied: bool,
}

impl Drop for OutcomeGuard {
    fn drop(&mut self) {
        self.log.answered(self.number, self.is_applied);
    }
}

/// The result of a decision on the expected state.
enum Decided<T> {
    Proposed(Proposed, T),
    /// A refusal, with the proposals that it depends on.
    Refused(Error, Basis),
}

impl Log {
    pub(crate) fn new(
        store: Store<Cluster>,
        raft_term: Option<u64>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self(Arc::new(Shared {
            store,
            expected: Mutex::default(),
            responses: watch::Sender::new(0),
            raft_term,
            is_over: AtomicBool::new(false),
            metrics,
        }))
    }

    /// Ends the log for this term. Nothing more is proposed.
    pub(crate) fn end(&self) {
        self.0.is_over.store(true, Ordering::Release);
    }

    /// Returns true if the term has ended. Reads Raft's status too, because the task that calls [`Self::end`] may lag behind, and
    /// does not run during a shutdown.
    pub(crate) fn is_over(&self) -> bool {
        let is_lost = |term| {
            let status = self.0.store.status().borrow();
            !status.is_leader() || status.term != term
        };
        self.0.is_over.load(Ordering::Acquire) || self.0.raft_term.is_some_and(is_lost)
    }

    /// Waits until Raft's status shows that the term is over.
    pub(super) async fn until_lost(&self) {
        wait_until(|| next(self.0.store.status()), || self.is_over()).await;
    }

    /// Maps a failed proposal to an error. A leader with a full disk steps down if it has peers, so the command is
    /// retried at the next leader.
    fn not_committed(&self, error: ProposeError) -> Error {
        if !matches!(error, ProposeError::NotLeader { .. }) {
            self.0.metrics.not_committed();
        }
        let has_others = || self.0.store.status().borrow().members.len() > 1;
        Error::Commit(match error {
            ProposeError::NoRoom { .. } if has_others() => ProposeError::NotLeader { hint: None },
            error => error,
        })
    }

    /// Commits a command that needs no decision.
    pub(crate) async fn commit(&self, proposal: Proposal) -> Result<Change, Error> {
        let (change, ()) = self
            .decide(|_| Ok::<_, Error>((proposal.clone(), ())))
            .await?;
        Ok(change)
    }

    /// Decides on the expected state and commits the result. Calls `decide` again if an earlier proposal fails.
    pub(crate) async fn decide<T, E: Into<Error>>(
        &self,
        mut decide: impl FnMut(&Arc<Cluster>) -> Result<(Proposal, T), E>,
    ) -> Result<(Change, T), Error> {
        loop {
            let place = self.place().await?;
            match self.propose(place, &mut decide)? {
                Decided::Proposed(proposed, value) => match proposed.outcome().await {
                    // The expected state accepted the command, so an earlier proposal must have failed.
                    Err(Error::Refused(_)) => {}
                    outcome => return Ok((outcome?, value)),
                },
                Decided::Refused(why, basis) => {
                    if self.are_committed(basis).await {
                        return Err(why);
                    }
                }
            }
        }
    }

    /// Waits for a free slot in the store's queue.
    pub(crate) async fn place(&self) -> Result<QueueSlot, Error> {
        let place = self.0.store.place(clock::deadline(COMMIT_TIMEOUT)).await;
        place.map_err(Error::Commit)
    }

    /// Returns the state as it will be once all proposals are applied.
    pub(crate) fn expected(&self) -> Arc<Cluster> {
        let mut expected = self.0.expected.lock();
        Arc::clone(expected.cluster(|| self.0.store.view()))
    }

    /// Proposes a command without waiting for its outcome.
    pub(crate) fn submit(&self, place: QueueSlot, proposal: Proposal) -> Result<Proposed, Error> {
        let mut proposal = Some(proposal);
        let mut decide = |_: &Arc<Cluster>| {
            let proposal = proposal.take();
            Ok::<_, Error>((proposal.expect("taken only once"), ()))
        };
        match self.propose(place, &mut decide)? {
            Decided::Proposed(proposed, ()) => Ok(proposed),
            Decided::Refused(why, _) => Err(why),
        }
    }

    fn propose<T, E: Into<Error>>(
        &self,
        place: QueueSlot,
        decide: &mut impl FnMut(&Arc<Cluster>) -> Result<(Proposal, T), E>,
    ) -> Result<Decided<T>, Error> {
        let mut expected = self.0.expected.lock();
        if self.is_over() {
            return Err(Error::Commit(ProposeError::NotLeader { hint: None }));
        }
        let (proposal, value) = match decide(expected.cluster(|| self.0.store.view())) {
            Ok(decided) => decided,
            Err(why) => return Ok(Decided::Refused(why.into(), expected.basis())),
        };
        let Proposal {
            request,
            caller,
            command,
            blobs,
        } = proposal;
        let commit = self.0.metrics.proposed(&command);
        let envelope = Envelope::new(request, caller, clock::now(), command);
        let next = match expected.after(&envelope) {
            Ok(next) => next,
            Err(why) => return Ok(Decided::Refused(Error::Refused(why), expected.basis())),
        };
        let entry = self.0.store.view().encode(&envelope);
        let pending = self
            .0
            .store
            .propose_at(place, *request.as_bytes(), entry, blobs)
            .map_err(Error::Commit)?;
        let proposed = Proposed {
            log: self.clone(),
            number: expected.proposed(envelope, next),
            pending: Some((pending, commit)),
        };
        Ok(Decided::Proposed(proposed, value))
    }

    fn answered(&self, number: u64, is_applied: bool) {
        let mut expected = self.0.expected.lock();
        expected.answered(number, is_applied, &self.0.store.view());
        drop(expected);
        self.0.responses.send_modify(|count| *count += 1);
    }

    /// Returns the proposals that a decision on the expected state depends on now.
    pub(crate) fn basis(&self) -> Basis {
        self.0.expected.lock().basis()
    }

    /// Waits for the responses to these proposals. Returns false if one of them has failed.
    pub(crate) async fn are_committed(&self, basis: Basis) -> bool {
        let mut verdict = None;
        let is_known = || {
            verdict = self.0.expected.lock().verdict(basis);
            verdict.is_some()
        };
        wait_until(|| next(self.0.responses.subscribe()), is_known).await;
        verdict == Some(true)
    }
}

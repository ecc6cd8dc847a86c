//! The reconciliation loop: checks changed objects, commits the commands that follow, and has engines act.
//!
//! **Invariant**: a missed change does no harm. The loop checks everything at the start of a term and regularly after
//! that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::inventory::Container;
use flotilla_model::{Caller, ContainerId, Key, NodeId, RequestId};
use flotilla_planner::reconcile::{Action, Job, all_keys, changed_keys, services_of};
use flotilla_planner::view::{Sight, View};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use flotilla_state::{Command, Refusal};

use super::Manager;
use crate::Error;
use crate::leader::attempts::Turn;
use crate::leader::log::{Proposal, Proposed};
use crate::leader::term::Term;

/// The interval between checks of all objects.
const ALL_AGAIN: Duration = Duration::from_secs(180);
/// The pause after a commit has failed.
const COMMIT_AGAIN: Duration = Duration::from_secs(1);
/// The least pause for a service after a commit has failed, whatever requeues it.
const REST_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// The pause after the state has refused a command, unless the object changes earlier.
const REFUSED_AGAIN: Duration = Duration::from_secs(30);
/// Limit for the commands that follow from one object in a row.
const STEPS: usize = 32;
/// Limit for the number of commits in progress.
const AT_ONCE: usize = 256;
/// Limit for the jobs that one look at an object begins. Thousands at once would hold up clients and probes.
const JOBS_AT_ONCE: usize = 256;
/// The pause before the next of them begin.
const JOBS_AGAIN: Duration = Duration::from_millis(50);
/// A look at a service takes time for each of its tasks. One with more than these rests after two looks.
const MANY_TASKS: u32 = 500;
/// The time for which it rests, for each task.
const REST: Duration = Duration::from_micros(3);

impl Manager {
    /// Reconciles until the term ends.
    pub(super) async fn reconcile(self: Arc<Self>, term: Arc<Term>, mut stopping: Stopping) {
        let mut applied = self.core.store.watch();
        let mut seen = Arc::default();
        let mut all_again = clock::instant();
        if !self.core.is_alone() {
            self.refresh_mismatches(&term);
        }
        loop {
            tokio::select! {
                biased;
                () = stopping.wait() => return,
                () = term.queue.wait() => {}
                () = self.core.fleet.inventory.changes().wait() => {}
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(all_again.into()) => {}
            }
            // Not in the branch above, which a busy cluster might never reach.
            if clock::instant() >= all_again {
                all_again = clock::deadline(ALL_AGAIN);
                term.queue.add(self.core.view(all_keys));
            }
            let now = self.core.cluster();
            term.queue.add(changed_keys(&seen, &now));
            seen = now;
            let observed: BTreeSet<_> = self
                .core
                .fleet
                .inventory
                .changes()
                .take_keys()
                .into_iter()
                .collect();
            term.queue.add(services_of(&seen, &observed));
            term.queue.add(observed);
            let due = term.queue.take(clock::instant());
            self.reconcile_keys(&term, due.keys).await;
            drop(due.waiting);
        }
    }

    /// Reads the containers again that differ from their placements, and suspends their reconciliation until then. This manager
    /// may have missed the event of a change that the previous leader has acknowledged, and must not revert it in the state.
    fn refresh_mismatches(&self, term: &Arc<Term>) {
        for key in self.core.view(all_keys) {
            let Key::Container(id) = key else {
                continue;
            };
            let actions = self.core.actions(term, key);
            if !actions.iter().any(Action::trusts_observation)
                && !self.core.view(|view| is_unstarted_and_unwanted(view, id))
            {
                continue;
            }
            let Some((request, node)) = self.core.view(|view| request_and_node(view, id)) else {
                continue;
            };
            let Some(host) = self.core.fleet.host(&node).filter(|host| host.is_up()) else {
                continue;
            };
            let busy = term.busy_with(request);
            let mut stopping = term.tasks.stopping();
            let refreshing = async move {
                tokio::select! {
                    biased;
                    () = stopping.wait() => {}
                    () = host.refresh(id) => {}
                }
                drop(busy);
            };
            let span = tracing::debug_span!(parent: None, "refresh", container = %id);
            term.tasks.spawn(span, refreshing);
        }
    }

    /// Carries out the actions for these objects and waits until their commands are committed.
    async fn reconcile_keys(self: &Arc<Self>, term: &Arc<Term>, keys: BTreeSet<Key>) {
        let mut proposed = Vec::new();
        let mut shown = Vec::new();
        for key in keys {
            self.step(term, key, &mut proposed, &mut shown).await;
            if let Some(rest) = rest_of(term, key) {
                term.queue.rest(key, clock::deadline(rest));
            }
            if proposed.len() >= AT_ONCE {
                committed(term, std::mem::take(&mut proposed)).await;
            }
        }
        committed(term, proposed).await;
        for id in shown {
            if let Some(container) = self.core.fleet.inventory.get(&id) {
                self.core.fleet.inventory.put(Container::clone(&container));
            }
        }
    }

    /// Proposes the commands that follow for one object, one after the other, and starts its jobs.
    async fn step(
        self: &Arc<Self>,
        term: &Arc<Term>,
        key: Key,
        proposed: &mut Vec<(Key, Proposed)>,
        shown: &mut Vec<ContainerId>,
    ) {
        match key {
            Key::Network(network) => term.switches.add(network),
            Key::Node(node) => {
                let networks = self.core.view(|view| view.networks_without(node));
                networks.into_iter().for_each(|id| term.switches.add(id));
            }
            Key::ContainersOf(_) | Key::Container(_) | Key::Request(_) | Key::Service(_) => {}
        }
        let mut jobs = 0;
        for look in 0..STEPS {
            let mut has_more = false;
            for action in self.core.actions(term, key) {
                match action {
                    Action::Commit(Command::MarkNodeDown { node, reason })
                        if !self.core.is_alone() =>
                    {
                        self.nodes.mark_down(term, node, reason);
                    }
                    Action::Commit(command) => match self.submit(term, command.clone()).await {
                        Ok(one) => {
                            has_more = true;
                            proposed.push((key, one));
                        }
                        Err(error) => return not_committed(term, key, &error, Some(&command)),
                    },
                    Action::Run(..) if jobs == JOBS_AT_ONCE => {
                        term.queue.add_at(key, clock::deadline(JOBS_AGAIN));
                    }
                    Action::Run(node, job) => jobs += usize::from(self.run(term, node, job, key)),
                    Action::MarkUnmanaged(id) => self.core.fleet.inventory.mark_unmanaged(&id),
                    Action::ShowAgain(id) => shown.push(id),
                    Action::ReadRecipe(request) => term.recipes.add(request),
                    Action::MoveAway(node, because) => {
                        self.rescheduler.move_away(term, node, because)
                    }
                    Action::PlaceTasks(service, tasks) => {
                        self.services.place_tasks(term, service, tasks)
                    }
                    Action::LookAgain(pause) => term.queue.add_at(key, clock::deadline(pause)),
                }
            }
            // A large service nearly always has more. Its commit brings it back into the queue.
            if !has_more || (look > 0 && rest_of(term, key).is_some()) {
                return;
            }
        }
        tracing::warn!(
            ?key,
            "an object does not come to rest: it is looked at again later"
        );
        term.queue.add_at(key, clock::deadline(REFUSED_AGAIN));
    }

    async fn submit(&self, term: &Term, command: Command) -> Result<Proposed, Error> {
        let place = term.log.place().await?;
        let request = RequestId::from_bytes(clock::random_bytes());
        let proposal = Proposal::new(request, Caller::manager(self.core.me), command);
        term.log.submit(place, proposal)
    }

    /// Starts a job on a node, unless the job is already running or has to wait for its next attempt. Returns true if it
    /// has started.
    fn run(self: &Arc<Self>, term: &Arc<Term>, node: NodeId, job: Job, key: Key) -> bool {
        let turn = term.attempts.lock().begin(node, &job, clock::instant());
        if let Turn::Later(at) = turn {
            term.queue.add_at(key, at);
        }
        if turn != Turn::Now {
            return false;
        }
        let (manager, term) = (Arc::clone(self), Arc::clone(term));
        let mut stopping = term.tasks.stopping();
        // A job may lead to another one. Nested spans without end would overflow the stack, so this span has no
        // parent.
        let span = tracing::info_span!(parent: None, "job", ?job);
        let tasks = term.tasks.clone();
        // If what led to these is not committed after all, nobody knows of a container that runs, or of one that has run.
        let must_wait = matches!(job, Job::Start(_) | Job::RemoveTask(_));
        let basis = term.log.basis();
        tasks.spawn(span, async move {
            let is_decided = (!must_wait || term.log.are_committed(basis).await)
                && (!job.may_undo_next_leader() || manager.core.confirm_leadership().await.is_ok());
            let is_done = match manager.core.fleet.host(&node).filter(|_| is_decided) {
                Some(host) => tokio::select! {
                    biased;
                    () = stopping.wait() => return,
                    is_done = manager.perform(&term, &host, &job) => is_done,
                },
                None => false,
            };
            term.attempts
                .lock()
                .end(node, &job, is_done, clock::instant());
            let services = services_of(&term.log.expected(), &BTreeSet::from([key]));
            term.queue.add(services);
            term.queue.add([key, Key::Node(node)]);
        });
        true
    }
}

/// Returns true if a task is to stop and its container is shown as never started. Its service would free its slot at once.
fn is_unstarted_and_unwanted(view: &View<'_>, id: ContainerId) -> bool {
    view.cluster.task_in(id).is_some_and(|task| {
        let placement = view.placement_of_task(task);
        !task.is_live()
            && placement.is_some_and(|placement| placement.holds_resources)
            && view.sight(task) == Sight::Made
    })
}

/// The request and the node of a container, unless the container is known to be gone.
fn request_and_node(view: &View<'_>, id: ContainerId) -> Option<(RequestId, NodeId)> {
    if let Some(container) = view.inventory.get(&id) {
        return Some((container.request?, container.host.id));
    }
    let placement = view.cluster.placement_of(id)?;
    (!view.inventory.was_destroyed(&id)).then_some((placement.request, placement.node))
}

/// The pause after a look at a large service. Its tasks change all the time, and no observation is recorded during a look.
fn rest_of(term: &Term, key: Key) -> Option<Duration> {
    let Key::Service(id) = key else {
        return None;
    };
    let tasks = term.log.expected().tasks_of(id).count();
    let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
    (tasks > MANY_TASKS).then(|| REST * tasks)
}

/// Waits for commits. Objects with a failed one are checked again.
async fn committed(term: &Term, proposed: Vec<(Key, Proposed)>) {
    for (key, proposed) in proposed {
        if let Err(error) = proposed.outcome().await {
            not_committed(term, key, &error, None);
        }
    }
}

fn not_committed(term: &Term, key: Key, error: &Error, command: Option<&Command>) {
    let again = match error {
        // Another command has already recorded the change, or the node has just left.
        Error::Refused(
            Refusal::NoSuchPlacement { .. }
            | Refusal::NoSuchNode { .. }
            | Refusal::Tombstoned { .. }
            | Refusal::MoveIsFinal { .. }
            | Refusal::Stale { .. },
        ) => COMMIT_AGAIN,
        Error::Refused(_) => {
            tracing::warn!(%error, ?key, ?command, "what was observed cannot be promised");
            REFUSED_AGAIN
        }
        _ => {
            tracing::warn!(%error, ?key, "what was observed could not be committed yet");
            // Placing the tasks of the failed command may requeue the service at once, and a full disk fails at once too.
            if matches!(key, Key::Service(_)) {
                term.queue.rest(key, clock::deadline(REST_AFTER_FAILURE));
            }
            COMMIT_AGAIN
        }
    };
    term.queue.add_at(key, clock::deadline(again));
}

//! Remembers which slots a rolling update still has to visit, so that a pass costs the same in a service of any size.
//!
//! A slot is *steady* if one task runs in it and nothing else is going on. Such a slot is either done or waits for its
//! turn, until its tasks, their containers or their nodes change.
//!
//! **Invariant**: a pass over the remembered slots yields the same actions as one over all slots. The backlog is a
//! cache: without it, the next pass visits every slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Key, Owner, Placement, Service, ServiceId, Slot};
use flotilla_state::{Cluster, changes};

use super::update::{SlotAction, slot_action};
use super::{NextSteps, ObservedTask, ServiceContext, trial};
use crate::view::TaskObservation;

/// The backlogs of the rolling updates in progress.
#[derive(Debug, Default)]
pub struct Backlogs(BTreeMap<ServiceId, Backlog>);

/// The slots that one update has not finished with.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The version of the service.
    version: u64,
    /// The spec as sent, and as parsed.
    text: String,
    pub(super) spec: Arc<ServiceSpec>,
    parallelism: usize,
    /// The slots that every pass visits.
    active: BTreeSet<Slot>,
    /// The steady slots whose tasks are outdated.
    queued: BTreeSet<Slot>,
}

impl Backlogs {
    /// Returns true if passes over the service visit only some of its slots.
    pub fn covers(&self, service: ServiceId) -> bool {
        self.0.contains_key(&service)
    }

    /// Forgets everything. Call it when a commit has failed, and for a resync.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Activates the slots that are affected by the commits since `before`, or by observations of these objects.
    pub fn note_changes(&mut self, before: &Cluster, now: &Cluster, observed: &BTreeSet<Key>) {
        if self.0.is_empty() {
            return;
        }
        if changes::affects_all_services(now, before) {
            return self.clear();
        }
        for task in changes::tasks(now, before) {
            self.activate(task.service, task.slot);
        }
        changes::placements(now, before).for_each(|it| self.activate_owner(it));
        for key in observed {
            let (placement, node) = match *key {
                Key::Container(id) => (now.placement_of(id), None),
                Key::Request(request) => (now.placement(request), None),
                Key::Node(node) | Key::ContainersOf(node) => (None, Some(node)),
                Key::Network(_) | Key::Service(_) | Key::Rollout(_) => (None, None),
            };
            let on_node = node.into_iter().flat_map(|node| now.placements_on(node));
            on_node
                .chain(placement)
                .for_each(|it| self.activate_owner(it));
        }
    }

    fn activate_owner(&mut self, placement: &Placement) {
        if let Owner::Task { service, slot, .. } = placement.owner {
            self.activate(service, slot);
        }
    }

    fn activate(&mut self, service: ServiceId, slot: Slot) {
        if let Some(backlog) = self.0.get_mut(&service) {
            backlog.queued.remove(&slot);
            backlog.active.insert(slot);
        }
    }

    /// Takes out a service's backlog, if it is valid and leaves slots out. The end of an update needs all of them.
    pub(super) fn take(&mut self, id: ServiceId, service: Option<&Service>) -> Option<Backlog> {
        let backlog = self.0.remove(&id)?;
        let service = service?;
        let is_valid = backlog.version == service.version
            && backlog.text == service.spec.text
            && is_updating(service);
        (is_valid && backlog.queued.len() > backlog.parallelism).then_some(backlog)
    }

    /// Records a pass. The slots are classified only if it commits nothing, because a commit may change any of them.
    pub(super) fn record(
        &mut self,
        context: &ServiceContext<'_>,
        backlog: Option<Backlog>,
        seen: &[ObservedTask<'_>],
        commits: bool,
    ) {
        let first = || Backlog::new(context).filter(|_| !commits);
        let Some(mut backlog) = backlog.or_else(first) else {
            return;
        };
        backlog.active = seen.iter().map(|seen| seen.task.slot).collect();
        for slot in &backlog.active {
            backlog.queued.remove(slot);
        }
        if !commits {
            backlog.classify(context, seen);
        }
        if backlog.queued.len() > backlog.parallelism {
            self.0.insert(context.service.id, backlog);
        }
    }
}

impl Backlog {
    fn new(context: &ServiceContext<'_>) -> Option<Self> {
        let parallelism = usize::try_from(context.update_config().parallelism).ok()?;
        let is_replicated = matches!(context.spec.mode, Mode::Replicated { .. });
        let is_rolling = is_updating(context.service) && trial::is_proven(context);
        (is_replicated && parallelism > 0 && is_rolling).then(|| Self {
            version: context.service.version,
            text: context.service.spec.text.clone(),
            spec: Arc::clone(&context.spec),
            parallelism,
            active: BTreeSet::new(),
            queued: BTreeSet::new(),
        })
    }

    /// Returns the slots to visit: the active ones, and those whose turn may come.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let next = self.queued.iter().take(self.parallelism);
        self.active.iter().chain(next).copied()
    }

    fn classify(&mut self, context: &ServiceContext<'_>, seen: &[ObservedTask<'_>]) {
        let unsteady = seen.iter().filter(|seen| !is_steady(seen));
        let unsteady: BTreeSet<_> = unsteady.map(|seen| seen.task.slot).collect();
        self.active.retain(|slot| {
            let tasks = context.tasks_in(*slot);
            let is_failing = trial::failure(context, tasks, &mut NextSteps::default()).is_some();
            if is_failing
                || unsteady.contains(slot)
                || tasks.iter().filter(|seen| seen.is_live()).count() != 1
            {
                return true;
            }
            match slot_action(context, tasks, &mut NextSteps::default()) {
                SlotAction::Nothing => false,
                SlotAction::Update => {
                    self.queued.insert(*slot);
                    false
                }
                SlotAction::Wait | SlotAction::OtherNode => true,
            }
        });
    }
}

/// Returns true while an update is in progress without failures. The verdict on failures needs all slots.
fn is_updating(service: &Service) -> bool {
    let update = service.update.as_ref();
    update.is_some_and(|update| update.state.is_in_progress() && update.failures == 0)
}

/// Returns true if the task runs or is only history, and would stay so if nothing changed.
fn is_steady(seen: &ObservedTask<'_>) -> bool {
    let task = seen.task;
    let is_history = task.has_ended()
        && task.desired < TaskState::Remove
        && matches!(
            seen.observation,
            TaskObservation::Ended(_) | TaskObservation::Gone
        );
    let runs = (task.state, task.desired) == (TaskState::Running, TaskState::Running)
        && seen.observation == TaskObservation::Running;
    runs || is_history
}

//! Reconciles a container with its role in a deploy.
//!
//! **Invariant**: a predecessor that had to stop first starts again only once the failed successors are gone.

use std::time::Duration;

use flotilla_model::deploy::{DeployMember, Role, replica_of};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{Key, Placement};
use flotilla_state::{Command, DeployStep};

use super::{observed, outcome, project_containers, starts};
use crate::reconcile::{Action, Job, Progress};
use crate::view::View;

/// The interval at which a container is reconciled during a deploy, because it depends on other containers and on the time.
const REQUEUE_DELAY: Duration = Duration::from_millis(250);
/// The same for a container that only waits for the outcome.
const IDLE_REQUEUE_DELAY: Duration = Duration::from_secs(2);

/// What a deploy does with one container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeployJob {
    /// Gives it the name that its placement has.
    Rename,
    /// Drains and stops a predecessor.
    Stop,
    /// Reads the log of a broken successor, and rolls the deploy back.
    Fail,
    /// Starts a restored container, or a successor in a rollback.
    Start,
    /// Drains, stops and removes a retired container.
    Remove,
}

/// Returns the actions for a container that takes part in a deploy.
pub(crate) fn actions(view: &View<'_>, progress: &Progress<'_>, key: Key) -> Vec<Action> {
    let placement = match key {
        Key::Container(id) => view.cluster.placement_of(id),
        Key::Request(request) => view
            .cluster
            .placement(request)
            .filter(|found| found.container.is_none()),
        Key::Node(_)
        | Key::ContainersOf(_)
        | Key::Network(_)
        | Key::Service(_)
        | Key::Rollout(_) => None,
    };
    let Some((placement, member)) =
        placement.and_then(|found| view.cluster.in_deploy(found.request))
    else {
        return Vec::new();
    };
    let mut actions = Vec::new();
    if !(progress.is_busy)(placement.request) {
        actions = match observed(view, placement) {
            Some(container) => {
                Vec::from_iter(on_reachable_node(view, placement, member, container))
            }
            None if view.cluster.is_down(placement.node) => on_lost_node(view, placement, member),
            None => Vec::new(),
        };
    }
    // A deploy that has begun beside a manager of 0.4.0 has no rollout, so one container stands for it.
    let first = view.cluster.undecided_with(&member.service).next();
    let is_first = first.is_some_and(|(first, _)| first.request == placement.request)
        && view.cluster.rollout_around(&member.service).is_none();
    let is_idle = member.is_undecided() && !member.must_stop() && !is_first;
    if is_first {
        actions.extend(outcome::decide(view, progress, &member.service));
    }
    actions.push(Action::Requeue(
        match is_idle && !(progress.is_busy)(placement.request) {
            true => IDLE_REQUEUE_DELAY,
            false => REQUEUE_DELAY,
        },
    ));
    actions
}

/// Returns the action for a container whose name differs from its placement's, if a deploy is the cause. Its engine may
/// carry out a rename after the deploy has ended.
pub(crate) fn rename(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Action> {
    if placement.deploy.is_none() && replica_of(&container.name()) != Some(&placement.name) {
        return None;
    }
    let holders = view.inventory.named(&placement.name);
    let is_taken = holders
        .iter()
        .any(|holder| holder.host.id == placement.node && holder.id != container.id);
    Some(if is_taken {
        Action::Requeue(REQUEUE_DELAY)
    } else {
        run(DeployJob::Rename, container)
    })
}

fn on_reachable_node(
    view: &View<'_>,
    placement: &Placement,
    member: &DeployMember,
    container: &Container,
) -> Option<Action> {
    let is_running = container.state.is_up();
    let is_renamed = container.name() == placement.name;
    match member.role {
        Role::Predecessor { .. } => {
            (member.must_stop() && is_running).then(|| run(DeployJob::Stop, container))
        }
        Role::Successor { running_since } => {
            let has_started = running_since.is_none() && container.state == RunState::Running;
            has_started.then(|| commit(DeployStep::Running, placement))
        }
        Role::Outdated => None,
        // Stopping it may take long, and the predecessor needs the name.
        Role::Retired { .. } => {
            (is_renamed || !is_running).then(|| run(DeployJob::Remove, container))
        }
        Role::Restored { .. } if !is_renamed || (is_running && member.may_stop_late(view.now)) => {
            None
        }
        Role::Restored { must_start: true } => {
            let project = project_containers(view, &member.service);
            let must_wait = waits_for_successor(view, placement)
                || starts::awaits_dependency(view, &project, container, member);
            (!must_wait).then(|| run(DeployJob::Start, container))
        }
        Role::Restored { must_start: false } => Some(commit(DeployStep::Leave, placement)),
    }
}

fn on_lost_node(view: &View<'_>, placement: &Placement, member: &DeployMember) -> Vec<Action> {
    let request = placement.request;
    let is_off = view
        .cluster
        .node(placement.node)
        .is_some_and(|node| node.confirmed_lost);
    // Its predecessor cannot run or move until this node is back or fenced.
    let is_restored_here = || {
        view.cluster
            .deploy_of(&member.service)
            .any(|(other, part)| {
                part.replica == member.replica
                    && matches!(part.role, Role::Restored { .. })
                    && other.node == placement.node
                    && other.if_lost.exclusive.is_some()
            })
    };
    match member.role {
        // The engine removes it when its node returns.
        Role::Retired { .. }
            if is_off
                || !member.stops_first
                || !placement.needs_fencing()
                || is_restored_here() =>
        {
            let hide = placement.container.map(Action::Reclassify);
            [Action::Commit(Command::Remove { request })]
                .into_iter()
                .chain(hide)
                .collect()
        }
        Role::Restored { must_start: false } => vec![commit(DeployStep::Leave, placement)],
        // Only a container that holds resources is rescheduled.
        Role::Restored { .. }
            if !placement.holds_resources && !has_failed_successor(view, placement, member) =>
        {
            vec![Action::Commit(Command::AcquireResources {
                request,
                running: false,
            })]
        }
        _ => Vec::new(),
    }
}

/// Returns true for a container that had to stop for a successor which may still run. A node that has returned removes such a
/// successor before it becomes ready.
pub(crate) fn waits_for_successor(view: &View<'_>, placement: &Placement) -> bool {
    placement.deploy.as_ref().is_some_and(|member| {
        let may_run = || {
            has_failed_successor(view, placement, member) || !view.cluster.is_ready(placement.node)
        };
        member.must_stop() || (member.role == Role::Restored { must_start: true } && may_run())
    })
}

/// Returns true while a container of the new version exists that is of the same service, or on the same node, where it may have
/// the same data or ports. The unstarted container of a kept service waits for its predecessor in the same way.
fn has_failed_successor(view: &View<'_>, placement: &Placement, member: &DeployMember) -> bool {
    view.cluster.deploy_of(&member.service).any(|(new, other)| {
        let is_own = other.service == member.service;
        match other.role {
            Role::Retired { has_failed: true } => is_own || new.node == placement.node,
            role => matches!(role, Role::Retired { .. }) && is_own && other.stops_first,
        }
    })
}

pub(super) fn run(job: DeployJob, container: &Container) -> Action {
    Action::Run(container.host.id, Job::Deploy(job, container.id))
}

pub(super) const fn commit(step: DeployStep, placement: &Placement) -> Action {
    Action::Commit(Command::StepDeploy {
        request: placement.request,
        step,
    })
}

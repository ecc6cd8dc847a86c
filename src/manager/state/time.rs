//! Keeps the stored times usable when the leader's clock is set, or a new leader's clock is behind.
//!
//! **Invariant**: a delay has as much time left after [`set`] as before it.

use std::sync::Arc;

use flotilla_model::deploy::Role;
use flotilla_model::{Network, Node, Placement, Service, Task, Volume};
use jiff::{SignedDuration, Timestamp};

use crate::refusal::Change;
use crate::{Cluster, services, tasks};

/// A schedule waits out a smaller step back, so that it does not run twice.
const MAX_SCHEDULE_WAIT: SignedDuration = SignedDuration::from_mins(1);

impl Cluster {
    /// Returns a time that never decreases, for numbers that must not repeat. It is ahead after a clock was set back.
    pub fn monotonic_time(&self) -> Timestamp {
        self.now.checked_add(self.rewound).unwrap_or(self.now)
    }

    /// Returns by how much the time was set forward in total. It is negative if it was set back.
    pub const fn time_shifted(&self) -> SignedDuration {
        self.shifted
    }
}

/// Declares that the time that was `from` is now called `to`. No earlier command may be later than `from`.
pub(super) fn set(cluster: &mut Cluster, from: Timestamp, to: Timestamp) -> Change {
    let by = to.duration_since(from);
    cluster.rewound = (cluster.rewound - by).max(SignedDuration::ZERO);
    cluster.shifted = cluster.shifted.saturating_add(by);
    cluster.now = to;
    shift_delays(cluster, by);
    rewind_schedules(cluster, to);
    keep_order(cluster, to);
    Change::Time
}

fn shift_delays(cluster: &mut Cluster, by: SignedDuration) {
    let shift = |time: &mut Timestamp| *time = time.checked_add(by).unwrap_or(*time);
    let before = cluster.clone();
    for mut node in before.nodes.values().map(|it| Node::clone(it)) {
        node.maintained_until
            .iter_mut()
            .chain([&mut node.since])
            .chain(node.keys.values_mut().map(|it| &mut it.since))
            .for_each(shift);
        cluster.put_node(node);
    }
    for mut task in before.tasks().map(|it| Task::clone(it)) {
        let times = [
            &mut task.created_at,
            &mut task.updated_at,
            &mut task.desired_since,
            &mut task.state_since,
        ];
        times
            .into_iter()
            .chain(&mut task.not_before)
            .chain(&mut task.ran_at)
            .for_each(shift);
        tasks::put_task(cluster, task);
    }
    for mut service in before.services().map(|it| Service::clone(it)) {
        if let Some(update) = &mut service.update {
            update
                .completed_at
                .iter_mut()
                .chain([&mut update.started_at])
                .for_each(shift);
            services::put_service(cluster, service);
        }
    }
    let restarted = before.placements.values().filter(|it| {
        it.restarts.since.or(it.restarts.due).is_some() || it.health_restarts.is_some()
    });
    for mut placement in restarted.map(|it| Placement::clone(it)) {
        let restarts = &mut placement.restarts;
        restarts
            .since
            .iter_mut()
            .chain(&mut restarts.due)
            .chain(
                placement
                    .health_restarts
                    .as_mut()
                    .map(|restarts| &mut restarts.last),
            )
            .for_each(shift);
        cluster.put(placement);
    }
    for (_, request) in &before.index.deploys {
        if let Some(mut placement) = cluster
            .placement(*request)
            .map(|stored| Placement::clone(stored))
            && let Some(member) = &mut placement.deploy
        {
            shift(&mut member.updated);
            if let Role::Successor {
                running_since: Some(since),
            } = &mut member.role
            {
                shift(since);
            }
            cluster.put(placement);
        }
    }
    for failure in Arc::make_mut(&mut cluster.failed_deploys) {
        shift(&mut failure.at);
    }
    cluster.projects_mut().shift_times(shift);
    cluster.tombstones.postpone(by);
    edit_all(&mut cluster.volume_moves, |it| {
        shift(&mut Arc::make_mut(it).since)
    });
    edit_all(&mut cluster.retained_volumes, shift);
    edit_all(&mut cluster.replaced, |it| {
        it.since.iter_mut().for_each(shift)
    });
    edit_all(&mut cluster.watched_volumes, |watch| {
        // It is a lower bound, and the last leader's time is known only up to its last command.
        if by.is_negative() {
            shift(&mut watch.reserved);
        }
        shift(&mut watch.abandoned);
    });
    edit_all(&mut cluster.removed_services, shift);
    edit_all(&mut cluster.removed_files, shift);
    // One prune marks data, and the next one deletes it.
    if let Some(repository) = cluster.repository.as_mut().map(Arc::make_mut) {
        repository.pruned.iter_mut().for_each(shift);
    }
}

/// Scheduled jobs and backups follow the calendar. They continue from `now` if their last run seems to be in the future.
fn rewind_schedules(cluster: &mut Cluster, now: Timestamp) {
    let rewind = |times: [&mut Option<Timestamp>; 2]| {
        let times = times.into_iter().flatten();
        times
            .filter(|it| it.duration_since(now) > MAX_SCHEDULE_WAIT)
            .for_each(|it| *it = now);
    };
    let before = cluster.clone();
    for mut job in before.services().map(|it| Service::clone(it)) {
        rewind([&mut job.job_began, &mut job.job_planned]);
        job.updated_at = job.updated_at.min(now);
        services::put_service(cluster, job);
    }
    let backed_up = before
        .volumes
        .values()
        .filter(|it| it.protection.backed_up.is_some());
    for mut volume in backed_up.map(|it| Volume::clone(it)) {
        rewind([
            &mut volume.protection.backed_up,
            &mut volume.protection.verified,
        ]);
        cluster.put_volume(volume);
    }
    if let Some(repository) = cluster.repository.as_mut().map(Arc::make_mut) {
        rewind([&mut repository.state_saved, &mut repository.pruned]);
    }
}

/// These times tell which of two objects came first, so none may be later than that of the next command.
fn keep_order(cluster: &mut Cluster, now: Timestamp) {
    let before = cluster.clone();
    for placement in before.placements.values().filter(|it| it.at > now) {
        cluster.put(Placement {
            at: now,
            ..Placement::clone(placement)
        });
    }
    for network in before.networks.values().filter(|it| it.created > now) {
        cluster.put_network(Network {
            created: now,
            ..Network::clone(network)
        });
    }
    // Snapshots identify their volume by this time.
    let without_backups = before
        .volumes
        .values()
        .filter(|it| it.protection.backed_up.is_none());
    for volume in without_backups.filter(|it| it.created > now) {
        cluster.put_volume(Volume {
            created: now,
            ..Volume::clone(volume)
        });
    }
    let limit = |time: &mut Timestamp| *time = now.min(*time);
    edit_all(&mut cluster.removed_networks, limit);
    Arc::make_mut(&mut cluster.key_rotations)
        .iter_mut()
        .for_each(|it| limit(&mut it.at));
    edit_all(&mut cluster.watched_volumes, |it| limit(&mut it.reserved));
    edit_all(&mut cluster.uploads, |it| limit(&mut Arc::make_mut(it).at));
    edit_all(&mut cluster.tags, |it| limit(&mut Arc::make_mut(it).at));
}

fn edit_all<K: Ord + Clone, V: Clone>(map: &mut crate::OrdMap<K, V>, edit: impl Fn(&mut V)) {
    let edited = std::mem::take(map).into_iter().map(|(key, mut value)| {
        edit(&mut value);
        (key, value)
    });
    *map = edited.collect();
}

//! The retry policy that all jobs share.
//!
//! **Invariant**: a job never runs concurrently with itself, and a failing job backs off exponentially.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_model::{Backoff, NodeId};
use flotilla_planner::reconcile::Job;
use flotilla_state::DeferredJob;

/// The delay between attempts of a job.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// A job that succeeds but is needed again more than this many times in a row backs off too.
const MAX_IMMEDIATE_REPEATS: u32 = 3;
/// A deploy's job that was not needed for this long belongs to another step. Each failed deploy renames the same container twice.
const DEPLOY_PAUSE: Duration = Duration::from_millis(250);
/// The time after which an unused job is forgotten.
const RETENTION: Duration = Duration::from_secs(300);

/// The jobs that were started on each node.
#[derive(Debug, Default)]
pub(crate) struct Attempts(BTreeMap<NodeId, BTreeMap<Job, Attempt>>);

#[derive(Debug, Clone, Copy)]
struct Attempt {
    is_running: bool,
    /// The number of attempts without a long pause in between.
    times: u32,
    /// The earliest time for the next attempt.
    due: Instant,
}

/// Whether a job may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Start the job now, and call [`Attempts::end`] when it ends.
    Now,
    /// The job is already running.
    Running,
    /// Try again at this time.
    Later(Instant),
}

impl Attempts {
    /// Starts an attempt unless the job is running or backing off.
    pub(crate) fn begin(&mut self, node: NodeId, job: &Job, now: Instant) -> Admission {
        let jobs = self.0.entry(node).or_default();
        jobs.retain(|_, attempt| attempt.is_running || now < attempt.due + RETENTION);
        let attempt = jobs.entry(job.clone()).or_insert(Attempt {
            is_running: false,
            times: 0,
            due: now,
        });
        if attempt.is_running {
            return Admission::Running;
        }
        if now < attempt.due {
            return Admission::Later(attempt.due);
        }
        if matches!(job, Job::Deploy(..)) && now >= attempt.due + DEPLOY_PAUSE {
            attempt.times = 0;
        }
        attempt.is_running = true;
        attempt.times += 1;
        Admission::Now
    }

    /// Records the end of a job. `is_done` is true if the job has achieved its goal.
    pub(crate) fn end(&mut self, node: NodeId, job: &Job, is_done: bool, now: Instant) {
        let jobs = self.0.get_mut(&node);
        if let Some(attempt) = jobs.and_then(|jobs| jobs.get_mut(job)) {
            attempt.is_running = false;
            attempt.due = now;
            if !is_done || attempt.times > MAX_IMMEDIATE_REPEATS {
                attempt.due += BACKOFF.delay(attempt.times);
            }
        }
    }

    /// Replaces a failing job with `next`, which inherits its backoff.
    pub(crate) fn replace(&mut self, node: NodeId, job: &Job, next: Job, now: Instant) {
        let jobs = self.0.entry(node).or_default();
        let times = jobs.get(job).map_or(1, |attempt| attempt.times);
        let next = jobs.entry(next).or_insert(Attempt {
            is_running: false,
            times,
            due: now + BACKOFF.delay(times),
        });
        next.times = times;
    }

    /// Returns true if a job has been tried since the node came back.
    pub(crate) fn was_tried(&self, node: NodeId, job: &Job) -> bool {
        let attempt = self.0.get(&node).and_then(|jobs| jobs.get(job));
        // Until it is removed, a container may run on two nodes, so one broken connection must not end the wait. But a
        // container that can never be removed must not block the node forever.
        let enough = match job {
            Job::Deferred(DeferredJob::RemoveContainer { .. }) => 3,
            // A start that has failed for half a minute may never succeed.
            Job::Start(_) | Job::Restart { .. } => 6,
            _ => 1,
        };
        attempt.is_some_and(|attempt| !attempt.is_running && attempt.times >= enough)
    }

    /// Forgets the attempts on a node that does not respond, so that all jobs start afresh when it is back.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(jobs) = self.0.get_mut(&node) {
            jobs.retain(|_, attempt| attempt.is_running);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_job_backs_off() {
        let mut attempts = Attempts::default();
        let node = NodeId::from_bytes([1; 16]);
        let job = Job::ConfirmVolumes;
        let began = flotilla_runtime::clock::instant();
        let at = |seconds| began + Duration::from_secs(seconds);
        assert!(!attempts.was_tried(node, &job));
        assert_eq!(attempts.begin(node, &job, at(0)), Admission::Now);
        assert_eq!(attempts.begin(node, &job, at(0)), Admission::Running);
        attempts.end(node, &job, false, at(5));
        assert!(attempts.was_tried(node, &job));
        assert_eq!(attempts.begin(node, &job, at(5)), Admission::Later(at(6)));
        assert_eq!(attempts.begin(node, &job, at(6)), Admission::Now);
        attempts.end(node, &job, false, at(6));
        assert_eq!(attempts.begin(node, &job, at(6)), Admission::Later(at(8)));
        // Another job takes its place.
        let next = Job::Recreate(flotilla_model::RequestId::from_bytes([1; 16]));
        assert_eq!(attempts.begin(node, &job, at(8)), Admission::Now);
        attempts.replace(node, &job, next.clone(), at(8));
        assert_eq!(attempts.begin(node, &next, at(8)), Admission::Later(at(12)));
        assert_eq!(attempts.begin(node, &next, at(12)), Admission::Now);
        attempts.end(node, &next, false, at(12));
        assert_eq!(
            attempts.begin(node, &next, at(12)),
            Admission::Later(at(20))
        );
        attempts.end(node, &job, false, at(8));
        // The jobs of a node that comes back start afresh.
        attempts.forget(node);
        assert_eq!(attempts.begin(node, &job, at(7)), Admission::Now);
        attempts.end(node, &job, true, at(7));
        assert_eq!(attempts.begin(node, &job, at(7)), Admission::Now);
        for times in [10, 50] {
            assert_eq!(BACKOFF.delay(times), BACKOFF.max);
        }
    }
}

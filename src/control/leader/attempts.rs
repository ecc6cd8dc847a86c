//! Decides when a job may be tried again. All jobs follow one policy.
//!
//! **Invariant**: a job never runs twice at once, and a failing job is tried less and less often.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_model::NodeId;
use flotilla_planner::reconcile::Job;
use flotilla_state::DeferredJob;

/// The pause between the first and the second attempt. It doubles with each further one.
const AGAIN: Duration = Duration::from_secs(1);
/// Limit for the pause.
const AGAIN_AT_MOST: Duration = Duration::from_secs(60);
/// A job that succeeded should not be needed again at once. If it is, this many times in a row, it counts as failing.
const IN_A_ROW: u32 = 3;
/// The time after which an unused job is forgotten.
const FORGOTTEN: Duration = Duration::from_secs(300);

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

/// The answer to a request to start a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Start the job now, and call [`Attempts::end`] when it ends.
    Now,
    /// The job is already running.
    Running,
    /// Try again at this time.
    Later(Instant),
}

impl Attempts {
    /// Asks to start a job.
    pub(crate) fn begin(&mut self, node: NodeId, job: &Job, now: Instant) -> Turn {
        let jobs = self.0.entry(node).or_default();
        jobs.retain(|_, attempt| attempt.is_running || now < attempt.due + FORGOTTEN);
        let attempt = jobs.entry(job.clone()).or_insert(Attempt {
            is_running: false,
            times: 0,
            due: now,
        });
        if attempt.is_running {
            return Turn::Running;
        }
        if now < attempt.due {
            return Turn::Later(attempt.due);
        }
        attempt.is_running = true;
        attempt.times += 1;
        Turn::Now
    }

    /// Records the end of a job. `is_done` is true if the job has achieved its goal.
    pub(crate) fn end(&mut self, node: NodeId, job: &Job, is_done: bool, now: Instant) {
        let jobs = self.0.get_mut(&node);
        if let Some(attempt) = jobs.and_then(|jobs| jobs.get_mut(job)) {
            attempt.is_running = false;
            attempt.due = now;
            if !is_done || attempt.times > IN_A_ROW {
                attempt.due += pause(attempt.times);
            }
        }
    }

    /// Has `next` take the place of a job that is running and fails. It is tried again as that one would be.
    pub(crate) fn replace(&mut self, node: NodeId, job: &Job, next: Job, now: Instant) {
        let jobs = self.0.entry(node).or_default();
        let times = jobs.get(job).map_or(1, |attempt| attempt.times);
        let next = jobs.entry(next).or_insert(Attempt {
            is_running: false,
            times,
            due: now + pause(times),
        });
        next.times = times;
    }

    /// Returns true if a job has been tried since the node came back.
    pub(crate) fn was_tried(&self, node: NodeId, job: &Job) -> bool {
        let attempt = self.0.get(&node).and_then(|jobs| jobs.get(job));
        // A container may run here and elsewhere until it is removed, so one broken connection is no reason to go on. But one that
        // its engine can never remove must not keep the node out for ever.
        let enough = match job {
            Job::Deferred(DeferredJob::RemoveContainer { .. }) => 3,
            // A start that has failed for half a minute may never succeed.
            Job::Start(_) | Job::Restart { .. } => 6,
            _ => 1,
        };
        attempt.is_some_and(|attempt| !attempt.is_running && attempt.times >= enough)
    }

    /// Forgets the attempts on a node that does not answer, so that all jobs start afresh when it is back.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(jobs) = self.0.get_mut(&node) {
            jobs.retain(|_, attempt| attempt.is_running);
        }
    }
}

fn pause(times: u32) -> Duration {
    let doubled = AGAIN.saturating_mul(1 << times.saturating_sub(1).min(16));
    doubled.min(AGAIN_AT_MOST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_is_tried_less_and_less_often() {
        let (mut attempts, node) = (Attempts::default(), NodeId::from_bytes([1; 16]));
        let job = Job::ConfirmVolumes;
        let began = flotilla_runtime::clock::instant();
        let at = |seconds| began + Duration::from_secs(seconds);
        assert!(!attempts.was_tried(node, &job));
        assert_eq!(attempts.begin(node, &job, at(0)), Turn::Now);
        assert_eq!(attempts.begin(node, &job, at(0)), Turn::Running);
        attempts.end(node, &job, false, at(5));
        assert!(attempts.was_tried(node, &job));
        assert_eq!(attempts.begin(node, &job, at(5)), Turn::Later(at(6)));
        assert_eq!(attempts.begin(node, &job, at(6)), Turn::Now);
        attempts.end(node, &job, false, at(6));
        assert_eq!(attempts.begin(node, &job, at(6)), Turn::Later(at(8)));
        // Another job takes its place.
        let next = Job::MakeAnew(flotilla_model::RequestId::from_bytes([1; 16]));
        assert_eq!(attempts.begin(node, &job, at(8)), Turn::Now);
        attempts.replace(node, &job, next.clone(), at(8));
        assert_eq!(attempts.begin(node, &next, at(8)), Turn::Later(at(12)));
        assert_eq!(attempts.begin(node, &next, at(12)), Turn::Now);
        attempts.end(node, &next, false, at(12));
        assert_eq!(attempts.begin(node, &next, at(12)), Turn::Later(at(20)));
        attempts.end(node, &job, false, at(8));
        // The jobs of a node that comes back start afresh.
        attempts.forget(node);
        assert_eq!(attempts.begin(node, &job, at(7)), Turn::Now);
        attempts.end(node, &job, true, at(7));
        assert_eq!(attempts.begin(node, &job, at(7)), Turn::Now);
        for times in [10, 50] {
            assert_eq!(pause(times), AGAIN_AT_MOST);
        }
    }
}

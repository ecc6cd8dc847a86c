//! Limits the new TCP connections to a host's sshd.
//!
//! Hosts defend themselves against clients that connect often. `ufw limit` refuses the sixth connection in 30 seconds, and
//! counts each refused one twice. sshd drops logins beyond `MaxStartups`, and penalises failed ones. A manager that retried at
//! once would stay locked out.
//!
//! **Invariant**: once rejections last, at most three connections are opened in any 30 seconds.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::advice;

/// The logins to one host that may be in progress. By default sshd admits ten, from all its clients together.
const SIMULTANEOUS_LOGINS: usize = 2;
/// The pause after each consecutive rejection, in seconds. The last one repeats. The first ones are short, because a host
/// also refuses connections for some seconds while it boots or shuts down.
const PAUSES: [u64; 10] = [0, 1, 1, 1, 1, 1, 2, 2, 4, 12];
/// How much longer checks of the host pause, so that a login gets the next connection.
const LOGIN_FIRST: Duration = Duration::from_secs(2);
/// The time after which rejections are forgotten.
const MEMORY: Duration = Duration::from_secs(60);

static THROTTLES: Mutex<BTreeMap<SshTarget, Arc<Throttle>>> = Mutex::new(BTreeMap::new());

/// The limits for one host.
#[derive(Debug)]
pub(super) struct Throttle {
    logins: Semaphore,
    rejections: Mutex<Rejections>,
}

impl Throttle {
    /// Returns the limits that all connections to `target` share.
    pub(super) fn of(target: &SshTarget) -> Arc<Self> {
        let mut all = THROTTLES.lock();
        if let Some(known) = all.get(target) {
            return Arc::clone(known);
        }
        let now = clock::instant();
        all.retain(|_, it| Arc::strong_count(it) > 1 || it.rejections.lock().count(now) > 0);
        let new = Arc::new(Self {
            logins: Semaphore::new(SIMULTANEOUS_LOGINS),
            rejections: Mutex::default(),
        });
        all.insert(target.clone(), Arc::clone(&new));
        new
    }

    /// Waits for a login's turn. During a pause, fails with the last rejection.
    pub(super) async fn admit_login(&self) -> io::Result<SemaphorePermit<'_>> {
        let permit = self.logins.acquire().await.map_err(io::Error::other)?;
        let rejections = self.rejections.lock();
        match rejections.pausing(clock::instant(), Duration::ZERO) {
            Some(last) => Err(advice::duplicate(&last.error)),
            None => Ok(permit),
        }
    }

    /// Returns true if a new login would fail without an attempt.
    pub(super) fn pauses_logins(&self) -> bool {
        let rejections = self.rejections.lock();
        let last = rejections.pausing(clock::instant(), Duration::ZERO);
        last.is_some()
    }

    /// Returns true if a check must not connect. The last refusal has shown that the host runs.
    pub(super) fn pauses_checks(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset};
        let rejections = self.rejections.lock();
        let last = rejections.pausing(clock::instant(), LOGIN_FIRST);
        // Other failures may come from this machine, such as a name that does not resolve.
        last.is_some_and(|last| matches!(last.error.kind(), ConnectionRefused | ConnectionReset))
    }

    /// Records that the host has refused a connection or a login.
    pub(super) fn rejected(&self, error: io::Error) {
        self.rejections.lock().add(error, clock::instant());
    }

    /// Forgets the rejections, because a login has succeeded or the host has not responded at all.
    pub(super) fn reset(&self) {
        *self.rejections.lock() = Rejections::default();
    }
}

/// The consecutive rejections of one host. Pure.
#[derive(Debug, Default)]
struct Rejections(Option<Rejection>);

#[derive(Debug)]
struct Rejection {
    /// Its position in the series, from 1.
    number: usize,
    at: Instant,
    error: io::Error,
}

impl Rejections {
    fn count(&self, now: Instant) -> usize {
        let recent = self.0.as_ref().filter(|last| now < last.at + MEMORY);
        recent.map_or(0, |last| last.number)
    }

    fn add(&mut self, error: io::Error, now: Instant) {
        self.0 = Some(Rejection {
            number: self.count(now) + 1,
            at: now,
            error,
        });
    }

    /// Returns the last rejection, until its pause and `longer` have passed. A single one causes no pause.
    fn pausing(&self, now: Instant, longer: Duration) -> Option<&Rejection> {
        let last = self.0.as_ref()?;
        let pause = Duration::from_secs(PAUSES[last.number.min(PAUSES.len()) - 1]);
        (!pause.is_zero() && now < last.at + pause + longer).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rule of `ufw limit`.
    struct Limit(Vec<Instant>);

    impl Limit {
        fn admits(&mut self, now: Instant) -> bool {
            self.0.retain(|hit| now < *hit + Duration::from_secs(30));
            self.0.push(now);
            let is_admitted = self.0.len() < 6;
            self.0.extend((!is_admitted).then_some(now));
            is_admitted
        }
    }

    #[test]
    fn a_client_that_keeps_trying_gets_past_a_tripped_limit() {
        let start = clock::instant();
        let mut limit = Limit(vec![start; 20]);
        let mut rejections = Rejections::default();
        let mut attempts = (0..1000).map(|step| start + Duration::from_millis(200) * step);
        let admitted = attempts.find(|&now| {
            if rejections.pausing(now, Duration::ZERO).is_some() {
                return false;
            }
            let is_admitted = limit.admits(now);
            rejections.add(io::ErrorKind::ConnectionRefused.into(), now);
            is_admitted
        });
        assert_eq!(admitted.map(|at| (at - start).as_secs()), Some(49));
    }

    #[test]
    fn a_single_or_an_old_rejection_delays_nothing() {
        let start = clock::instant();
        let mut rejections = Rejections::default();
        for (seconds, pauses) in [(0, false), (1, true), (5, true), (70, false)] {
            let now = start + Duration::from_secs(seconds);
            rejections.add(io::ErrorKind::Other.into(), now);
            let last = rejections.pausing(now, LOGIN_FIRST);
            assert_eq!(last.is_some(), pauses, "at {seconds}");
        }
    }

    #[tokio::test]
    async fn a_third_login_waits_for_one_of_the_others() {
        let throttle = Throttle::of(&SshTarget {
            user: None,
            host: "busy.invalid".to_owned(),
            port: None,
        });
        let first = throttle.admit_login().await;
        let _second = throttle.admit_login().await;
        let third = tokio::time::timeout(Duration::ZERO, throttle.admit_login());
        assert!(third.await.is_err());
        drop(first);
        assert!(throttle.admit_login().await.is_ok());
    }
}

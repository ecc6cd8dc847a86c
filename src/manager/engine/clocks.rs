//! Compares the clocks of nodes with this manager's, and moves observed times when the manager's clock is set.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use flotilla_runtime::clock;
use http::HeaderValue;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};

use crate::{Fleet, Host};

/// A smaller difference may be the time that a response has taken.
const TOLERANCE_SECONDS: i64 = 10;

/// By how much an engine's clock was ahead in its last response to a ping, in seconds.
#[derive(Debug)]
pub(crate) struct Reported(AtomicI64);

impl Reported {
    const NONE: i64 = i64::MIN;

    pub(crate) const fn new() -> Self {
        Self(AtomicI64::new(Self::NONE))
    }

    /// Reads the `Date` of a response to a request that was sent at this time.
    pub(crate) fn record(&self, date: Option<&HeaderValue>, sent: Timestamp) {
        static PARSER: DateTimeParser = DateTimeParser::new();
        if let Some(date) = date.and_then(|it| PARSER.parse_timestamp(it.as_bytes()).ok()) {
            self.0.store(seconds_ahead(date, sent), Relaxed);
        }
    }

    pub(crate) fn take(&self) -> Option<i64> {
        Some(self.0.swap(Self::NONE, Relaxed)).filter(|it| *it != Self::NONE)
    }
}

/// Returns by how much a time that an engine has reported lies outside the period between its request and now.
pub(crate) fn seconds_ahead(reported: Timestamp, sent: Timestamp) -> i64 {
    let nearest = reported.max(sent).min(clock::now());
    reported.duration_since(nearest).as_secs()
}

impl Host {
    /// Records by how much the engine's clock is ahead, and warns about a new difference.
    pub(crate) fn note_clock(&self, seconds: i64) {
        let known = self.observed.load().clock_ahead_seconds;
        if seconds.abs_diff(known) <= TOLERANCE_SECONDS.unsigned_abs() {
            return;
        }
        let seconds_ahead = Some(seconds).filter(|it| it.abs() > TOLERANCE_SECONDS);
        self.observe(|node| node.clock_ahead_seconds = seconds_ahead.unwrap_or_default());
        if let Some(seconds_ahead) = seconds_ahead {
            tracing::warn!(node = %self.info.name, seconds_ahead, "a node's clock differs from this manager's; synchronise the clocks");
        }
    }
}

impl Fleet {
    /// Moves the times of observations, after this manager's clock was set forward.
    pub fn shift_times(&self, by: SignedDuration) {
        let shift = |time: &mut Timestamp| *time = time.checked_add(by).unwrap_or(*time);
        for host in self.hosts().values() {
            host.observe(|node| shift(&mut node.health.last_seen));
            host.health.send_if_modified(|health| {
                shift(&mut health.last_seen);
                false
            });
        }
        self.inventory.shift_outage(shift);
    }
}

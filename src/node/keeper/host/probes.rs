//! Places a pause between the health checks of its containers. A check cannot start in a frozen container, and fails.
//! With similar intervals, pauses would otherwise hit several checks in a row, and make a healthy container unhealthy.

use std::thread;
use std::time::Duration;

use rustic_core::jiff::Timestamp;
use serde_json::Value;

use super::clock;
use super::engine::{Engine, Writer};

/// The engine's default interval.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
/// The time that a check gets to start and end, and the time until the freeze.
const MARGIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits briefly until no health check of the writers would start within a pause of this length.
pub(crate) fn wait_for_gap(engine: &Engine, writers: &[Writer], pause: Duration) {
    let started = clock::monotonic();
    let limit = pause.saturating_add(MARGIN * 4);
    let would_fail = |writer: &Writer| {
        let details = engine.inspect(&writer.id).ok().flatten();
        details.is_some_and(|it| is_check_imminent(&it, clock::wall(), pause))
    };
    while writers.iter().any(would_fail) && clock::since(started) < limit {
        thread::sleep(POLL_INTERVAL);
    }
}

/// `now` is the time since 1970. If the pause does not fit between two checks, it begins right after one.
fn is_check_imminent(container: &Value, now: Duration, pause: Duration) -> bool {
    let checks = container["State"]["Health"]["Log"].as_array();
    let ended = checks.and_then(|it| it.last()?["End"].as_str()?.parse::<Timestamp>().ok());
    let interval = container["Config"]["Healthcheck"]["Interval"].as_u64();
    let interval = interval
        .filter(|it| *it > 0)
        .map_or(DEFAULT_INTERVAL, Duration::from_nanos);
    let gap = interval
        .saturating_sub(pause.saturating_add(MARGIN))
        .max(interval / 4);
    ended.is_some_and(|ended| now.saturating_sub(ended.as_duration().unsigned_abs()) > gap)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pause_waits_for_a_check_that_it_would_hit() {
        let pause = Duration::from_secs(1);
        for (interval, millis, expected) in [
            (10, 8000, false),
            (10, 9000, true),
            (0, 9000, false),
            (0, 29_000, true),
            (1, 100, false),
            (1, 500, true),
        ] {
            let container = json!({
                "State": {"Health": {"Log": [{"End": "1970-01-01T01:00:00+01:00"}]}},
                "Config": {"Healthcheck": {"Interval": interval * 1_000_000_000_u64}},
            });
            let found = is_check_imminent(&container, Duration::from_millis(millis), pause);
            assert_eq!(found, expected, "{interval} s, after {millis} ms");
        }
        assert!(!is_check_imminent(
            &json!({"State": {}}),
            Duration::MAX,
            pause
        ));
    }
}

//! Makes an engine check a starting container's health every second. It would wait for a whole interval before the first check.
//!
//! **Invariant**: a container has at least the time to become healthy that it would have had without this.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::json::edit::Edit;
use crate::json::view::View;
use crate::protocol::version::ApiVersion;

/// The first version that has `StartInterval`.
pub const SINCE: ApiVersion = ApiVersion::new(1, 44);

const START_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_RETRIES: i64 = 3;

/// The timing of a health check until its first success, in nanoseconds. Zero is the image's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartChecks {
    period: i64,
    interval: i64,
}

impl StartChecks {
    /// Returns the faster timing for a create body, given its image's `Config`. There is none if the container has no check, if
    /// that is fast already, or if the user has chosen a start interval.
    pub fn faster(body: View<'_>, image: View<'_>) -> Option<Self> {
        let checks = [body, image].map(|config| config.get_folded("Healthcheck"));
        let checks = || checks.iter().flatten();
        let number = |field: &str| checks().map(|it| it.int_of(field)).find(|it| *it != 0);
        let kind = checks().find_map(|it| it.get_folded("Test")?.elements().next())?;
        let nanoseconds = |time: Duration| i64::try_from(time.as_nanos()).ok();
        let interval = number("Interval").or(nanoseconds(DEFAULT_INTERVAL))?;
        let faster = nanoseconds(START_INTERVAL)?;
        let retries = number("Retries").unwrap_or(DEFAULT_RETRIES);
        let period = number("StartPeriod").unwrap_or(0);
        // An engine refuses negative values, and must still see them.
        let is_valid = retries > 0 && period >= 0;
        let is_slow = interval > faster && number("StartInterval").is_none();
        (is_valid && is_slow && kind.str()? != "NONE").then_some(Self {
            period: interval.checked_mul(retries)?.checked_add(period)?,
            interval: faster,
        })
    }

    /// Returns the timing in a `Healthcheck`.
    pub(crate) fn of(check: Option<View<'_>>) -> Self {
        let number = |field| check.map_or(0, |check| check.int_of(field));
        Self {
            period: number("StartPeriod"),
            interval: number("StartInterval"),
        }
    }

    /// Returns a create body with this timing.
    pub fn apply(self, body: Vec<u8>) -> Vec<u8> {
        let edited = Edit::new(&body).ok().map(|mut edit| {
            let config = edit.root();
            self.write(&mut edit, config);
            edit.finish()
        });
        edited.unwrap_or(body)
    }

    /// Sets this timing in the `Healthcheck` of a container's configuration.
    pub(crate) fn write<'a>(self, edit: &mut Edit<'a>, config: View<'a>) {
        let check = config.get("Healthcheck");
        let check = check.and_then(|it| serde_json::from_str(it.as_json()).ok());
        let mut check: serde_json::Map<_, _> = check.unwrap_or_default();
        for (field, value) in [
            ("StartPeriod", self.period),
            ("StartInterval", self.interval),
        ] {
            match value {
                0 => check.remove(field),
                _ => check.insert(field.to_owned(), value.into()),
            };
        }
        let check = serde_json::Value::from(check).to_string();
        edit.put(config, "Healthcheck", &check);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    /// Returns the start period in seconds.
    fn period(own: Value, of_image: Value) -> Option<i64> {
        let [body, image] = [own, of_image].map(|it| json!({"Healthcheck": it}).to_string());
        let [view, image] = [&body, &image].map(|it| View::parse(it.as_bytes()).unwrap());
        let edited = StartChecks::faster(view, image)?.apply(body.clone().into_bytes());
        let edited: Value = serde_json::from_slice(&edited).unwrap();
        assert_eq!(edited["Healthcheck"]["StartInterval"], SECOND);
        Some(edited["Healthcheck"]["StartPeriod"].as_i64()? / SECOND)
    }

    #[test]
    fn the_start_period_covers_all_checks_that_one_engine_would_make() {
        let test = json!(["CMD", "true"]);
        let every = |seconds: i64| json!({"Test": test, "Interval": seconds * SECOND});
        let own = json!({"Retries": 2, "StartPeriod": 60 * SECOND});
        for (own, of_image, expected) in [
            (every(10), json!(null), Some(30)),
            (json!(null), json!({"Test": test}), Some(90)),
            (own, every(5), Some(70)),
            (every(1), json!(null), None),
            (json!(null), json!(null), None),
            (json!({"Test": ["NONE"]}), every(10), None),
            (json!({"StartInterval": 5 * SECOND}), every(10), None),
            (json!({"Retries": -1}), every(10), None),
            (json!({"Retries": i64::MAX}), every(10), None),
        ] {
            assert_eq!(period(own.clone(), of_image), expected, "{own}");
        }
    }
}

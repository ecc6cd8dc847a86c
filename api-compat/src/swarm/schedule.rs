//! Cron schedules for jobs: five crontab fields and an optional time zone, UTC by default.
//!
//! **Invariant**: checking whether a job is due scans at most one hour, regardless of time zone transitions.

use cronexpr::{Crontab, FallbackTimezoneOption, ParseOptions};
use jiff::Timestamp;

use super::service_spec::ServiceSpec;
use crate::extensions::labels::SCHEDULE;
use crate::extensions::values;
use crate::protocol::error::ApiError;

/// The catch-up window for a missed run, in minutes.
const CATCH_UP_MINUTES: i64 = 60;
/// The number of fields before the time zone.
const FIELDS: usize = 5;
/// Cron's schedule macros.
const MACROS: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// A job's cron schedule.
#[derive(Debug, Clone)]
pub struct Schedule(Crontab);

impl Schedule {
    /// Returns the job's schedule, if any.
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        crontab(spec.labels.get(SCHEDULE)?).ok().map(Self)
    }

    /// Parses a schedule. The error completes a sentence about it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        check_text(text)?;
        crontab(text).map(Self)
    }

    /// Returns the latest scheduled time after `since` and up to `now`, unless it is over an hour old.
    pub fn due(&self, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let minute = now.as_second().div_euclid(60);
        (0..CATCH_UP_MINUTES)
            .filter_map(|ago| Timestamp::from_second((minute - ago) * 60).ok())
            .take_while(|at| *at > since)
            .find(|at| self.0.matches(*at).unwrap_or(false))
    }
}

/// Rejects a schedule that would never run.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), ApiError> {
    let checked = match spec.labels.get(SCHEDULE) {
        _ if spec.task.container.labels.contains_key(SCHEDULE) => Err(
            "belongs on the service, not on its containers: use --label, or deploy.labels in a stack file".to_owned(),
        ),
        None => Ok(()),
        Some(text) if spec.mode.is_job() => check_text(text),
        Some(_) => Err("is for jobs: use the mode replicated-job or global-job".to_owned()),
    };
    checked.map_err(|reason| ApiError::bad_parameter(format!("the label {SCHEDULE} {reason}")))
}

fn check_text(text: &str) -> Result<(), String> {
    crontab(text)?;
    let mut in_utc = words(text);
    in_utc.truncate(FIELDS);
    let first = crontab(&in_utc.join(" "))?.find_next(Timestamp::UNIX_EPOCH);
    first
        .map(drop)
        .map_err(|_| format!("matches no date within four years: {text}"))
}

/// Returns the fields in upper case, then the time zone. Expands a macro, and moves a leading `CRON_TZ=ZONE` to the
/// end.
fn words(text: &str) -> Vec<String> {
    let mut given = values::trim(text).split_whitespace().peekable();
    let zone = given.next_if(|word| word.starts_with("CRON_TZ=") || word.starts_with("TZ="));
    let zone = zone
        .and_then(|word| word.split_once('='))
        .map(|(_, zone)| zone);
    let expanded = given.flat_map(|word| values::keyword(word, &MACROS).unwrap_or(word).split(' '));
    let mut words: Vec<_> = expanded.chain(zone).map(str::to_owned).collect();
    words
        .iter_mut()
        .take(FIELDS)
        .for_each(|field| field.make_ascii_uppercase());
    words
}

fn crontab(text: &str) -> Result<Crontab, String> {
    let text = words(text).join(" ");
    let form = "must be like `0 3 * * *` or `0 3 * * MON Europe/Berlin`";
    if !text.is_ascii() {
        return Err(form.to_owned());
    }
    let mut options = ParseOptions::default();
    options.fallback_timezone_option = FallbackTimezoneOption::UTC;
    cronexpr::parse_crontab_with(&text, options).map_err(|reason| format!("{form}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_run_is_due_for_an_hour() {
        let at = |time: &str| {
            format!("2026-07-01T{time}Z")
                .parse::<Timestamp>()
                .expect(time)
        };
        for (text, since, now, expected) in [
            ("0 3 * * *", "00:00", "02:59:59", None),
            ("0 3 * * *", "00:00", "03:00", Some("03:00")),
            ("0 3 * * *", "00:00", "03:59:59", Some("03:00")),
            ("0 3 * * *", "00:00", "04:00", None),
            ("0 3 * * *", "03:00", "03:00:30", None),
            ("* * * * *", "03:10", "03:05", None),
            ("*/10 * * * *", "00:00", "03:35", Some("03:30")),
            ("0 3 * * * Europe/Berlin", "00:00", "01:00", Some("01:00")),
            ("0 3 * * * Europe/Berlin", "00:00", "03:00", None),
            ("\"0  3 * jul wed\"\r\n", "00:00", "03:00", Some("03:00")),
            ("@Hourly", "00:00", "03:10", Some("03:00")),
            ("@daily Europe/Berlin", "00:00", "22:00", Some("22:00")),
            (
                "CRON_TZ=Europe/Berlin 0 3 * * *",
                "00:00",
                "01:00",
                Some("01:00"),
            ),
        ] {
            let due = Schedule(crontab(text).expect(text)).due(at(since), at(now));
            assert_eq!(due, expected.map(at), "{text} at {now}");
        }
    }

    #[test]
    fn schedule_that_never_runs_is_rejected() {
        assert_eq!(check_text("0 0 29 2 * Asia/Tokyo"), Ok(()));
        for text in [
            "",
            "0 3",
            "é",
            "*/0 * * * *",
            "0 0 30 2 *",
            "0 3 * * * Mars",
        ] {
            assert!(check_text(text).is_err(), "{text}");
        }
    }
}

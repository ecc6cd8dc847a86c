//! What a step expects. Anything that it does not name is a failure.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::selection::matches;

/// By default, no request fails, no order is lost, the release stays, and there is no problem and no alert.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The release that the web server, the worker and the scheduler run from now on.
    pub(super) release: Option<u32>,
    /// The longest time from the first failed request to the end of the last one.
    pub(super) outage: Duration,
    /// The time whose orders may be lost.
    pub(super) loss: Option<Range<Instant>>,
    /// The problems that `flotilla status` lists, on every running manager. A `*` stands for any text.
    pub(super) problems: Vec<String>,
    /// The messages that the webhook receives during the step, in any order. A `*` stands for any text.
    pub(super) alerts: Vec<String>,
    /// Alerts that depend on the machine's speed, without their state. They may begin, and must then end, during the step.
    pub(super) passing_alerts: Vec<String>,
}

impl Expected {
    /// Compares the messages that the webhook has received during the step.
    pub(super) fn compare_alerts(&self, messages: &[String]) -> Result<()> {
        let mut patterns = self.alerts.clone();
        for alert in &self.passing_alerts {
            let states = ["FIRING", "RESOLVED"].map(|state| format!("[{state}] {alert}"));
            let count = |pattern| messages.iter().filter(|it| matches(pattern, it)).count();
            let begun = count(&states[0]);
            ensure!(begun <= count(&states[1]), "not ended: {messages:#?}");
            if begun > 0 {
                patterns.extend(states);
            }
        }
        compare(messages, &patterns)
    }
}

/// Fails unless each pattern matches a line, and each line a pattern.
pub(super) fn compare(lines: &[String], patterns: &[String]) -> Result<()> {
    let is_missing = |pattern: &&String| !lines.iter().any(|line| matches(pattern, line));
    let is_unexpected = |line: &&String| !patterns.iter().any(|pattern| matches(pattern, line));
    let missing = Vec::from_iter(patterns.iter().filter(is_missing));
    let unexpected = Vec::from_iter(lines.iter().filter(is_unexpected));
    ensure!(
        missing.is_empty() && unexpected.is_empty(),
        "missing: {missing:#?}, unexpected: {unexpected:#?}"
    );
    Ok(())
}

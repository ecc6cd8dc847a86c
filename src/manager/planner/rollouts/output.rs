//! Explains a failure with the output of its container.

use api_compat::json::view::View as Json;
use flotilla_model::history::LogLine;

use crate::history::failed_tasks::last_lines;

/// The size limit for the log, and for the output of a health check, in the reason for a failure.
const MAX_OUTPUT_BYTES: usize = 2048;

/// Adds the output of a failed health check and the last log lines to the reason for a failure. Takes the engine's responses,
/// if it has sent them.
pub fn with_output(mut reason: String, inspect: Option<&[u8]>, log: Option<&[u8]>) -> String {
    let checks =
        inspect.and_then(|inspect| Json::parse(inspect).ok()?.at(&["State", "Health", "Log"]));
    let failed = checks
        .and_then(|checks| checks.elements().last())
        .filter(|check| check.int_of("ExitCode") != 0);
    let check = failed.map(|check| check.text_of("Output").into_owned());
    let log = match log {
        Some(log) => last_lines(log).iter().map(LogLine::text).collect(),
        None => "(the engine did not return them)".to_owned(),
    };
    for (title, text) in [
        ("Health check", check.unwrap_or_default()),
        ("Last log lines", log),
    ] {
        let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_OUTPUT_BYTES));
        let lines = text[start..].trim().lines();
        let lines: Vec<_> = lines
            .map(|line| line.replace(char::is_control, " "))
            .collect();
        if !lines.is_empty() {
            reason = format!("{reason}\n{title}:\n  {}", lines.join("\n  "));
        }
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_the_end_of_a_failed_check_as_plain_text() {
        let reason = |code: u8, output: &str| {
            let inspect = serde_json::json!({"State": {"Health": {"Log": [{"ExitCode": code, "Output": output}]}}});
            with_output(
                "it failed".to_owned(),
                Some(inspect.to_string().as_bytes()),
                Some(b""),
            )
        };
        assert_eq!(reason(0, "fine"), "it failed");
        assert_eq!(
            reason(1, "no\u{1b}[2J\r\ndatabase\n"),
            "it failed\nHealth check:\n  no [2J\n  database"
        );
        let long = reason(1, &format!("{}end", "é".repeat(5000)));
        assert!(long.ends_with("end") && long.len() < 2 * MAX_OUTPUT_BYTES);
    }
}

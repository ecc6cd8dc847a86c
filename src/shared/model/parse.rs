//! Parsers for keywords, durations, sizes and CPU counts as users type them, and the texts of ages and counts.
//! Errors show a valid form.

use std::fmt::Display;
use std::time::Duration;

use api_compat::extensions::values as lenient;

/// Text that does not have the expected form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// It is not one of the keywords.
    #[error("`{text}` must be {}", alternatives(.keywords))]
    Keyword {
        /// The text.
        text: String,
        /// The valid keywords.
        keywords: Vec<&'static str>,
    },
    /// It is not a number of CPUs.
    #[error("`{0}` is not a number of CPUs such as 2 or 0.5")]
    Cpus(String),
    /// It is not a duration.
    #[error("`{0}` is not a duration such as 10, 500ms or 1m 30s")]
    Duration(String),
    /// It is not a size.
    #[error("`{0}` is not a size such as 16MiB, 1.5g or 4096")]
    Size(String),
}

/// Parses one of several keywords. The error lists them.
pub fn keyword<T: Copy>(text: &str, choices: &[(&'static str, T)]) -> Result<T, ParseError> {
    lenient::keyword(text, choices).ok_or_else(|| ParseError::Keyword {
        text: text.to_owned(),
        keywords: choices.iter().map(|(word, _)| *word).collect(),
    })
}

/// Lists keywords in a sentence.
fn alternatives(keywords: &[&str]) -> String {
    let mut words: Vec<_> = keywords.iter().map(|word| format!("`{word}`")).collect();
    let last = words.pop().unwrap_or_default();
    format!("{} or {last}", words.join(", "))
}

/// Like [`keyword`], for a setting that can be switched off. Any spelling of a boolean stands for `off` or `on`.
pub fn switch<T: Copy>(
    text: &str,
    choices: &[(&'static str, T)],
    off: T,
    on: T,
) -> Result<T, ParseError> {
    match lenient::boolean(text) {
        Some(true) => Ok(on),
        Some(false) => Ok(off),
        None => keyword(text, choices),
    }
}

/// Parses a number of CPUs such as `0.5` into billionths.
pub fn read_cpus(text: &str) -> Result<u64, ParseError> {
    decimal(text, 9).ok_or_else(|| ParseError::Cpus(text.to_owned()))
}

/// Parses a decimal number in units of its last allowed decimal place.
pub fn decimal(text: &str, places: usize) -> Option<u64> {
    let text = lenient::trim(text);
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let given = !(whole.is_empty() && part.is_empty());
    let good = given && digits(whole) && digits(part) && part.len() <= places;
    good.then(|| format!("{whole}{part:0<places$}").parse().ok())?
}

/// Parses `10` (seconds), `1500ms`, `1 min`, `1m 30s` or `6 months`.
pub fn read_duration(text: &str) -> Result<Duration, ParseError> {
    lenient::long_duration(text).ok_or_else(|| ParseError::Duration(text.to_owned()))
}

/// Parses a size in bytes: `16MiB`, `1.5g`, `4096`. Units are powers of 1024.
///
/// Source: docker/go-units `RAMInBytes`, which the docker CLI uses for `--memory`. Stricter: an empty text is not a
/// size.
pub fn read_size(text: &str) -> Result<usize, ParseError> {
    let bytes = usize::try_from(read_size_or_zero(text)?).ok();
    let bytes = bytes.filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| ParseError::Size(text.to_owned()))
}

/// Like [`read_size`], but accepts zero. A fraction of a byte is not zero.
pub fn read_size_or_zero(text: &str) -> Result<u64, ParseError> {
    let invalid = || ParseError::Size(text.to_owned());
    let text = lenient::trim(text);
    let digits = text.trim_end_matches(|c: char| !(c.is_ascii_digit() || c == '.'));
    let unit = text[digits.len()..].trim().to_ascii_lowercase();
    let shift = match unit.as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        "p" | "pb" | "pib" => 50,
        _ => return Err(invalid()),
    };
    let bytes = whole_part(digits, 1 << shift).and_then(|bytes| u64::try_from(bytes).ok());
    let is_zero = digits.trim_matches(['0', '.']).is_empty();
    bytes
        .filter(|bytes| *bytes > 0 || is_zero)
        .ok_or_else(invalid)
}

/// Multiplies a decimal number by `unit` and drops the fraction.
fn whole_part(number: &str, unit: u128) -> Option<u128> {
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    // More decimal places make no practical difference.
    let part = part.get(..12).unwrap_or(part);
    let scaled: u128 = format!("{whole}{part}").parse().ok()?;
    let places = u32::try_from(part.len()).ok()?;
    Some(scaled.checked_mul(unit)? / 10_u128.pow(places))
}

/// Formats an age in its largest unit: `41s`, `3m`, `7h`, `12d`.
pub fn age(seconds: i64) -> String {
    let seconds = seconds.max(0);
    let units = [(86_400, "d"), (3_600, "h"), (60, "m")];
    match units.iter().find(|(unit, _)| seconds >= 2 * unit) {
        Some((unit, letter)) => format!("{}{letter}", seconds / unit),
        None => format!("{seconds}s"),
    }
}

/// Formats a count with its noun: `1 node`, `2 nodes`.
pub fn pluralize<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let ending = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::Memory;

    #[test]
    fn printed_durations_and_sizes_read_back() {
        for power in 0..40 {
            let number = 3_u64.pow(power);
            let duration = Duration::from_nanos(number);
            let text = humantime::format_duration(duration).to_string();
            assert_eq!(read_duration(&text), Ok(duration), "{text}");
            for bytes in [0, number, 1 << power, 3 << power] {
                assert_eq!(read_size_or_zero(&Memory(bytes).exact()), Ok(bytes));
            }
        }
    }

    #[test]
    fn only_a_capital_m_is_a_month() {
        for (text, seconds) in [("1M", 2_630_016), ("1m", 60), ("1 Min", 60), ("1MIN", 60)] {
            assert_eq!(read_duration(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["1H30M", "89M60S", "+90M", "1h, 30M"] {
            assert_eq!(read_duration(text), Ok(Duration::from_secs(5400)), "{text}");
        }
    }

    #[test]
    fn zero_is_a_size_only_where_it_is_allowed() {
        for text in ["0", "0 MB", "0.0g"] {
            assert_eq!(read_size_or_zero(text), Ok(0), "{text}");
            assert!(read_size(text).is_err(), "{text}");
        }
        for text in ["", ".", "0x", "0.1"] {
            assert!(read_size_or_zero(text).is_err(), "{text}");
        }
    }
}

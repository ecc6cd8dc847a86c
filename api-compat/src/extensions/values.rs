//! Parses the values that users type into labels, flags and settings: booleans, keywords, numbers, ranges, lists and
//! durations.
//!
//! Every parser ignores letter case, surrounding whitespace and surrounding quotes. Values of the Engine API itself are
//! not parsed here: they follow the engine's rules.
//!
//! **Invariant**: ambiguous text is rejected, never guessed at.

use std::str::FromStr;
use std::time::Duration;

const SECOND: u128 = 1_000_000_000;
/// The spellings of a unit of time, and its length in nanoseconds.
type Unit = (&'static [&'static str], u128);
const UNITS: [Unit; 8] = [
    (&["ns", "nsec", "nanosecond", "nanoseconds"], 1),
    (
        &[
            "us",
            "\u{b5}s",
            "\u{3bc}s",
            "usec",
            "microsecond",
            "microseconds",
        ],
        1_000,
    ),
    (
        &["ms", "msec", "msecs", "millisecond", "milliseconds"],
        1_000_000,
    ),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "wk", "wks", "week", "weeks"], 604_800 * SECOND),
];
/// A month has 30.44 days, and a year 365.25.
const CALENDAR_UNITS: [Unit; 2] = [
    (&["M", "month", "months"], 2_630_016 * SECOND),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600 * SECOND),
];

/// Removes surrounding whitespace, a byte order mark, and one pair of quotes.
///
/// Quotes become part of a value in a Compose file's `- name="value"` and in an `--env-file` or `--label-file`.
pub fn trim(text: &str) -> &str {
    let is_blank = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_blank);
    let unquoted = ['"', '\''].into_iter().find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    unquoted.map_or(text, |inner| inner.trim_matches(is_blank))
}

/// Parses `true`, `yes`, `on`, `1`, `enabled`, their initials `t` and `y`, and their opposites.
pub fn boolean(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 8]| words.iter().any(|word| is_keyword(text, word));
    if is_any(["true", "yes", "on", "1", "t", "y", "enabled", "enable"]) {
        Some(true)
    } else if is_any(["false", "no", "off", "0", "f", "n", "disabled", "disable"]) {
        Some(false)
    } else {
        None
    }
}

/// Returns true if the text is this keyword. A hyphen, an underscore and a space are interchangeable.
pub fn is_keyword(text: &str, keyword: &str) -> bool {
    let fold = |byte: u8| match byte {
        b'_' | b' ' => b'-',
        other => other.to_ascii_lowercase(),
    };
    trim(text).bytes().map(fold).eq(keyword.bytes().map(fold))
}

/// Returns the value of the keyword that the text spells, see [`is_keyword`].
pub fn keyword<T: Copy>(text: &str, choices: &[(&str, T)]) -> Option<T> {
    let found = choices.iter().find(|(word, _)| is_keyword(text, word));
    found.map(|(_, value)| *value)
}

/// Parses a number, an IP address or any other [`FromStr`] value after [`trim`].
pub fn parse<T: FromStr>(text: &str) -> Option<T> {
    trim(text).parse().ok()
}

/// Parses the bounds of `2-10`, `2 - 10`, `2–10`, `2..10` or `2 to 10`. Does not check their order.
pub fn range<T: FromStr>(text: &str) -> Option<(T, T)> {
    let text = trim(text).to_ascii_lowercase();
    let separators = ["-", "\u{2013}", "\u{2014}", "..", "to"];
    let (first, last) = separators.iter().find_map(|it| text.split_once(it))?;
    Some((parse(first)?, parse(last)?))
}

/// Splits a list at commas and line breaks. Trims the items and skips empty ones.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let items = trim(text).split([',', '\n']).map(trim);
    items.filter(|item| !item.is_empty())
}

/// Parses `90s`, `1m30s`, `1 min`, `1.5 Hours` or `1 hour, 30 minutes`. A bare number is in seconds.
///
/// Accepts every Go duration that is not negative.
pub fn duration(text: &str) -> Option<Duration> {
    duration_with(text, &[])
}

/// Like [`duration`], with months and years. A capital `M` is a month, unless the text has another capital, a comma or a sign.
pub fn long_duration(text: &str) -> Option<Duration> {
    match text.contains(|c: char| matches!(c, ',' | '+') || (c.is_uppercase() && c != 'M')) {
        true => duration_with(&text.to_lowercase(), &CALENDAR_UNITS),
        false => duration_with(text, &CALENDAR_UNITS),
    }
}

fn duration_with(text: &str, more_units: &[Unit]) -> Option<Duration> {
    let named = |name: &str| {
        UNITS
            .iter()
            .chain(more_units)
            .find(|it| it.0.contains(&name))
    };
    let text = trim(text);
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if let Some(nanos) = scaled(rest, SECOND) {
        return from_nanos(nanos);
    }
    let mut total: u128 = 0;
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, after) = split_while(after.trim_start(), char::is_alphabetic);
        let (_, nanos) = named(unit).or_else(|| named(&unit.to_lowercase()))?;
        total = total.checked_add(scaled(number, *nanos)?)?;
        rest = after.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
        if rest.is_empty() {
            return from_nanos(total);
        }
    }
}

fn split_while(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}

/// Multiplies a decimal number by `unit` and drops the fraction.
fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut digits = whole.bytes().chain(fraction.bytes());
    if !digits.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // Further decimal places are below a nanosecond in every unit.
    let fraction = fraction.get(..15).unwrap_or(fraction);
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let places = u32::try_from(fraction.len()).ok()?;
    Some(digits.checked_mul(unit)? / 10_u128.pow(places))
}

/// Go's limit of 292 years applies, so adding the result to a clock cannot overflow.
fn from_nanos(nanos: u128) -> Option<Duration> {
    let nanos = i64::try_from(nanos).ok()?;
    Some(Duration::from_nanos(nanos.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::go::timestamp::parse_go_duration;

    #[test]
    fn booleans_accept_common_spellings() {
        for text in ["true", "True", " YES\r\n", "on", "1", "\"true\"", "'y'"] {
            assert_eq!(boolean(text), Some(true), "{text:?}");
        }
        for text in ["false", "FALSE", "\u{feff}No", "Off", "0", "disabled"] {
            assert_eq!(boolean(text), Some(false), "{text:?}");
        }
        for text in ["", "2", "maybe", "tru e", "\"true'", "\""] {
            assert_eq!(boolean(text), None, "{text:?}");
        }
    }

    #[test]
    fn keywords_ignore_case_and_word_separators() {
        let choices = [("hold", 1), ("on-node-failure", 2)];
        for (text, expected) in [
            ("Hold", Some(1)),
            (" HOLD\u{a0}", Some(1)),
            ("On_Node_Failure", Some(2)),
            ("holding", None),
            ("", None),
        ] {
            assert_eq!(keyword(text, &choices), expected, "{text:?}");
        }
    }

    #[test]
    fn ranges_have_two_bounds() {
        for text in ["2-10", " 2 - 10 ", "2\u{2013}10", "2..10", "2 To 10"] {
            assert_eq!(range::<u32>(text), Some((2, 10)), "{text:?}");
        }
        for text in ["", "2", "2-", "-10", "2-5-10", "2 10", "2,10"] {
            assert_eq!(range::<u32>(text), None, "{text:?}");
        }
    }

    #[test]
    fn lists_skip_empty_items() {
        for text in ["a,b", " a , b ,", "a\r\nb\r\n", "\"a,b\"", "\"a\", \"b\""] {
            assert_eq!(list(text).collect::<Vec<_>>(), ["a", "b"], "{text:?}");
        }
    }

    #[test]
    fn durations_accept_spaces_words_and_fractions() {
        for (text, millis) in [
            ("0", 0),
            ("30", 30_000),
            ("0.5", 500),
            ("30S", 30_000),
            ("500 ms", 500),
            ("1 min", 60_000),
            ("5M", 300_000),
            ("1m 30s", 90_000),
            ("1.5 Hours\r", 5_400_000),
            ("1 hour, 30 minutes", 5_400_000),
            ("2d", 172_800_000),
        ] {
            let expected = Duration::from_millis(millis);
            assert_eq!(duration(text), Some(expected), "{text:?}");
        }
        for text in [
            "", "s", ".", "-1s", "1m30", "1,5s", "1.2.3s", "1 month", "1:30", "99999w",
        ] {
            assert_eq!(duration(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn go_durations_are_compatible(text in r"\+?([0-9]{0,4}(\.[0-9]{0,5})?(ns|us|µs|ms|s|m|h)){1,3}") {
            let nanos = duration(&text).and_then(|it| i64::try_from(it.as_nanos()).ok());
            prop_assert_eq!(nanos, parse_go_duration(&text));
        }

        #[test]
        fn arbitrary_input_does_not_panic(text in "[0-9a-zµİ.,\"' +-]{0,50}") {
            let _ = (boolean(&text), range::<u8>(&text), duration(&text), list(&text).count());
        }
    }
}

//! Parses and formats strings, integers and booleans as Go does, to reproduce the engine's error messages.
//!
//! Source: Go `strconv`; moby 28.5.2 `httputils.BoolValue`.

/// Quotes `text` like Go's `%q`.
pub(crate) fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{b}' => out.push_str("\\v"),
            '\u{0}'..='\u{1f}' | '\u{7f}' => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            c if c.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Returns true if a query value enables an option.
pub(crate) fn is_true(value: &str) -> bool {
    !matches!(
        value.trim().to_lowercase().as_str(),
        "" | "0" | "no" | "false" | "none"
    )
}

/// The error for an invalid number or boolean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParseError {
    text: String,
    out_of_range: bool,
}

impl ParseError {
    /// Formats the error as the Go function `name` does.
    pub(crate) fn with_function(&self, name: &str) -> String {
        let problem = if self.out_of_range {
            "value out of range"
        } else {
            "invalid syntax"
        };
        format!("{name}: parsing {}: {problem}", quote(&self.text))
    }
}

/// Go's `strconv.ParseInt(text, 10, 64)`: an optional sign, then digits only.
pub(crate) fn parse_int(text: &str) -> Result<i64, ParseError> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    text.parse()
        .map_err(|error: std::num::ParseIntError| ParseError {
            text: text.to_owned(),
            out_of_range: matches!(error.kind(), PosOverflow | NegOverflow),
        })
}

/// Go's `strconv.ParseBool`.
pub(crate) fn parse_bool(text: &str) -> Result<bool, ParseError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(ParseError {
            text: text.to_owned(),
            out_of_range: false,
        }),
    }
}

/// Go's `strconv.ParseUint(text, 10, 16)`: digits only, no sign.
pub(crate) fn parse_port(text: &str) -> Result<u16, ParseError> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse()
        .ok()
        .filter(|_| digits)
        .ok_or_else(|| ParseError {
            text: text.to_owned(),
            out_of_range: digits,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_matches_go() {
        for (text, quoted) in [
            ("a\"b\\", r#""a\"b\\""#),
            ("\n\0\u{7f}ü", r#""\n\x00\x7fü""#),
            ("\u{85}", r#""\u0085""#),
        ] {
            assert_eq!(quote(text), quoted);
        }
    }

    #[test]
    fn integers_accept_a_sign_and_ports_do_not() {
        assert_eq!(parse_int("+5"), Ok(5));
        assert_eq!(parse_port("80"), Ok(80));
        let port =
            |text| parse_port(text).map_err(|error| error.with_function("strconv.ParseUint"));
        assert_eq!(
            port("70000"),
            Err("strconv.ParseUint: parsing \"70000\": value out of range".to_owned())
        );
        assert_eq!(
            port("+80"),
            Err("strconv.ParseUint: parsing \"+80\": invalid syntax".to_owned())
        );
        assert_eq!(
            port(""),
            Err("strconv.ParseUint: parsing \"\": invalid syntax".to_owned())
        );
    }
}

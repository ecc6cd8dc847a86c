//! `printf`, with the verbs that make sense for the values of a template.
//!
//! Source: Go `fmt/print.go`. Mismatched arguments are reported as in Go: `%!d(string=x)`, `%!s(MISSING)`, `%!(EXTRA
//! …)`.
//!
//! **Invariant**: widths and precisions are capped at [`WIDTH_MAX`].

use super::value::Value;
use crate::go::strconv::quote;

/// The maximum width and precision.
const WIDTH_MAX: usize = 100;

/// The flags, width and precision of a verb.
#[derive(Default)]
struct Layout {
    left: bool,
    plus: bool,
    zero: bool,
    sharp: bool,
    space: bool,
    width: usize,
    precision: Option<usize>,
}

/// Formats `values` according to `format`.
pub(super) fn printf(format: &str, values: &[Value]) -> String {
    let mut out = String::new();
    let mut values = values.iter();
    let mut rest = format;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        let (layout, tail) = layout(&rest[at + 1..]);
        let mut chars = tail.chars();
        let verb = chars.next();
        rest = chars.as_str();
        match verb {
            None => out.push_str("%!(NOVERB)"),
            Some('%') => out.push('%'),
            Some(verb) => match values.next() {
                None => out.push_str(&format!("%!{verb}(MISSING)")),
                Some(value) => out.push_str(&format_value(&layout, verb, value)),
            },
        }
    }
    out.push_str(rest);
    let extra: Vec<_> = values.map(typed).collect();
    if !extra.is_empty() {
        out.push_str(&format!("%!(EXTRA {})", extra.join(", ")));
    }
    out
}

fn typed(value: &Value) -> String {
    match value {
        Value::Nil => "<nil>".to_owned(),
        value => format!("{}={}", value.type_name(), value.formatted()),
    }
}

fn layout(text: &str) -> (Layout, &str) {
    let mut layout = Layout::default();
    let flags = text.len() - text.trim_start_matches(['-', '+', '0', '#', ' ']).len();
    for flag in text[..flags].chars() {
        match flag {
            '-' => layout.left = true,
            '+' => layout.plus = true,
            '0' => layout.zero = true,
            '#' => layout.sharp = true,
            _ => layout.space = true,
        }
    }
    let (width, rest) = number(&text[flags..]);
    layout.width = width;
    match rest.strip_prefix('.') {
        None => (layout, rest),
        Some(rest) => {
            let (precision, rest) = number(rest);
            layout.precision = Some(precision);
            (layout, rest)
        }
    }
}

fn number(text: &str) -> (usize, &str) {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let number = match digits {
        0 => 0,
        _ => text[..digits].parse().unwrap_or(WIDTH_MAX),
    };
    (number.min(WIDTH_MAX), &text[digits..])
}

fn format_value(layout: &Layout, verb: char, value: &Value) -> String {
    let plain = match (verb, value) {
        ('v', Value::Text(text)) if layout.sharp => quote(text),
        ('s' | 'v', Value::Text(text)) => truncate(text, layout),
        ('v', Value::Int(number)) | ('d', Value::Int(number)) => {
            signed(layout, *number < 0, &number.unsigned_abs().to_string())
        }
        ('v', value) => value.formatted(),
        ('s', Value::Map(_) | Value::Object(..)) => value.formatted(),
        ('q', Value::Text(text)) => quote(&truncate(text, layout)),
        ('x', Value::Text(text)) => hex::encode(text),
        ('X', Value::Text(text)) => hex::encode_upper(text),
        ('T', value) => value.type_name().to_owned(),
        ('t', Value::Bool(value)) => value.to_string(),
        ('x', Value::Int(number)) => with_radix_prefix(
            layout,
            *number,
            "0x",
            format!("{:x}", number.unsigned_abs()),
        ),
        ('X', Value::Int(number)) => with_radix_prefix(
            layout,
            *number,
            "0X",
            format!("{:X}", number.unsigned_abs()),
        ),
        ('o', Value::Int(number)) => {
            with_radix_prefix(layout, *number, "0", format!("{:o}", number.unsigned_abs()))
        }
        ('b', Value::Int(number)) => with_radix_prefix(
            layout,
            *number,
            "0b",
            format!("{:b}", number.unsigned_abs()),
        ),
        ('c', Value::Int(number)) => {
            let c = u32::try_from(*number).ok().and_then(char::from_u32);
            c.unwrap_or('\u{fffd}').to_string()
        }
        ('f' | 'F', Value::Float(number)) => {
            let digits = format!("{:.*}", layout.precision.unwrap_or(6), number.abs());
            signed(layout, number.is_sign_negative(), &digits)
        }
        ('g', Value::Float(_)) => value.formatted(),
        (verb, value) => return format!("%!{verb}({})", typed(value)),
    };
    padded(
        layout,
        plain,
        matches!(value, Value::Int(_) | Value::Float(_)),
    )
}

fn truncate(text: &str, layout: &Layout) -> String {
    match layout.precision {
        Some(limit) => text.chars().take(limit).collect(),
        None => text.to_owned(),
    }
}

fn with_radix_prefix(layout: &Layout, number: i64, prefix: &str, digits: String) -> String {
    let prefix = if layout.sharp { prefix } else { "" };
    signed(layout, number < 0, &format!("{prefix}{digits}"))
}

fn signed(layout: &Layout, is_negative: bool, digits: &str) -> String {
    let sign = match is_negative {
        true => "-",
        false if layout.plus => "+",
        false if layout.space => " ",
        false => "",
    };
    format!("{sign}{digits}")
}

fn padded(layout: &Layout, text: String, is_number: bool) -> String {
    let missing = layout.width.saturating_sub(text.chars().count());
    if layout.left {
        return format!("{text}{}", " ".repeat(missing));
    }
    if !layout.zero {
        return format!("{}{text}", " ".repeat(missing));
    }
    // Zero padding goes between the sign and the digits.
    let sign = usize::from(is_number && text.starts_with(['-', '+', ' ']));
    format!("{}{}{}", &text[..sign], "0".repeat(missing), &text[sign..])
}

//! Built-in template functions, except `printf` and the short-circuiting `and` and `or`.
//!
//! Source: Go `text/template/funcs.go`.

use std::cmp::Ordering;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::value::Value;

/// The characters that Go's `url.QueryEscape` encodes. It writes a space as `+`.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b' ');

/// A failed function call. Types have their names in Go.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("wrong number of args for {function}: got {count}")]
    ArgumentCount { function: String, count: usize },
    #[error("wrong type for value; expected string; got {0}")]
    NotAString(&'static str),
    #[error("len of type {0}")]
    NoLength(&'static str),
    #[error("index out of range: {0}")]
    IndexOutOfRange(i64),
    #[error("cannot index with type {0}")]
    KeyType(&'static str),
    #[error("can't index item of type {0}")]
    NotIndexable(&'static str),
    #[error("can't slice item of type {0}")]
    NotSliceable(&'static str),
    #[error("cannot index slice/array with type {0}")]
    BoundType(&'static str),
    #[error("cannot 3-index slice a string")]
    TooManyBounds,
    #[error("index out of range, or within a character")]
    InvalidRange,
    #[error("incompatible types for comparison")]
    IncompatibleTypes,
    #[error("invalid type for comparison")]
    NotComparable,
    #[error("{function} expects one string argument")]
    LookupArguments { function: String },
    #[error("{function} is available only in secrets and configs")]
    Unavailable { function: String },
    #[error("{function} target {target} not found")]
    NoSuchTarget { function: String, target: String },
    #[error("{function} {target} is not valid UTF-8")]
    NotUtf8 { function: String, target: String },
}

/// Returns true if [`call`] implements the function.
pub(super) fn is_builtin(name: &str) -> bool {
    let known = [
        "not", "len", "index", "slice", "print", "printf", "println", "html", "js", "urlquery",
        "eq", "ne", "lt", "le", "gt", "ge", "join",
    ];
    known.contains(&name)
}

/// Calls a function.
pub(super) fn call(name: &str, arguments: &[Value]) -> Result<Value, CallError> {
    let text = |text: String| Ok(Value::Text(text));
    match (name, arguments) {
        ("not", [value]) => Ok(Value::Bool(!value.is_true())),
        ("len", [value]) => length(value),
        ("index", [value, keys @ ..]) => keys.iter().try_fold(value.clone(), index),
        ("slice", [value, bounds @ ..]) => slice(value, bounds),
        ("print" | "html" | "js" | "urlquery", _) => {
            let printed = print(arguments);
            text(match name {
                "html" => html(&printed),
                "js" => js(&printed),
                "urlquery" => utf8_percent_encode(&printed, IN_QUERY)
                    .to_string()
                    .replace(' ', "+"),
                _ => printed,
            })
        }
        ("println", _) => {
            let formatted: Vec<_> = arguments.iter().map(Value::formatted).collect();
            text(format!("{}\n", formatted.join(" ")))
        }
        ("printf", [Value::Text(format), values @ ..]) => {
            text(super::printf::printf(format, values))
        }
        ("printf", [other, ..]) => Err(CallError::NotAString(other.type_name())),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            let mut is_equal = false;
            for other in others {
                is_equal |= equality(first, other)?;
            }
            Ok(Value::Bool(is_equal))
        }
        ("ne", [first, second]) => Ok(Value::Bool(!equality(first, second)?)),
        ("lt" | "le" | "gt" | "ge", [first, second]) => {
            let order = compare(first, second)?;
            Ok(Value::Bool(match name {
                "lt" => order == Some(Ordering::Less),
                "le" => matches!(order, Some(Ordering::Less | Ordering::Equal)),
                "gt" => order == Some(Ordering::Greater),
                _ => matches!(order, Some(Ordering::Greater | Ordering::Equal)),
            }))
        }
        ("join", [separator, parts @ ..]) => {
            let parts = parts.iter().map(text_of).collect::<Result<Vec<_>, _>>()?;
            text(parts.join(text_of(separator)?))
        }
        _ => Err(CallError::ArgumentCount {
            function: name.to_owned(),
            count: arguments.len(),
        }),
    }
}

fn text_of(value: &Value) -> Result<&str, CallError> {
    match value {
        Value::Text(text) => Ok(text),
        other => Err(CallError::NotAString(other.type_name())),
    }
}

fn length(value: &Value) -> Result<Value, CallError> {
    let length = match value {
        Value::Text(text) => text.len(),
        Value::Map(map) => map.len(),
        other => return Err(CallError::NoLength(other.type_name())),
    };
    Ok(Value::Int(i64::try_from(length).unwrap_or(i64::MAX)))
}

/// Returns a map entry (empty if missing) or a byte of a string.
fn index(value: Value, key: &Value) -> Result<Value, CallError> {
    match (value, key) {
        (Value::Map(mut map), Value::Text(key)) => Ok(map
            .remove(key)
            .unwrap_or_else(|| Value::Text(String::new()))),
        (Value::Text(text), Value::Int(at)) => {
            let byte = usize::try_from(*at)
                .ok()
                .and_then(|at| text.as_bytes().get(at));
            byte.map(|byte| Value::Int(i64::from(*byte)))
                .ok_or(CallError::IndexOutOfRange(*at))
        }
        (Value::Map(_) | Value::Text(_), key) => Err(CallError::KeyType(key.type_name())),
        (other, _) => Err(CallError::NotIndexable(other.type_name())),
    }
}

/// `slice "text" 1 3`
fn slice(value: &Value, bounds: &[Value]) -> Result<Value, CallError> {
    let Value::Text(text) = value else {
        return Err(CallError::NotSliceable(value.type_name()));
    };
    let number = |end: &Value| match end {
        Value::Int(at) => usize::try_from(*at).map_err(|_| CallError::IndexOutOfRange(*at)),
        other => Err(CallError::BoundType(other.type_name())),
    };
    let range = match bounds {
        [] => 0..text.len(),
        [from] => number(from)?..text.len(),
        [from, to] => number(from)?..number(to)?,
        _ => return Err(CallError::TooManyBounds),
    };
    text.get(range)
        .map(|part| Value::Text(part.to_owned()))
        .ok_or(CallError::InvalidRange)
}

fn equality(first: &Value, second: &Value) -> Result<bool, CallError> {
    match (first, second) {
        (Value::Nil, Value::Nil) => Ok(true),
        (Value::Nil, _) | (_, Value::Nil) => Ok(false),
        (Value::Bool(first), Value::Bool(second)) => Ok(first == second),
        _ => Ok(compare(first, second)? == Some(Ordering::Equal)),
    }
}

fn compare(first: &Value, second: &Value) -> Result<Option<Ordering>, CallError> {
    match (first, second) {
        (Value::Int(first), Value::Int(second)) => Ok(Some(first.cmp(second))),
        (Value::Float(first), Value::Float(second)) => Ok(first.partial_cmp(second)),
        (Value::Text(first), Value::Text(second)) => Ok(Some(first.cmp(second))),
        (
            Value::Int(_) | Value::Float(_) | Value::Text(_),
            Value::Int(_) | Value::Float(_) | Value::Text(_),
        ) => Err(CallError::IncompatibleTypes),
        _ => Err(CallError::NotComparable),
    }
}

/// Concatenates values, with a space between adjacent non-strings.
fn print(values: &[Value]) -> String {
    let mut out = String::new();
    let mut was_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !was_text && !is_text {
            out.push(' ');
        }
        out.push_str(&value.formatted());
        was_text = is_text;
    }
    out
}

fn html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\0' => out.push('\u{fffd}'),
            '"' => out.push_str("&#34;"),
            '\'' => out.push_str("&#39;"),
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            other => out.push(other),
        }
    }
    out
}

fn js(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\\' | '\'' | '"' => out.extend(['\\', c]),
            '<' | '>' | '&' | '=' => out.push_str(&format!("\\u{:04X}", u32::from(c))),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", u32::from(c))),
            other => out.push(other),
        }
    }
    out
}

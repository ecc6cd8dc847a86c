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

/// Returns true if [`call`] implements the function.
pub(super) fn is_builtin(name: &str) -> bool {
    let known = [
        "not", "len", "index", "slice", "print", "printf", "println", "html", "js", "urlquery",
        "eq", "ne", "lt", "le", "gt", "ge", "join",
    ];
    known.contains(&name)
}

/// Calls a function.
pub(super) fn call(name: &str, arguments: &[Value]) -> Result<Value, String> {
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
        ("printf", [other, ..]) => Err(wrong_type(other)),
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
        _ => Err(format!(
            "wrong number of args for {name}: got {}",
            arguments.len()
        )),
    }
}

fn text_of(value: &Value) -> Result<&str, String> {
    match value {
        Value::Text(text) => Ok(text),
        other => Err(wrong_type(other)),
    }
}

fn wrong_type(value: &Value) -> String {
    format!(
        "wrong type for value; expected string; got {}",
        value.type_name()
    )
}

fn length(value: &Value) -> Result<Value, String> {
    let length = match value {
        Value::Text(text) => text.len(),
        Value::Map(map) => map.len(),
        other => return Err(format!("len of type {}", other.type_name())),
    };
    Ok(Value::Int(i64::try_from(length).unwrap_or(i64::MAX)))
}

/// Returns a map entry (empty if missing) or a byte of a string.
fn index(value: Value, key: &Value) -> Result<Value, String> {
    match (value, key) {
        (Value::Map(mut map), Value::Text(key)) => Ok(map
            .remove(key)
            .unwrap_or_else(|| Value::Text(String::new()))),
        (Value::Text(text), Value::Int(at)) => {
            let byte = usize::try_from(*at)
                .ok()
                .and_then(|at| text.as_bytes().get(at));
            byte.map(|byte| Value::Int(i64::from(*byte)))
                .ok_or_else(|| format!("index out of range: {at}"))
        }
        (Value::Map(_) | Value::Text(_), key) => {
            Err(format!("cannot index with type {}", key.type_name()))
        }
        (other, _) => Err(format!("can't index item of type {}", other.type_name())),
    }
}

/// `slice "text" 1 3`
fn slice(value: &Value, bounds: &[Value]) -> Result<Value, String> {
    let Value::Text(text) = value else {
        return Err(format!("can't slice item of type {}", value.type_name()));
    };
    let number = |end: &Value| match end {
        Value::Int(at) => usize::try_from(*at).map_err(|_| format!("index out of range: {at}")),
        other => Err(format!(
            "cannot index slice/array with type {}",
            other.type_name()
        )),
    };
    let range = match bounds {
        [] => 0..text.len(),
        [from] => number(from)?..text.len(),
        [from, to] => number(from)?..number(to)?,
        _ => return Err("cannot 3-index slice a string".to_owned()),
    };
    text.get(range)
        .map(|part| Value::Text(part.to_owned()))
        .ok_or_else(|| "index out of range, or within a character".to_owned())
}

fn equality(first: &Value, second: &Value) -> Result<bool, String> {
    match (first, second) {
        (Value::Nil, Value::Nil) => Ok(true),
        (Value::Nil, _) | (_, Value::Nil) => Ok(false),
        (Value::Bool(first), Value::Bool(second)) => Ok(first == second),
        _ => Ok(compare(first, second)? == Some(Ordering::Equal)),
    }
}

fn compare(first: &Value, second: &Value) -> Result<Option<Ordering>, String> {
    match (first, second) {
        (Value::Int(first), Value::Int(second)) => Ok(Some(first.cmp(second))),
        (Value::Float(first), Value::Float(second)) => Ok(first.partial_cmp(second)),
        (Value::Text(first), Value::Text(second)) => Ok(Some(first.cmp(second))),
        (
            Value::Int(_) | Value::Float(_) | Value::Text(_),
            Value::Int(_) | Value::Float(_) | Value::Text(_),
        ) => Err("incompatible types for comparison".to_owned()),
        _ => Err("invalid type for comparison".to_owned()),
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

//! Rebuilds a JSON body from the fields that a shape lists.
//!
//! **Invariant**: the result has each field once, under its listed name and with its listed type. So the checks and
//! the engine read the same values, however the client wrote them.

use api_compat::protocol::error::ApiError;
use flotilla_model::Team;
use serde_json::{Map, Value};

use super::admin_only;

/// The allowed form of a value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    Bool,
    Int,
    Text,
    /// A list of strings, or one string.
    Texts,
    /// An object with strings under any names.
    TextMap,
    /// No value of it is harmful.
    Any,
    /// It has no effect on an engine, and is dropped.
    Ignored,
    /// Even an empty value has an effect, so only `null` is allowed.
    Absent,
    /// An object with these fields. Any other must have its zero value, and is dropped.
    Object(&'static [(&'static str, Self)]),
    List(&'static Self),
    /// An object with such values under any names.
    Map(&'static Self),
}

/// Parses a body, and returns its allowed fields. An empty body counts as an empty object.
pub(super) fn read(team: &Team, body: &[u8], shape: Shape) -> Result<Value, ApiError> {
    let value = match body.trim_ascii() {
        b"" | b"null" => Value::Object(Map::new()),
        body => serde_json::from_slice(body)
            .map_err(|error| ApiError::bad_parameter(format!("invalid JSON: {error}")))?,
    };
    rebuild(team, value, shape, "")
}

fn rebuild(team: &Team, value: Value, shape: Shape, path: &str) -> Result<Value, ApiError> {
    Ok(match (shape, value) {
        (Shape::Ignored, _) | (_, Value::Null) => Value::Null,
        (Shape::Absent, _) => return Err(admin_only(team, path)),
        (Shape::Any, value)
        | (Shape::Bool, value @ Value::Bool(_))
        | (Shape::Text, value @ Value::String(_)) => value,
        (Shape::Int, value) if value.is_i64() => value,
        (Shape::Texts, one @ Value::String(_)) => Value::Array(vec![one]),
        (Shape::Texts, value) => rebuild(team, value, Shape::List(&Shape::Text), path)?,
        (Shape::TextMap, value) => rebuild(team, value, Shape::Map(&Shape::Text), path)?,
        (Shape::List(shape), Value::Array(items)) => {
            let items = items.into_iter().filter(|item| !item.is_null());
            let items = items.map(|item| rebuild(team, item, *shape, path));
            items.collect::<Result<_, _>>()?
        }
        (Shape::Map(shape), Value::Object(members)) => {
            let rebuilt = |(name, value)| Ok((name, rebuild(team, value, *shape, path)?));
            let members = members.into_iter().map(rebuilt);
            Value::Object(members.collect::<Result<_, ApiError>>()?)
        }
        (Shape::Object(fields), Value::Object(members)) => object(team, members, fields, path)?,
        _ => {
            let what = if path.is_empty() { "the body" } else { path };
            return Err(ApiError::bad_parameter(format!(
                "invalid JSON: {what} has the wrong type"
            )));
        }
    })
}

fn object(
    team: &Team,
    members: Map<String, Value>,
    fields: &[(&str, Shape)],
    path: &str,
) -> Result<Value, ApiError> {
    let path_of = |name: &str| match path {
        "" => format!("{name:.64}"),
        _ => format!("{path}.{name:.64}"),
    };
    let mut rebuilt = Map::new();
    for (given, value) in members.into_iter().filter(|(_, value)| !value.is_null()) {
        let Some((name, shape)) = fields
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(&given))
        else {
            if !is_zero(&value) {
                return Err(admin_only(team, path_of(&given)));
            }
            continue;
        };
        let path = path_of(name);
        let value = rebuild(team, value, *shape, &path)?;
        if !value.is_null() && rebuilt.insert((*name).to_owned(), value).is_some() {
            return Err(ApiError::bad_parameter(format!(
                "invalid JSON: the field {path} is given twice"
            )));
        }
    }
    Ok(Value::Object(rebuilt))
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_zero),
    }
}

/// Returns a rebuilt string, which is empty if it is absent.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a rebuilt integer, which is 0 if it is absent.
pub(super) fn int(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

/// Returns the items of a rebuilt list.
pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the members of a rebuilt map.
pub(super) fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let members = value.as_object().into_iter().flatten();
    members.map(|(name, value)| (name.as_str(), value))
}

/// Fails unless the string at `field` is one of `allowed`, or empty. `parent` is the path of `object`.
pub(super) fn one_of(
    team: &Team,
    (parent, object): (&str, &Value),
    field: &str,
    allowed: &[&str],
) -> Result<(), ApiError> {
    match text(&object[field]) {
        value if value.is_empty() || allowed.contains(&value) => Ok(()),
        value => Err(admin_only(team, format!("{parent}{field}={value:.64}"))),
    }
}

//! Reads spec fields as Go decodes a struct: names are case-insensitive, and a type mismatch is an error.
//!
//! **Invariant**: unless a method documents otherwise, an absent field, `null` and the zero value are equivalent.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::containers::create::{kind_of, syntax_error};
use crate::json::view::{ObjectMember, View, fold};
use crate::protocol::error::ApiError;

/// An optional object in a spec, with its path for error messages.
#[derive(Debug, Clone)]
pub(super) struct Fields<'a> {
    object: Option<View<'a>>,
    /// The members by their folded names. A spec has many fields, and each lookup in the text would scan all of it.
    members: BTreeMap<String, View<'a>>,
    path: String,
}

impl<'a> Fields<'a> {
    /// Parses a request body. `name` is its Go type name.
    pub(super) fn parse(body: &'a str, name: &str) -> Result<Self, ApiError> {
        let root = View::parse(body.as_bytes())
            .map_err(|error| ApiError::bad_parameter(syntax_error(body.as_bytes(), &error)))?;
        Self::of(Some(root), name.to_owned())
    }

    fn of(object: Option<View<'a>>, path: String) -> Result<Self, ApiError> {
        let object = object.filter(|object| !object.is_null());
        if let Some(other) = object.filter(|object| !object.is_object()) {
            return Err(wrong_type(other, &path, "object"));
        }
        let mut members = BTreeMap::new();
        for ObjectMember { key, value, .. } in object.iter().flat_map(View::members) {
            if members.insert(fold(&key), value).is_some() {
                return Err(ApiError::bad_parameter(format!(
                    "invalid JSON: the field {path}.{key} is given twice"
                )));
            }
        }
        Ok(Self {
            object,
            members,
            path,
        })
    }

    /// Returns true if the object is present, even if empty.
    pub(super) fn is_present(&self) -> bool {
        self.object.is_some()
    }

    /// Returns the object itself.
    pub(super) fn view(&self) -> Option<View<'a>> {
        self.object
    }

    /// Returns a field's value, of any type.
    pub(super) fn value(&self, field: &str) -> Option<View<'a>> {
        let (_, value) = self
            .members
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(field))?;
        (!value.is_null()).then_some(*value)
    }

    /// Reads a nested object.
    pub(super) fn object(&self, field: &str) -> Result<Self, ApiError> {
        Self::of(self.value(field), self.path_of(field))
    }

    /// Reads an array of objects, converting each with `read`.
    pub(super) fn objects<T>(
        &self,
        field: &str,
        read: impl Fn(&Self) -> Result<T, ApiError>,
    ) -> Result<Vec<T>, ApiError> {
        let elements = self.elements(field)?.into_iter();
        elements
            .map(|element| read(&Self::of(Some(element), self.path_of(field))?))
            .collect()
    }

    /// Reads a string.
    pub(super) fn text(&self, field: &str) -> Result<String, ApiError> {
        self.read(field, "string", |value| value.str().map(Cow::into_owned))
    }

    /// Reads an array of strings.
    pub(super) fn strings(&self, field: &str) -> Result<Vec<String>, ApiError> {
        let elements = self.elements(field)?.into_iter();
        elements
            .map(|element| self.text_in(field, element))
            .collect()
    }

    /// Reads a string map. As in Go, the last duplicate key wins.
    pub(super) fn map(&self, field: &str) -> Result<BTreeMap<String, String>, ApiError> {
        let Some(map) = self.value(field) else {
            return Ok(BTreeMap::new());
        };
        if !map.is_object() {
            return Err(wrong_type(map, &self.path_of(field), "map[string]string"));
        }
        let members = map.members();
        members
            .map(|member| Ok((member.key.into_owned(), self.text_in(field, member.value)?)))
            .collect()
    }

    /// Reads a boolean.
    pub(super) fn bool(&self, field: &str) -> Result<bool, ApiError> {
        self.read(field, "bool", |value| value.bool())
    }

    /// Reads a signed integer.
    pub(super) fn int(&self, field: &str) -> Result<i64, ApiError> {
        self.read(field, "int64", |value| value.i64())
    }

    /// Reads an unsigned integer.
    pub(super) fn count(&self, field: &str) -> Result<u64, ApiError> {
        self.read(field, "uint64", |value| value.as_json().parse().ok())
    }

    /// Reads an optional unsigned integer.
    pub(super) fn optional_count(&self, field: &str) -> Result<Option<u64>, ApiError> {
        let given = self.value(field).map(|_| self.count(field));
        given.transpose()
    }

    /// Reads a float.
    pub(super) fn ratio(&self, field: &str) -> Result<f64, ApiError> {
        self.read(field, "float32", |value| value.as_json().parse().ok())
    }

    /// Reads an optional duration in nanoseconds. A negative value fails with `negative_message`.
    pub(super) fn duration(
        &self,
        field: &str,
        negative_message: &str,
    ) -> Result<Option<Duration>, ApiError> {
        if self.value(field).is_none() {
            return Ok(None);
        }
        let nanos = u64::try_from(self.int(field)?);
        nanos
            .map(|nanos| Some(Duration::from_nanos(nanos)))
            .map_err(|_| ApiError::bad_parameter(negative_message))
    }

    /// Returns the object without zero values, so that equivalent objects from different clients compare equal.
    pub(super) fn compact(&self) -> Map<String, Value> {
        let json = self.object.map_or("{}", |object| object.as_json());
        match serde_json::from_str(json).map(compacted) {
            Ok(Some(Value::Object(members))) => members,
            _ => Map::new(),
        }
    }

    fn path_of(&self, field: &str) -> String {
        [&self.path, field].join(".")
    }

    fn elements(&self, field: &str) -> Result<Vec<View<'a>>, ApiError> {
        match self.value(field) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => Ok(list.elements().collect()),
            Some(other) => Err(wrong_type(other, &self.path_of(field), "list")),
        }
    }

    fn text_in(&self, field: &str, value: View<'a>) -> Result<String, ApiError> {
        match value.str() {
            Some(text) => Ok(text.into_owned()),
            None if value.is_null() => Ok(String::new()),
            None => Err(wrong_type(value, &self.path_of(field), "string")),
        }
    }

    fn read<T: Default>(
        &self,
        field: &str,
        kind: &str,
        read: impl Fn(View<'a>) -> Option<T>,
    ) -> Result<T, ApiError> {
        match self.value(field) {
            None => Ok(T::default()),
            Some(value) => read(value).ok_or_else(|| wrong_type(value, &self.path_of(field), kind)),
        }
    }
}

/// Drops zero values, except in string maps, where an empty value is significant.
fn compacted(value: Value) -> Option<Value> {
    let is_map = |name: &str| ["labels", "options"].contains(&&*name.to_ascii_lowercase());
    match value {
        Value::Object(members) => {
            let retained = members.into_iter().filter_map(|(name, value)| match value {
                Value::Object(map) if is_map(&name) => {
                    (!map.is_empty()).then_some((name, Value::Object(map)))
                }
                value => Some((name, compacted(value)?)),
            });
            let retained: Map<_, _> = retained.collect();
            (!retained.is_empty()).then_some(Value::Object(retained))
        }
        Value::Null | Value::Bool(false) => None,
        Value::String(text) => (!text.is_empty()).then_some(Value::String(text)),
        Value::Array(items) => (!items.is_empty()).then_some(Value::Array(items)),
        Value::Number(number) => (number.as_i64() != Some(0)).then_some(Value::Number(number)),
        Value::Bool(true) => Some(value),
    }
}

pub(super) fn wrong_type(value: View<'_>, path: &str, kind: &str) -> ApiError {
    let is_integer = kind.contains("int");
    let found = match kind_of(value) {
        "number" if is_integer => format!("number {}", value.as_json()),
        other => other.to_owned(),
    };
    ApiError::bad_parameter(format!(
        "invalid JSON: json: cannot unmarshal {found} into Go struct field {path} of type {kind}"
    ))
}

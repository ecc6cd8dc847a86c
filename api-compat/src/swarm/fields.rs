//! The fields of a spec, read as Go reads those of a struct: names in any case, and an error for a value of another type.
//!
//! **Invariant**: an absent field, a `null` and the type's empty value are the same, where a reader does not say otherwise.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::create::{kind_of, syntax_error};
use crate::error::ApiError;
use crate::json_view::{Member, View, fold};

/// An object of a spec, or its absence. Knows its place in the body for messages.
#[derive(Debug, Clone)]
pub(super) struct Fields<'a> {
    object: Option<View<'a>>,
    /// The members by their folded names. A spec has many fields, and each lookup in the text would scan all of it.
    members: BTreeMap<String, View<'a>>,
    place: String,
}

impl<'a> Fields<'a> {
    /// Reads a whole body. `name` is what Go calls its type.
    pub(super) fn parse(body: &'a str, name: &str) -> Result<Self, ApiError> {
        let root = View::parse(body.as_bytes())
            .map_err(|error| ApiError::bad_parameter(syntax_error(body.as_bytes(), &error)))?;
        Self::of(Some(root), name.to_owned())
    }

    fn of(object: Option<View<'a>>, place: String) -> Result<Self, ApiError> {
        let object = object.filter(|object| !object.is_null());
        if let Some(other) = object.filter(|object| !object.is_object()) {
            return Err(wrong_type(other, &place, "object"));
        }
        let mut members = BTreeMap::new();
        for Member { key, value, .. } in object.iter().flat_map(View::members) {
            if members.insert(fold(&key), value).is_some() {
                return Err(ApiError::bad_parameter(format!(
                    "invalid JSON: the field {place}.{key} is given twice"
                )));
            }
        }
        Ok(Self {
            object,
            members,
            place,
        })
    }

    /// Returns true if the object is there, empty or not.
    pub(super) fn is_given(&self) -> bool {
        self.object.is_some()
    }

    /// The object itself.
    pub(super) fn view(&self) -> Option<View<'a>> {
        self.object
    }

    /// The value of a field, whatever it is.
    pub(super) fn value(&self, field: &str) -> Option<View<'a>> {
        let (_, value) = self
            .members
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(field))?;
        (!value.is_null()).then_some(*value)
    }

    /// An object within this one.
    pub(super) fn object(&self, field: &str) -> Result<Self, ApiError> {
        Self::of(self.value(field), self.place_of(field))
    }

    /// The objects of a list, each read by `read`.
    pub(super) fn objects<T>(
        &self,
        field: &str,
        read: impl Fn(&Self) -> Result<T, ApiError>,
    ) -> Result<Vec<T>, ApiError> {
        let elements = self.elements(field)?.into_iter();
        elements
            .map(|element| read(&Self::of(Some(element), self.place_of(field))?))
            .collect()
    }

    /// A string.
    pub(super) fn text(&self, field: &str) -> Result<String, ApiError> {
        self.read(field, "string", |value| value.str().map(Cow::into_owned))
    }

    /// A list of strings.
    pub(super) fn texts(&self, field: &str) -> Result<Vec<String>, ApiError> {
        let elements = self.elements(field)?.into_iter();
        elements
            .map(|element| self.text_in(field, element))
            .collect()
    }

    /// A map of strings. As in Go, the last of two equal names counts.
    pub(super) fn map(&self, field: &str) -> Result<BTreeMap<String, String>, ApiError> {
        let Some(map) = self.value(field) else {
            return Ok(BTreeMap::new());
        };
        if !map.is_object() {
            return Err(wrong_type(map, &self.place_of(field), "map[string]string"));
        }
        let members = map.members();
        members
            .map(|member| Ok((member.key.into_owned(), self.text_in(field, member.value)?)))
            .collect()
    }

    /// A truth value.
    pub(super) fn switch(&self, field: &str) -> Result<bool, ApiError> {
        self.read(field, "bool", |value| value.bool())
    }

    /// A signed integer.
    pub(super) fn int(&self, field: &str) -> Result<i64, ApiError> {
        self.read(field, "int64", |value| value.i64())
    }

    /// An integer that is not negative.
    pub(super) fn count(&self, field: &str) -> Result<u64, ApiError> {
        self.read(field, "uint64", |value| value.as_json().parse().ok())
    }

    /// A count, `None` if the field is absent.
    pub(super) fn count_if_given(&self, field: &str) -> Result<Option<u64>, ApiError> {
        let given = self.value(field).map(|_| self.count(field));
        given.transpose()
    }

    /// A fraction.
    pub(super) fn ratio(&self, field: &str) -> Result<f64, ApiError> {
        self.read(field, "float32", |value| value.as_json().parse().ok())
    }

    /// A duration in nanoseconds, `None` if absent. `refusal` is the message for a negative one.
    pub(super) fn duration(
        &self,
        field: &str,
        refusal: &str,
    ) -> Result<Option<Duration>, ApiError> {
        if self.value(field).is_none() {
            return Ok(None);
        }
        let nanos = u64::try_from(self.int(field)?);
        nanos
            .map(|nanos| Some(Duration::from_nanos(nanos)))
            .map_err(|_| ApiError::bad_parameter(refusal))
    }

    /// The object as it is, without what is absent as good as empty. So equal objects of different clients are equal here.
    pub(super) fn compact(&self) -> Map<String, Value> {
        let json = self.object.map_or("{}", |object| object.as_json());
        match serde_json::from_str(json).map(compacted) {
            Ok(Some(Value::Object(members))) => members,
            _ => Map::new(),
        }
    }

    fn place_of(&self, field: &str) -> String {
        [&self.place, field].join(".")
    }

    fn elements(&self, field: &str) -> Result<Vec<View<'a>>, ApiError> {
        match self.value(field) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => Ok(list.elements().collect()),
            Some(other) => Err(wrong_type(other, &self.place_of(field), "list")),
        }
    }

    fn text_in(&self, field: &str, value: View<'a>) -> Result<String, ApiError> {
        match value.str() {
            Some(text) => Ok(text.into_owned()),
            None if value.is_null() => Ok(String::new()),
            None => Err(wrong_type(value, &self.place_of(field), "string")),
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
            Some(value) => {
                read(value).ok_or_else(|| wrong_type(value, &self.place_of(field), kind))
            }
        }
    }
}

/// Drops members that are empty. Maps of strings keep theirs: an empty label is a label.
fn compacted(value: Value) -> Option<Value> {
    let is_map = |name: &str| ["labels", "options"].contains(&&*name.to_ascii_lowercase());
    match value {
        Value::Object(members) => {
            let kept = members.into_iter().filter_map(|(name, value)| match value {
                Value::Object(map) if is_map(&name) => {
                    (!map.is_empty()).then_some((name, Value::Object(map)))
                }
                value => Some((name, compacted(value)?)),
            });
            let kept: Map<_, _> = kept.collect();
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        Value::Null | Value::Bool(false) => None,
        Value::String(text) => (!text.is_empty()).then_some(Value::String(text)),
        Value::Array(items) => (!items.is_empty()).then_some(Value::Array(items)),
        Value::Number(number) => (number.as_i64() != Some(0)).then_some(Value::Number(number)),
        Value::Bool(true) => Some(value),
    }
}

pub(super) fn wrong_type(value: View<'_>, place: &str, kind: &str) -> ApiError {
    let is_whole = kind.contains("int");
    let found = match kind_of(value) {
        "number" if is_whole => format!("number {}", value.as_json()),
        other => other.to_owned(),
    };
    ApiError::bad_parameter(format!(
        "invalid JSON: json: cannot unmarshal {found} into Go struct field {place} of type {kind}"
    ))
}

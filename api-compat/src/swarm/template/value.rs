//! The values of a template, with Go's rules for formatting and truthiness.

use std::collections::BTreeMap;

/// A value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    /// Go's `nil`.
    Nil,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// A map, such as the labels of a service.
    Map(BTreeMap<String, Self>),
    /// A struct, such as the node, with its Go type name for error messages.
    Object(&'static str, Vec<(&'static str, Self)>),
}

impl Value {
    /// Returns true if `if` takes the first branch.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(number) => *number != 0,
            Self::Float(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::Map(map) => !map.is_empty(),
            Self::Object(..) => true,
        }
    }

    /// Returns the Go type name.
    pub(super) const fn type_name(&self) -> &'static str {
        match self {
            Self::Nil => "<nil>",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::Map(_) => "map[string]string",
            Self::Object(name, _) => name,
        }
    }

    /// Returns the value as `%v` prints it.
    pub(super) fn formatted(&self) -> String {
        let join = |parts: Vec<String>| parts.join(" ");
        match self {
            Self::Nil => "<nil>".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Int(number) => number.to_string(),
            Self::Float(number) => number.to_string(),
            Self::Text(text) => text.clone(),
            Self::Map(map) => {
                let entries = map
                    .iter()
                    .map(|(key, value)| format!("{key}:{}", value.formatted()));
                format!("map[{}]", join(entries.collect()))
            }
            Self::Object(_, fields) => {
                let fields = fields.iter().map(|(_, value)| value.formatted());
                format!("{{{}}}", join(fields.collect()))
            }
        }
    }
}

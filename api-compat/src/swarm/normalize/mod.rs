//! Service specs as an engine returns them: canonical field names, defaults, and no empty or unknown fields.
//!
//! Specs are stored as the client sent them and normalized when they are read, so specs of earlier releases need no
//! migration. The fields are listed in `schema`.
//!
//! **Invariant**: the result has only values of the right type, and an update that sends it back replaces no task.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use super::fields::wrong_type;
use super::schema::{self, Field, Kind, Presence};
use super::stored_spec;
use crate::json::edit::quote;
use crate::json::view::{View, fold};
use crate::protocol::error::ApiError;

/// Normalizes a stored service spec. Values of the wrong type are omitted.
pub fn service_spec(text: &str) -> String {
    Writer::default().service(View::parse(text.as_bytes()).ok())
}

/// Normalizes a stored service spec for `insertDefaults`.
pub fn service_spec_with_defaults(text: &str) -> String {
    // The first pass removes the empty values that count as absent; the second orders the inserted fields.
    let plain = service_spec(text);
    stored_spec::with_defaults(&plain).map_or(plain, |full| service_spec(&full))
}

/// Returns the `Spec` of the tasks that are created from a stored service spec.
pub fn task_spec(service_spec: &str) -> String {
    let spec = View::parse(service_spec.as_bytes()).ok();
    braces(&Writer::default().task(spec))
}

/// Rejects a service spec with a value of the wrong type in any known field.
pub fn check(text: &str) -> Result<(), ApiError> {
    let mut writer = Writer::default();
    writer.path.push("ServiceSpec");
    writer.service(View::parse(text.as_bytes()).ok());
    writer.error.map_or(Ok(()), Err)
}

/// Normalizes a mount. Returns `None` if it has a value of the wrong type.
pub(super) fn mount(mount: Option<View<'_>>) -> Option<String> {
    let mut writer = Writer::default();
    let members = writer.members(mount, schema::MOUNT);
    writer.error.is_none().then(|| braces(&members))
}

/// Writes values as JSON, and records the first one that is invalid.
#[derive(Debug, Default)]
struct Writer {
    /// The path of the current value, for error messages.
    path: Vec<&'static str>,
    error: Option<ApiError>,
}

impl Writer {
    fn service(&mut self, spec: Option<View<'_>>) -> String {
        let mut members = self.members(spec, schema::SERVICE_START);
        let mut task = self.task(spec);
        task.extend(self.members(None, schema::RUNTIME));
        members.push(format!(r#""TaskTemplate":{}"#, braces(&task)));
        members.extend(self.members(spec, schema::SERVICE_END));
        braces(&members)
    }

    fn task(&mut self, spec: Option<View<'_>>) -> Vec<String> {
        let template = spec.and_then(|spec| spec.get_folded("TaskTemplate"));
        self.path.push("TaskTemplate");
        let mut members = self.members(template, schema::TASK_START);
        let mut networks = self.members(template, schema::NETWORKS);
        if networks.is_empty() {
            // Current Go clients do not know the deprecated `Networks` of the service, and their update would drop it.
            networks = self.members(spec, schema::NETWORKS);
        }
        members.extend(networks);
        members.extend(self.members(template, schema::TASK_END));
        self.path.pop();
        members
    }

    /// Returns the members of an object, each as `"Name":value`.
    fn members(&mut self, object: Option<View<'_>>, fields: &[Field]) -> Vec<String> {
        let sent = object.iter().flat_map(View::members);
        let sent: Vec<_> = sent.map(|one| (fold(&one.key), one.value)).collect();
        let mut members = Vec::new();
        for field in fields {
            let value = sent
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(field.name))
                .map(|(_, value)| *value)
                .filter(|value| !value.is_null());
            self.path.push(field.name);
            let json = value.and_then(|value| self.value(value, field.kind));
            self.path.pop();
            let json = json.as_deref();
            let json = match field.presence {
                Presence::UnlessEmpty => json.filter(|json| !is_empty(json)),
                Presence::IfSent => json,
                Presence::Always(default) => json.filter(|json| !is_empty(json)).or(Some(default)),
                Presence::DefaultsTo(default) => json.or(Some(default)),
            };
            members.extend(json.map(|json| format!(r#""{}":{json}"#, field.name)));
        }
        members
    }

    fn value(&mut self, value: View<'_>, kind: Kind) -> Option<String> {
        let (json, expected) = match kind {
            Kind::Text => (text(value).map(|text| quote(&text)), "string"),
            Kind::Keyword => (
                text(value).map(|text| quote(&text.to_ascii_lowercase())),
                "string",
            ),
            Kind::Bool => (value.bool().map(|on| on.to_string()), "bool"),
            Kind::Int => (number::<i64>(value), "int64"),
            Kind::Uint => (number::<u64>(value), "uint64"),
            Kind::Uint32 => (number::<u32>(value), "uint32"),
            Kind::Float => (float(value), "float32"),
            Kind::Map => (map(value), "map[string]string"),
            Kind::Strings => (list(value, |item| self.value(item, Kind::Text)), "[]string"),
            Kind::Addresses => (list(value, |item| self.address(item)), "[]string"),
            Kind::StringRows => (
                list(value, |row| self.value(row, Kind::Strings)),
                "[][]string",
            ),
            Kind::List(fields) => (
                list(value, |item| self.value(item, Kind::Object(fields))),
                "list",
            ),
            Kind::Object(fields) => {
                let is_object = value.is_object() || value.is_null();
                let json = is_object.then(|| braces(&self.members(Some(value), fields)));
                (json, "object")
            }
        };
        if json.is_none() && self.error.is_none() {
            self.error = Some(wrong_type(value, &self.path.join("."), expected));
        }
        json
    }

    /// Current Go clients parse name servers as addresses, so one invalid entry would break their list of all services.
    fn address(&mut self, value: View<'_>) -> Option<String> {
        let json = self.value(value, Kind::Text)?;
        let text = text(value)?;
        let without_zone = match text.split_once('%') {
            Some((address, zone)) if address.contains(':') && !zone.is_empty() => address,
            _ => &text,
        };
        if text.is_empty() || without_zone.parse::<IpAddr>().is_ok() {
            return Some(json);
        }
        self.error.get_or_insert_with(|| {
            ApiError::bad_parameter(format!("invalid DNS server {json}: not an IP address"))
        });
        None
    }
}

fn is_empty(json: &str) -> bool {
    matches!(json, r#""""# | "0" | "false" | "[]" | "{}")
}

fn braces(members: &[String]) -> String {
    format!("{{{}}}", members.join(","))
}

/// Returns a string. As in Go, `null` within a list or a map is the empty string.
fn text(value: View<'_>) -> Option<String> {
    match value.is_null() {
        true => Some(String::new()),
        false => value.str().map(Into::into),
    }
}

fn number<T: FromStr + ToString>(value: View<'_>) -> Option<String> {
    let number: T = value.as_json().parse().ok()?;
    Some(number.to_string())
}

fn float(value: View<'_>) -> Option<String> {
    let number: f32 = value.as_json().parse().ok()?;
    number.is_finite().then(|| number.to_string())
}

/// Returns a map, sorted by key. As in Go, the last duplicate key wins.
fn map(value: View<'_>) -> Option<String> {
    let pairs = value
        .members()
        .map(|member| Some((member.key, text(member.value)?)));
    let pairs: BTreeMap<_, _> = pairs.collect::<Option<_>>()?;
    let json = serde_json::to_string(&pairs).ok();
    json.filter(|_| value.is_object())
}

fn list<'a>(value: View<'a>, item: impl FnMut(View<'a>) -> Option<String>) -> Option<String> {
    let items: Vec<_> = value.elements().filter_map(item).collect();
    value.is_array().then(|| format!("[{}]", items.join(",")))
}

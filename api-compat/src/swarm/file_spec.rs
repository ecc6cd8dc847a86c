//! The specs of secrets and configs.
//!
//! Source: swarmkit `manager/controlapi/secret.go`, `config.go` and `api/validation`.
//!
//! **Invariant**: the data of a parsed spec is within swarm mode's size limits.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::container_spec::unknown;
use super::fields::Fields;
use super::names;
use crate::protocol::error::ApiError;

/// Distinguishes secrets from configs, which are otherwise handled alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "lowercase")]
pub enum Kind {
    /// A secret.
    Secret,
    /// A config.
    Config,
}

impl Kind {
    /// Returns the error for a name conflict.
    pub fn taken(self, name: &str) -> ApiError {
        ApiError::conflict(format!("{self} {name} already exists"))
    }

    /// Returns the error for removing an object that these services use.
    pub fn in_use(self, name: &str, services: &[String]) -> ApiError {
        let word = if services.len() == 1 {
            "service"
        } else {
            "services"
        };
        let services = services.join(", ");
        ApiError::bad_parameter(format!(
            "{self} '{name}' is in use by the following {word}: {services}"
        ))
    }

    /// Returns the error for references to objects that do not exist or have a different ID.
    pub fn missing(self, names: &[&str]) -> ApiError {
        let plural = if names.len() == 1 { "" } else { "s" };
        ApiError::bad_parameter(format!("{self}{plural} not found: {}", names.join(", ")))
    }
}

/// The spec of a secret or a config.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("FileSpec {{ name: {name:?}, .. }}")]
pub struct FileSpec {
    /// The name.
    pub name: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// The data.
    pub data: Vec<u8>,
    /// True if the data is a template, which is expanded for each task.
    pub is_template: bool,
}

impl FileSpec {
    /// Parses the spec of a create request.
    pub fn parse(kind: Kind, json: &str) -> Result<Self, ApiError> {
        let spec = Self::read(kind, json)?;
        names::check_file(&spec.name)?;
        let limit = if kind == Kind::Secret {
            500 * 1024
        } else {
            1000 * 1024
        };
        match spec.data.is_empty() || spec.data.len() >= limit {
            true => Err(ApiError::bad_parameter(format!(
                "{kind} data must be larger than 0 and less than {limit} bytes"
            ))),
            false => Ok(spec),
        }
    }

    /// Renders the spec for clients. Empty data is omitted; a secret's data is never returned.
    pub fn shown(&self) -> String {
        let mut spec = json!({"Name": self.name, "Labels": self.labels});
        if !self.data.is_empty() {
            spec["Data"] = json!(STANDARD.encode(&self.data));
        }
        if self.is_template {
            spec["Templating"] = json!({"Name": "golang"});
        }
        spec.to_string()
    }

    /// Parses an update and returns its labels. Nothing else may change; the data may be omitted.
    pub fn labels_of_update(
        &self,
        kind: Kind,
        json: &str,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let new = Self::read(kind, json)?;
        let is_same = new.name == self.name && (new.data.is_empty() || new.data == self.data);
        match is_same {
            true => Ok(new.labels),
            false => Err(ApiError::bad_parameter(
                "only updates to Labels are allowed",
            )),
        }
    }

    fn read(kind: Kind, json: &str) -> Result<Self, ApiError> {
        let name = if kind == Kind::Secret {
            "SecretSpec"
        } else {
            "ConfigSpec"
        };
        let spec = Fields::parse(json, name)?;
        if kind == Kind::Secret && spec.object("Driver")?.is_present() {
            return Err(ApiError::not_implemented(
                "secret drivers are not supported: create the secret with its data",
            ));
        }
        let is_template = match &*spec.object("Templating")?.text("Name")? {
            "" => false,
            "golang" => true,
            other => return Err(unknown("template driver", other, "golang")),
        };
        // Go's decoder skips line breaks, which `base64` inserts every 76 characters.
        let data = STANDARD.decode(spec.text("Data")?.replace(['\r', '\n'], ""));
        Ok(Self {
            name: spec.text("Name")?,
            labels: spec.map("Labels")?,
            // The decoder's error would leak part of the data.
            data: data.map_err(|_| ApiError::bad_parameter("invalid JSON: illegal base64 data"))?,
            is_template,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(kind: Kind, json: &str) -> String {
        match FileSpec::parse(kind, json) {
            Ok(spec) => format!("{} {} {}", spec.name, spec.data.len(), spec.is_template),
            Err(error) => error.message,
        }
    }

    fn with_size(size: usize) -> String {
        format!(
            r#"{{"Name":"a","Data":"{}"}}"#,
            STANDARD.encode(vec![0; size])
        )
    }

    #[test]
    fn secret_requires_name_and_data() {
        let check = |json: &str, expected: &str| assert_eq!(describe(Kind::Secret, json), expected);
        check(
            r#"{"Name":"a.b","Labels":{"x":"y"},"Data":"c2Vj"}"#,
            "a.b 3 false",
        );
        check(
            r#"{"Name":"a","Data":"c2Vj","Templating":{"Name":"golang"}}"#,
            "a 3 true",
        );
        check(
            r#"{"Name":"a","Data":"c2Vj","Templating":{"Name":"x"}}"#,
            "invalid template driver \"x\": expected golang",
        );
        check(
            r#"{"Name":"a"}"#,
            "secret data must be larger than 0 and less than 512000 bytes",
        );
        check(r#"{"Data":"c2Vj"}"#, "name must be provided");
        check(
            r#"{"Name":"a","Driver":{"Name":"x"}}"#,
            "secret drivers are not supported: create the secret with its data",
        );
        check(
            r#"{"Name":"a","Data":"%"}"#,
            "invalid JSON: illegal base64 data",
        );
    }

    #[test]
    fn sizes_are_limited() {
        let check = |kind: Kind, size: usize, is_valid: bool| {
            assert_eq!(
                FileSpec::parse(kind, &with_size(size)).is_ok(),
                is_valid,
                "{kind} {size}"
            );
        };
        check(Kind::Secret, 511_999, true);
        check(Kind::Secret, 512_000, false);
        check(Kind::Config, 512_000, true);
        check(Kind::Config, 1_024_000, false);
    }

    #[test]
    fn errors_match_swarm_mode() {
        let check = |error: ApiError, expected: &str| {
            assert_eq!(format!("{} {error}", error.status.as_u16()), expected);
        };
        check(Kind::Secret.taken("key"), "409 secret key already exists");
        check(
            Kind::Secret.in_use("key", &["a".to_owned(), "b".to_owned()]),
            "400 secret 'key' is in use by the following services: a, b",
        );
        check(Kind::Config.missing(&["a"]), "400 config not found: a");
        check(
            Kind::Config.missing(&["a", "b"]),
            "400 configs not found: a, b",
        );
    }

    #[test]
    fn spec_round_trips() {
        let check = |json: &str| {
            let spec = FileSpec::parse(Kind::Config, json).expect("valid");
            let [shown, sent] = [spec.shown(), json.to_owned()]
                .map(|text| serde_json::from_str::<serde_json::Value>(&text).expect("JSON"));
            assert_eq!(shown, sent);
        };
        check(r#"{"Name":"a","Labels":{"x":"y"},"Data":"c2Vj"}"#);
        check(r#"{"Name":"a","Labels":{},"Data":"c2Vj","Templating":{"Name":"golang"}}"#);
        let secret = FileSpec {
            name: "a".to_owned(),
            labels: BTreeMap::new(),
            data: Vec::new(),
            is_template: false,
        };
        assert!(!secret.shown().contains("Data"));
    }

    #[test]
    fn only_labels_can_be_updated() {
        let spec = FileSpec::parse(Kind::Config, r#"{"Name":"a","Data":"c2Vj"}"#).expect("valid");
        let is_valid = |json: &str| spec.labels_of_update(Kind::Config, json).is_ok();
        assert!(is_valid(r#"{"Name":"a","Labels":{"x":"y"}}"#));
        assert!(is_valid(r#"{"Name":"a","Data":"c2Vj"}"#));
        assert!(!is_valid(r#"{"Name":"b"}"#));
        assert!(!is_valid(r#"{"Name":"a","Data":"AAAA"}"#));
    }
}

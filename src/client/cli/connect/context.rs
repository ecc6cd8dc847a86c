//! The Docker context for the local socket. Its metadata remembers the managers for the next run.
//!
//! **Invariant**: only a context that this command created, and that still has its socket, is accepted for updating.

use std::path::{Path, PathBuf};

use flotilla_model::Endpoint;
use serde_json::{Value, json};

use super::Error;
use super::roster::Endpoints;
use crate::docker_contexts::{DEFAULT, context_file, read_json, write_context};

/// The record of a run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Saved {
    pub(super) socket: Endpoint,
    pub(super) managers: Endpoints,
}

impl Saved {
    fn from_json(record: &Value) -> Option<Self> {
        let endpoint = |text: &Value| text.as_str()?.parse::<Endpoint>().ok();
        let list = |key: &str| {
            record[key]
                .as_array()?
                .iter()
                .map(endpoint)
                .collect::<Option<_>>()
        };
        Some(Self {
            socket: endpoint(&record["Socket"])?,
            managers: Endpoints {
                named: list("Named")?,
                discovered: list("Discovered")?,
            },
        })
    }

    fn to_json(&self) -> Value {
        let list = |all: &[Endpoint]| all.iter().map(Endpoint::to_string).collect::<Value>();
        json!({
            "Socket": self.socket.to_string(),
            "Named": list(&self.managers.named),
            "Discovered": list(&self.managers.discovered),
        })
    }
}

/// A context in Docker's configuration directory. It need not exist.
pub(super) struct Context<'a> {
    name: &'a str,
    file: PathBuf,
}

impl<'a> Context<'a> {
    pub(super) fn new(config: &Path, name: &'a str) -> Self {
        let file = context_file(config, name);
        Self { name, file }
    }

    /// Returns the record of the last run, if any. Fails if the context is someone else's.
    pub(super) fn load(&self) -> Result<Option<Saved>, Error> {
        let Some(context) = read_json::<Value>(&self.file)? else {
            return Ok(None);
        };
        let host = context["Endpoints"]["docker"]["Host"].as_str();
        match Saved::from_json(&context["Metadata"]["Flotilla"]) {
            Some(saved) if host == Some(&saved.socket.to_string()) => Ok(Some(saved)),
            _ => Err(Error::ForeignContext(self.name.to_owned())),
        }
    }

    /// Creates or replaces the context atomically.
    pub(super) fn save(&self, saved: &Saved) -> Result<(), Error> {
        let context = json!({
            "Name": self.name,
            "Metadata": {"Description": "Needs a running `flotilla connect`", "Flotilla": saved.to_json()},
            "Endpoints": {"docker": {"Host": saved.socket.to_string(), "SkipTLSVerify": false}},
        });
        let path = self.file.clone();
        write_context(&path, &context).map_err(|source| Error::Write { path, source })
    }
}

/// Accepts the names that `docker context create` accepts.
pub(crate) fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_valid = name.len() > 1
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "_.+-".contains(it));
    match name {
        DEFAULT => Err("Docker reserves this name"),
        _ if is_valid => Ok(name.to_owned()),
        _ => Err("expected a letter or digit, followed by one or more letters, digits or _.+-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_own_context_is_loaded() {
        let config = tempfile::tempdir().unwrap();
        let context = Context::new(config.path(), "pool");
        assert_eq!(context.load().unwrap(), None);
        let saved = Saved {
            socket: "unix:///own.sock".parse().unwrap(),
            managers: Endpoints {
                named: vec!["tcp://m1:2376?tls=/alice".parse().unwrap()],
                discovered: Vec::new(),
            },
        };
        context.save(&saved).unwrap();
        assert_eq!(context.load().unwrap(), Some(saved));
        let own = std::fs::read_to_string(&context.file).unwrap();
        for (from, to) in [
            ("Flotilla", "Other"),
            (r#""Host":"unix:///own"#, r#""Host":"unix:///other"#),
        ] {
            std::fs::write(&context.file, own.replace(from, to)).unwrap();
            assert!(
                matches!(context.load(), Err(Error::ForeignContext(_))),
                "{to}"
            );
        }
    }

    #[test]
    fn names_follow_dockers_rules() {
        assert!(parse_name("eu-1.prod").is_ok());
        for name in ["", "a", "default", "-a", "a/b", "a b"] {
            assert!(parse_name(name).is_err(), "{name}");
        }
    }
}

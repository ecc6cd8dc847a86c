//! Classifies the requests to an engine, for the trace and for choosing faults.

use std::fmt;

use fake_engine::{Engine, EngineRequest, unversioned};
use http::Method;
use serde_json::Value;

/// The image from which switches are created.
const SWITCH_IMAGE: &str = "flotilla-switch";

/// The classification of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestKind {
    Read { verb: &'static str, text: String },
    Change { verb: String, object: String },
}

impl RequestKind {
    pub(super) fn of(request: &EngineRequest, engine: &Engine) -> Self {
        let path = unversioned(&request.path);
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let in_query = |name: &str| {
            let mut pairs = request
                .query
                .split('&')
                .filter_map(|pair| pair.split_once('='));
            let value = pairs.find_map(|(key, value)| (key == name).then_some(value));
            value.unwrap_or_default().to_owned()
        };
        let in_body = |name: &str| {
            let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
            short(body[name].as_str().unwrap_or_default())
        };
        let network = |id: &str| engine.network_name(id).unwrap_or_else(|| short(id));
        let image = || format!("{}:{}", in_query("repo"), in_query("tag"));
        let (verb, object) = match (&request.method, parts.as_slice()) {
            (&Method::GET, ["containers", _, "json"]) => {
                return Self::read("inspect", request, path);
            }
            (&Method::GET, ["containers", "json"]) => return Self::read("list", request, path),
            (&Method::GET, ["containers", _, "archive"]) => {
                return Self::read("archive", request, path);
            }
            (&Method::PUT, ["containers", id, "archive"]) => ("extract", short(id)),
            (&Method::GET, ["images", .., "get"]) => return Self::read("save", request, path),
            (&Method::POST, ["containers", "create"]) => ("create", in_query("name")),
            (&Method::POST, ["containers", id, verb]) if *verb != "wait" => (*verb, short(id)),
            (&Method::DELETE, ["containers", id]) => ("remove", short(id)),
            (&Method::POST, ["networks", "create"]) => ("create-network", in_body("Name")),
            (&Method::POST, ["networks", id, verb]) => {
                (*verb, format!("{} {}", network(id), in_body("Container")))
            }
            (&Method::DELETE, ["networks", id]) => ("remove-network", network(id)),
            (&Method::POST, ["volumes", "create"]) => ("create-volume", in_body("Name")),
            (&Method::DELETE, ["volumes", name]) => ("remove-volume", short(name)),
            (&Method::POST, ["images", "load"]) => ("load", "an image".to_owned()),
            // The tag is omitted because it depends on the switch binary.
            (&Method::POST, ["images", "create"]) if in_query("repo") == SWITCH_IMAGE => {
                ("import", in_query("repo"))
            }
            (&Method::POST, ["images", "create"]) => ("import", image()),
            (&Method::POST, ["images", id, "tag"]) => ("tag", format!("{} {}", short(id), image())),
            (&Method::DELETE, ["images", name]) => ("remove-image", short(name)),
            _ => return Self::read("read", request, path),
        };
        Self::Change {
            verb: verb.to_owned(),
            object,
        }
    }

    /// Returns true if it removes an object by its name rather than by its ID.
    pub(super) fn is_by_name(&self) -> bool {
        let by_name = ["remove-volume", "remove-image"];
        matches!(self, Self::Change { verb, .. } if by_name.contains(&verb.as_str()))
    }

    fn read(verb: &'static str, request: &EngineRequest, path: &str) -> Self {
        let text = format!("{} {path}", request.method);
        Self::Read { verb, text }
    }
}

/// Truncates a full ID to 12 digits. Names are unchanged.
pub(super) fn short(name: &str) -> String {
    let digits = name.strip_prefix("sha256:").unwrap_or(name);
    let is_id = digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let shown = if is_id { &digits[..12] } else { name };
    shown.to_owned()
}

impl fmt::Display for RequestKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { text, .. } => f.write_str(text),
            Self::Change { verb, object } => write!(f, "{verb} {object}"),
        }
    }
}

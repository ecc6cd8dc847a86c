//! List filters for services, tasks, nodes, secrets and configs.
//!
//! Source: moby 28.5.2 `daemon/cluster/filters.go`; swarmkit `manager/controlapi`. Names and IDs match by prefix.
//!
//! **Invariant**: all keys must match. Within a key any value may match, except for labels, which must all match.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::task_state::TaskState;
use crate::protocol::error::ApiError;
use crate::protocol::filters::{self, Filters};

type Labels = BTreeMap<String, String>;

/// Filters of `GET /services`.
#[derive(Debug, Clone)]
pub struct Services(Filters);

/// The filterable fields of a service.
#[derive(Debug, Clone, Copy)]
pub struct Service<'a> {
    /// The ID.
    pub id: &'a str,
    /// The name.
    pub name: &'a str,
    /// The labels.
    pub labels: &'a Labels,
    /// The mode, see [`super::service_spec::Mode::name`].
    pub mode: &'a str,
}

impl Services {
    /// Rejects unknown keys.
    pub fn parse(filters: &Filters) -> Result<Self, ApiError> {
        filters.validate(filters::SERVICES)?;
        Ok(Self(filters.clone()))
    }

    /// Returns true if the service matches.
    pub fn matches(&self, service: &Service<'_>) -> bool {
        is_named(&self.0, service.id, service.name)
            && has_labels(&self.0, "label", service.labels)
            && is_one_of(&self.0, "mode", service.mode)
            && is_one_of(&self.0, "runtime", "container")
    }
}

/// Filters of `GET /tasks`. The caller must first resolve service and node names to IDs.
#[derive(Debug, Clone)]
pub struct Tasks {
    filters: Filters,
    desired: Vec<TaskState>,
}

/// The filterable fields of a task.
#[derive(Debug, Clone, Copy)]
pub struct Task<'a> {
    /// The ID.
    pub id: &'a str,
    /// The name: `web.1.TASK`.
    pub name: &'a str,
    /// The labels of its container.
    pub labels: &'a Labels,
    /// The service ID.
    pub service: &'a str,
    /// The node's ID, if it has one.
    pub node: Option<&'a str>,
    /// The desired state.
    pub desired: TaskState,
    /// True if the task runs the service's current spec.
    pub is_up_to_date: bool,
}

impl Tasks {
    /// Rejects unknown keys and states.
    pub fn parse(filters: &Filters) -> Result<Self, ApiError> {
        filters.validate(filters::TASKS)?;
        let states = filters
            .get("desired-state")
            .filter(|state| !state.is_empty());
        let states = states.map(|state| state.parse().map_err(|_| invalid("desired-state", state)));
        Ok(Self {
            desired: states.collect::<Result<_, _>>()?,
            filters: filters.clone(),
        })
    }

    /// Returns true if the task matches.
    pub fn matches(&self, task: &Task<'_>) -> bool {
        let filters = &self.filters;
        is_named(filters, task.id, task.name)
            && has_labels(filters, "label", task.labels)
            && is_one_of(filters, "service", task.service)
            && is_one_of(filters, "node", task.node.unwrap_or_default())
            && is_one_of(filters, "runtime", "container")
            && (self.desired.is_empty() || self.desired.contains(&task.desired))
            && (task.is_up_to_date || filters.get("_up-to-date").next().is_none())
    }
}

/// Filters of `GET /nodes`.
#[derive(Debug, Clone)]
pub struct Nodes(Filters);

/// The filterable fields of a node.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    /// The ID.
    pub id: &'a str,
    /// The hostname.
    pub hostname: &'a str,
    /// The labels of its engine.
    pub engine_labels: &'a Labels,
    /// The labels.
    pub labels: &'a Labels,
    /// `worker` or `manager`.
    pub role: &'a str,
}

impl Nodes {
    /// Rejects unknown keys and roles.
    pub fn parse(filters: &Filters) -> Result<Self, ApiError> {
        filters.validate(filters::NODES)?;
        for (key, known) in [
            ("role", ["worker", "manager"]),
            ("membership", ["accepted", "pending"]),
        ] {
            let is_unknown =
                |value: &&str| !value.is_empty() && !known.contains(&&*value.to_ascii_lowercase());
            if let Some(value) = filters.get(key).find(is_unknown) {
                return Err(invalid(key, value));
            }
        }
        Ok(Self(filters.clone()))
    }

    /// Returns true if the node matches.
    pub fn matches(&self, node: &Node<'_>) -> bool {
        is_named(&self.0, node.id, node.hostname)
            && has_labels(&self.0, "label", node.engine_labels)
            && has_labels(&self.0, "node.label", node.labels)
            && is_one_of(&self.0, "role", node.role)
            && is_one_of(&self.0, "membership", "accepted")
    }
}

/// Filters of `GET /secrets` and `GET /configs`.
#[derive(Debug, Clone)]
pub struct Objects(Filters);

/// The filterable fields of a secret or config.
#[derive(Debug, Clone, Copy)]
pub struct Object<'a> {
    /// The ID.
    pub id: &'a str,
    /// The name.
    pub name: &'a str,
    /// The labels.
    pub labels: &'a Labels,
}

impl Objects {
    /// Rejects unknown keys: `accepted` is [`filters::SECRETS`] or [`filters::CONFIGS`].
    pub fn parse(filters: &Filters, accepted: &[&str]) -> Result<Self, ApiError> {
        filters.validate(accepted)?;
        Ok(Self(filters.clone()))
    }

    /// Returns true if the object matches. A match on any of `names`, `name` and `id` is sufficient.
    pub fn matches(&self, object: &Object<'_>) -> bool {
        let filters = &self.0;
        let mut values = ["names", "name", "id"]
            .into_iter()
            .flat_map(|key| filters.get(key))
            .peekable();
        let is_named = values.peek().is_none()
            || filters.get("names").any(|name| object.name == name)
            || filters
                .get("name")
                .any(|prefix| object.name.starts_with(prefix))
            || filters
                .get("id")
                .any(|prefix| object.id.starts_with(prefix));
        is_named && has_labels(filters, "label", object.labels)
    }
}

fn invalid(key: &str, value: impl Display) -> ApiError {
    ApiError::bad_parameter(format!("Invalid {key} filter: '{value}'"))
}

fn is_named(filters: &Filters, id: &str, name: &str) -> bool {
    let has_prefix = |key: &str, text: &str| {
        let mut prefixes = filters.get(key).peekable();
        prefixes.peek().is_none() || prefixes.any(|prefix| text.starts_with(prefix))
    };
    has_prefix("id", id) && has_prefix("name", name)
}

/// Compares case-insensitively, and ignores empty values as engines do.
fn is_one_of(filters: &Filters, key: &str, value: &str) -> bool {
    let mut expected = filters
        .get(key)
        .filter(|expected| !expected.is_empty())
        .peekable();
    expected.peek().is_none() || expected.any(|expected| expected.eq_ignore_ascii_case(value))
}

/// Each value is `name` or `name=value`. An empty value matches any.
fn has_labels(filters: &Filters, key: &str, labels: &Labels) -> bool {
    filters.get(key).all(|expected| {
        let (name, value) = expected.split_once('=').unwrap_or((expected, ""));
        labels
            .get(name)
            .is_some_and(|found| value.is_empty() || found == value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        pairs.collect()
    }

    fn filters(json: &str) -> Filters {
        Filters::parse(json).expect("filters")
    }

    #[test]
    fn services_match_by_prefix_label_and_mode() {
        let labels = labels(&[("tier", "front"), ("x", "")]);
        let service = Service {
            id: "abc1",
            name: "web",
            labels: &labels,
            mode: "global",
        };
        let check = |json: &str, expected: bool| {
            let services = Services::parse(&filters(json)).expect("valid");
            assert_eq!(services.matches(&service), expected, "{json}");
        };
        check("", true);
        check(r#"{"name":["w"],"id":["ab"]}"#, true);
        check(r#"{"name":["w"],"id":["b"]}"#, false);
        check(r#"{"name":["api","web"]}"#, true);
        check(r#"{"label":["tier","x"]}"#, true);
        check(r#"{"label":["tier=front"]}"#, true);
        check(r#"{"label":["tier=front","y"]}"#, false);
        check(r#"{"mode":["global","replicated"]}"#, true);
        check(r#"{"mode":["replicated"]}"#, false);
        check(r#"{"runtime":["plugin"]}"#, false);
        let rejected = Services::parse(&filters(r#"{"x":["y"]}"#)).map_err(|error| error.message);
        assert_eq!(rejected.err().as_deref(), Some("invalid filter 'x'"));
    }

    #[test]
    fn tasks_match_by_service_node_and_state() {
        let labels = labels(&[("com.docker.stack.namespace", "app")]);
        let task = Task {
            id: "t1",
            name: "web.1.t1",
            labels: &labels,
            service: "s1",
            node: Some("n1"),
            desired: TaskState::Running,
            is_up_to_date: false,
        };
        let check = |json: &str, expected: bool| {
            let tasks = Tasks::parse(&filters(json)).expect("valid");
            assert_eq!(tasks.matches(&task), expected, "{json}");
        };
        check("", true);
        check(r#"{"service":["s1"],"node":["n1"]}"#, true);
        check(r#"{"service":["s2"]}"#, false);
        check(r#"{"desired-state":["running","accepted"]}"#, true);
        check(r#"{"desired-state":["shutdown"]}"#, false);
        check(r#"{"label":["com.docker.stack.namespace=app"]}"#, true);
        check(r#"{"_up-to-date":["true"]}"#, false);
        let rejected =
            Tasks::parse(&filters(r#"{"desired-state":["x"]}"#)).map_err(|error| error.message);
        assert_eq!(
            rejected.err().as_deref(),
            Some("Invalid desired-state filter: 'x'")
        );
    }

    #[test]
    fn nodes_match_by_engine_and_node_labels() {
        let engine_labels = labels(&[("a", "1")]);
        let labels = labels(&[("zone", "b")]);
        let node = Node {
            id: "n1",
            hostname: "host1",
            engine_labels: &engine_labels,
            labels: &labels,
            role: "worker",
        };
        let check = |json: &str, expected: bool| {
            let nodes = Nodes::parse(&filters(json)).expect("valid");
            assert_eq!(nodes.matches(&node), expected, "{json}");
        };
        check(
            r#"{"label":["a=1"],"node.label":["zone=b"],"role":["worker"]}"#,
            true,
        );
        check(r#"{"label":["zone=b"]}"#, false);
        check(r#"{"role":["manager"]}"#, false);
        check(r#"{"membership":["pending"]}"#, false);
        assert!(Nodes::parse(&filters(r#"{"role":["x"]}"#)).is_err());
    }

    #[test]
    fn secrets_match_by_any_name() {
        let labels = labels(&[]);
        let object = Object {
            id: "i1",
            name: "key",
            labels: &labels,
        };
        let check = |json: &str, expected: bool| {
            let objects = Objects::parse(&filters(json), filters::SECRETS).expect("valid");
            assert_eq!(objects.matches(&object), expected, "{json}");
        };
        check("", true);
        check(r#"{"names":["key"]}"#, true);
        check(r#"{"names":["ke"]}"#, false);
        check(r#"{"names":["ke"],"id":["i"]}"#, true);
        check(r#"{"name":["ke"]}"#, true);
        check(r#"{"name":["ke"],"label":["x"]}"#, false);
    }
}

//! Parses the label that declares a service's dependencies, since `docker stack deploy` drops Compose's `depends_on`.
//!
//! **Invariant**: a service in a stack can depend only on services in that stack.

use std::collections::BTreeMap;

use crate::extensions::labels::DEPENDS_ON;
use crate::extensions::values;
use crate::protocol::error::ApiError;

/// The label with the name of a service's stack.
const STACK: &str = "com.docker.stack.namespace";

/// A service that another one waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency {
    /// The full name.
    pub service: String,
    /// The state that it has to reach.
    pub condition: Condition,
}

/// The state that a dependency has to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// One of its tasks has started.
    Started,
    /// One of its tasks is running and has passed its health check, if any.
    Healthy,
    /// All its tasks have exited with code 0.
    Completed,
}

/// Reads the dependencies of the service with this name and these labels.
pub fn read(name: &str, labels: &BTreeMap<String, String>) -> Result<Vec<Dependency>, ApiError> {
    let Some(text) = labels.get(DEPENDS_ON) else {
        return Ok(Vec::new());
    };
    let invalid =
        |reason| ApiError::bad_parameter(format!("the label {DEPENDS_ON}={text} {reason}"));
    let stack = labels.get(STACK).map(String::as_str);
    let all = values::trim(text)
        .split(',')
        .map(|one| match dependency(values::trim(one), stack) {
            Some(one) if one.service == name => Err(invalid("names the service itself")),
            Some(one) => Ok(one),
            None => Err(invalid(
                "must be a list such as cache:started,db:healthy,migrate:completed",
            )),
        });
    all.collect()
}

fn dependency(text: &str, stack: Option<&str>) -> Option<Dependency> {
    let (name, condition) = text.split_once(':').unwrap_or((text, "started"));
    let name = name.trim_end();
    let conditions = [
        ("started", Condition::Started),
        ("service_started", Condition::Started),
        ("healthy", Condition::Healthy),
        ("service_healthy", Condition::Healthy),
        ("completed", Condition::Completed),
        ("service_completed_successfully", Condition::Completed),
    ];
    let condition = values::keyword(condition, &conditions)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let service = stack.map_or_else(|| name.to_owned(), |stack| format!("{stack}_{name}"));
    (!name.is_empty() && name.chars().all(is_allowed)).then_some(Dependency { service, condition })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_ignore_case_and_spaces() {
        let parsed = |text: &str| {
            read(
                "web",
                &BTreeMap::from([(DEPENDS_ON.to_owned(), text.to_owned())]),
            )
        };
        let expected = parsed("db:healthy,cache:started").expect("valid");
        assert_eq!(parsed("\"db : Service_Healthy, cache\"\r\n"), Ok(expected));
    }
}

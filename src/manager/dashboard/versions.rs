//! The difference between a service's current and previous spec.
//!
//! **Invariant**: only the role `all` sees values that may contain a password.

use std::collections::BTreeSet;

use api_compat::swarm::normalize;
use askama::Template;
use flotilla_model::Service;
use flotilla_planner::revisions::differences::{Settings, settings};

use crate::{Cell, Role, Table};

/// The path of the environment variables in a spec.
pub(super) const ENVIRONMENT: &str = "TaskTemplate.ContainerSpec.Env";
/// Path prefixes visible to all roles. Commands, labels, and mount and log options may contain passwords.
const PUBLIC: [&str; 9] = [
    "EndpointSpec.",
    "Mode.",
    "RollbackConfig.",
    "TaskTemplate.ContainerSpec.Image",
    "TaskTemplate.ForceUpdate",
    "TaskTemplate.Placement.",
    "TaskTemplate.Resources.",
    "TaskTemplate.RestartPolicy.",
    "UpdateConfig.",
];

#[derive(Template)]
#[template(source = "{{ self.0|safe }}", ext = "html")]
pub(super) struct Versions(Table);

impl Versions {
    pub(super) fn of(service: &Service, role: Role) -> Self {
        let before = service.previous.as_ref().unwrap_or(&service.spec);
        let [before, now] = [before, &service.spec].map(|spec| normalize::service_spec(&spec.text));
        let columns = &["Setting", "Previous version", "This version"];
        Self(table(
            "What the last update changed",
            columns,
            &changes(&before, &now, role),
        ))
    }
}

pub(super) fn table(
    caption: &str,
    columns: &'static [&'static str],
    changes: &[[String; 3]],
) -> Table {
    let rows = changes
        .iter()
        .map(|change| change.iter().map(Cell::text).collect());
    Table::whole(caption, columns, rows.collect())
}

/// Returns the path, old value and new value of each changed setting.
pub(super) fn changes(before: &str, now: &str, role: Role) -> Vec<[String; 3]> {
    let before = settings(before);
    let now = settings(now);
    let paths: BTreeSet<_> = before.keys().chain(now.keys()).collect();
    let shown = |path: &String, settings: &Settings| match settings.get(path) {
        Some(_) if role < Role::Admin && !PUBLIC.iter().any(|public| path.starts_with(*public)) => {
            "(hidden)".to_owned()
        }
        value => value.cloned().unwrap_or_default(),
    };
    let changed = paths
        .into_iter()
        .filter(|path| before.get(*path) != now.get(*path));
    changed
        .map(|path| [path.clone(), shown(path, &before), shown(path, &now)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_is_hidden_from_restricted_roles() {
        let spec = |key: &str| {
            format!(r#"{{"TaskTemplate":{{"ContainerSpec":{{"Env":["A=1","KEY={key}"]}}}}}}"#)
        };
        let check = |role, values: [&str; 2]| {
            let expected = ["TaskTemplate.ContainerSpec.Env.KEY", values[0], values[1]];
            assert_eq!(changes(&spec("old"), &spec("new"), role), [expected]);
        };
        check(Role::Admin, ["old", "new"]);
        check(Role::Operator, ["(hidden)", "(hidden)"]);
    }

    #[test]
    fn restricted_roles_see_only_public_fields() {
        let spec =
            r#"{"TaskTemplate":{"ContainerSpec":{"Args":["--password=x"],"Image":"redis"}}}"#;
        let values: Vec<_> = changes("{}", spec, Role::Viewer)
            .into_iter()
            .map(|[_, _, now]| now)
            .collect();
        assert_eq!(values, ["(hidden)", "redis"]);
    }
}

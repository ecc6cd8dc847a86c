//! Turns the `deploy:` section of a Compose service into labels of its containers.
//!
//! **Invariant**: every key takes effect, or is named in a warning.

use std::collections::BTreeMap;

use api_compat::containers::create::Create;
use api_compat::extensions::constraint::Constraint;
use api_compat::extensions::{labels, values};
use flotilla_model::files::DeployKeys;

use crate::view::View;

const HAS_VARIABLE: &str = "only Compose knows the values of its variables";

/// The effect of a `deploy:` section on a create request.
#[derive(Debug, Default)]
pub struct Applied {
    /// The labels to set.
    pub labels: BTreeMap<String, String>,
    /// The warnings for the client.
    pub warnings: Vec<String>,
}

/// Applies a section to a container whose own labels `own` looks up. Those take precedence, and constraints add up.
/// Applying the section to the result changes nothing.
pub fn apply(keys: &DeployKeys, own: impl Fn(&str) -> Option<String>) -> Applied {
    let mut applied = Applied::default();
    if let Some(doubt) = &keys.doubt {
        applied.ignore(
            "deploy",
            &format!("{doubt}; Compose still applies replicas, resources and restart_policy"),
        );
        return applied;
    }
    for (name, value) in &keys.labels {
        let key = format!("deploy.labels.{name}");
        match labels::check_of_container(name) {
            Ok(()) => applied.set(&key, name, value, own(name)),
            Err(error) => applied
                .warnings
                .push(format!("deploy.labels: {}", error.message)),
        }
    }
    let label =
        |applied: &Applied, name: &str| applied.labels.get(name).cloned().or_else(|| own(name));
    if let Some(order) = keys.values.get("update_config.order") {
        let current = label(&applied, labels::UPDATE);
        applied.set("deploy.update_config.order", labels::UPDATE, order, current);
    }
    for constraint in &keys.constraints {
        let current = label(&applied, labels::CONSTRAINT);
        applied.set(
            &format!("the constraint {constraint}"),
            labels::CONSTRAINT,
            constraint,
            current,
        );
    }
    let starts_first = label(&applied, labels::UPDATE)
        .is_some_and(|order| values::is_keyword(&order, "start-first"));
    let others = keys
        .values
        .iter()
        .filter(|(key, value)| !holds(key, value, starts_first));
    let others: Vec<_> = others.map(|(key, _)| format!("deploy.{key}")).collect();
    if !others.is_empty() {
        applied.warnings.push(format!(
            "only `docker stack deploy` applies {}",
            others.join(", ")
        ));
    }
    applied
}

/// Returns the soft constraints for a project's first container. Its bridge network ties the other services to its node, so
/// that node should meet their constraints.
pub fn preferences(view: &View<'_>, wanted: &Create<'_>, keys: &DeployKeys) -> Vec<Constraint> {
    if !view.cluster.policy().applies_deploy_keys || view.joins(wanted).ids().is_empty() {
        return Vec::new();
    }
    let soft = |text: String| text.replacen("==", "==~", 1).replacen("!=", "!=~", 1);
    let written = keys.project_constraints.iter();
    written
        .filter_map(|text| Constraint::parse(&soft(literal(text)?)).ok())
        .collect()
}

/// Returns true if containers behave as a key says.
fn holds(key: &str, value: &str, starts_first: bool) -> bool {
    match key {
        "update_config.order" | "restart_policy.condition" | "restart_policy.max_attempts" => true,
        "update_config.failure_action" => value == "rollback" && starts_first,
        "mode" => value == "replicated",
        "endpoint_mode" => value == "dnsrr",
        _ => key.split('.').any(|part| part.starts_with("x-")),
    }
}

impl Applied {
    /// Sets the label `name` for a key. `current` is its value so far.
    fn set(&mut self, key: &str, name: &str, written: &str, current: Option<String>) {
        let Some(value) = literal(written).filter(|_| !name.contains('$')) else {
            return self.ignore(
                key,
                &format!("{HAS_VARIABLE}; set {name} under `labels` instead"),
            );
        };
        let value = match current {
            None => value,
            Some(list) if name == labels::CONSTRAINT => {
                if format!(";{list};").contains(&format!(";{value};")) {
                    return;
                }
                format!("{list};{value}")
            }
            Some(current) if current == value => return,
            Some(current) => {
                return self.ignore(
                    key,
                    &format!("the container has the label {name}={current}"),
                );
            }
        };
        self.labels.insert(name.to_owned(), value);
    }

    fn ignore(&mut self, key: &str, why: &str) {
        self.warnings.push(format!("{key} is ignored: {why}"));
    }
}

/// Returns the text that Compose makes of a value, unless it has a variable.
fn literal(written: &str) -> Option<String> {
    let has_variable = written.split("$$").any(|part| part.contains('$'));
    (!has_variable).then(|| written.replace("$$", "$"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn applied(keys: &Value, own: &Value) -> Applied {
        let keys = serde_json::from_value(keys.clone()).unwrap();
        apply(&keys, |name| Some(own[name].as_str()?.to_owned()))
    }

    #[test]
    fn keys_become_labels_once() {
        let keys = json!({
            "labels": {"price": "5$$", labels::CONSTRAINT: "a==1"},
            "constraints": ["b==2"],
            "values": {"update_config.order": "start-first", "update_config.failure_action": "rollback", "x-note": ""},
        });
        let first = applied(&keys, &json!({labels::CONSTRAINT: "b==22"}));
        let expected = json!({"price": "5$", labels::CONSTRAINT: "b==22;a==1;b==2", labels::UPDATE: "start-first"});
        assert_eq!(json!(first.labels), expected);
        let second = applied(&keys, &expected);
        assert!(
            first.warnings.is_empty() && second.warnings.is_empty() && second.labels.is_empty()
        );
    }

    #[test]
    fn a_key_without_effect_gets_a_warning() {
        for (keys, expected) in [
            (json!({"labels": {"a": "${A}"}}), HAS_VARIABLE),
            (json!({"labels": {"$A": "1"}}), HAS_VARIABLE),
            (json!({"constraints": ["a==$$$A"]}), HAS_VARIABLE),
            (json!({"labels": {"own": "2"}}), "has the label own=1"),
            (
                json!({"labels": {labels::SCALE: "1-2"}}),
                "applies to services",
            ),
            (json!({"values": {"mode": "global"}}), "deploy.mode"),
            (
                json!({"values": {"update_config.failure_action": "rollback"}}),
                "failure_action",
            ),
            (
                json!({"labels": {"a": "1"}, "doubt": "unreadable"}),
                "unreadable",
            ),
        ] {
            let applied = applied(&keys, &json!({"own": "1"}));
            assert!(
                applied.labels.is_empty() && applied.warnings.concat().contains(expected),
                "{applied:?}"
            );
        }
    }
}

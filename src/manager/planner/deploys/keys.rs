//! Turns the `deploy:` section of a Compose service into labels of its containers.
//!
//! **Invariant**: every key takes effect, or is named in a warning or an error.

use std::collections::BTreeMap;

use api_compat::containers::create::{Body, Create};
use api_compat::extensions::constraint::Constraint;
use api_compat::extensions::{labels, values};
use api_compat::protocol::error::ApiError;
use flotilla_model::Caller;
use flotilla_model::files::DeployKeys;

use crate::scheduler::successor::predecessor_in;
use crate::view::View;

const ORDER: &str = "update_config.order";

/// The effect of a `deploy:` section on a create request.
#[derive(Debug, Default)]
pub struct Applied {
    /// The labels to set.
    pub labels: BTreeMap<String, String>,
    /// The warnings for the client.
    pub warnings: Vec<String>,
}

/// Returns true if a new container of this name replaces one that has labels from its `deploy:` section.
pub fn replaces_labelled(view: &View<'_>, caller: &Caller, name: &str) -> bool {
    let replaced = predecessor_in(name)
        .and_then(|id| view.recorded(id))
        .filter(|placement| caller.sees(placement.team.as_ref()));
    let mark = replaced.and_then(|placement| {
        view.inventory
            .get(&placement.container?)?
            .label(labels::DEPLOY_KEYS)
    });
    mark.is_some_and(|mark| values::is_keyword(&mark, "apply"))
}

/// Applies a section, which may be unknown, to a container whose own labels `own` looks up. Fails if the section cannot be
/// applied, or is unknown and `is_needed`, because the service would lose its routes or constraints.
pub fn apply(
    keys: Option<&DeployKeys>,
    is_needed: bool,
    own: impl Fn(&str) -> Option<String>,
) -> Result<Applied, ApiError> {
    let label = labels::DEPLOY_KEYS;
    if own(label).is_some_and(|choice| values::is_keyword(&choice, "ignore")) {
        return Ok(Applied::default());
    }
    let why = match keys.map(|keys| (keys, obstacle(keys))) {
        Some((keys, None)) => return Ok(to_labels(keys, own)),
        Some((_, Some(why))) => why,
        None if is_needed => "the cluster cannot read this client's Compose files".to_owned(),
        None => return Ok(Applied::default()),
    };
    Err(ApiError::conflict(format!(
        "the service would lose the labels, constraints and update order in its deploy section: {why}; \
         to deploy without them, add the label {label}=ignore"
    )))
}

/// Returns why none of the keys can be applied. A part of them could publish a service without its authentication.
fn obstacle(keys: &DeployKeys) -> Option<String> {
    let of_labels = keys.labels.iter().flat_map(<[_; 2]>::from);
    let mut texts = of_labels
        .chain(&keys.constraints)
        .chain(keys.values.get(ORDER));
    let variable = texts.find(|text| has_variable(text));
    keys.doubt
        .clone()
        .or(variable
            .map(|text| format!("only Compose can resolve {text}, and does so under `labels`")))
}

/// The container's own labels take precedence, and constraints add up. Applying the keys to the result changes nothing.
fn to_labels(keys: &DeployKeys, own: impl Fn(&str) -> Option<String>) -> Applied {
    let mut applied = Applied::default();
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
    if let Some(order) = keys.values.get(ORDER) {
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
    if !applied.labels.is_empty() {
        applied
            .labels
            .insert(labels::DEPLOY_KEYS.to_owned(), "apply".to_owned());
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
    let soft = |text: &str| text.replacen("==", "==~", 1).replacen("!=", "!=~", 1);
    let written = keys
        .project_constraints
        .iter()
        .filter(|text| !has_variable(text));
    written
        .filter_map(|text| Constraint::parse(&soft(text)).ok())
        .collect()
}

/// Returns true if containers behave as a key says.
fn holds(key: &str, value: &str, starts_first: bool) -> bool {
    match key {
        ORDER | "restart_policy.condition" | "restart_policy.max_attempts" => true,
        "update_config.failure_action" => value == "rollback" && starts_first,
        "mode" => value == "replicated",
        "endpoint_mode" => value == "dnsrr",
        _ => key.split('.').any(|part| part.starts_with("x-")),
    }
}

impl Applied {
    /// Sets the labels in a create body.
    pub fn add_to(&self, body: &mut Body<'_>) {
        if !self.labels.is_empty() {
            let labels = self.labels.iter().map(|(name, value)| (&**name, &**value));
            body.add_labels(&Vec::from_iter(labels));
        }
    }

    /// Sets the label `name` for a key. `current` is its value so far.
    fn set(&mut self, key: &str, name: &str, written: &str, current: Option<String>) {
        let value = written.replace("$$", "$");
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

fn has_variable(written: &str) -> bool {
    written.split("$$").any(|part| part.contains('$'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn applied(keys: &Value, own: &Value) -> Applied {
        let keys = serde_json::from_value(keys.clone()).unwrap();
        apply(Some(&keys), false, |name| {
            Some(own[name].as_str()?.to_owned())
        })
        .unwrap()
    }

    #[test]
    fn keys_become_labels_once() {
        let keys = json!({
            "labels": {"price": "5$$", labels::CONSTRAINT: "a==1"},
            "constraints": ["b==2"],
            "values": {"update_config.order": "start-first", "update_config.failure_action": "rollback", "x-note": ""},
        });
        let first = applied(&keys, &json!({labels::CONSTRAINT: "b==22"}));
        let expected = json!({
            "price": "5$", labels::CONSTRAINT: "b==22;a==1;b==2", labels::UPDATE: "start-first", labels::DEPLOY_KEYS: "apply",
        });
        assert_eq!(json!(first.labels), expected);
        let second = applied(&keys, &expected);
        assert!(
            first.warnings.is_empty() && second.warnings.is_empty() && second.labels.is_empty()
        );
    }

    #[test]
    fn a_section_that_cannot_be_applied_is_an_error() {
        for (keys, expected) in [
            (json!({"labels": {"a": "${A}", "b": "1"}}), "only Compose"),
            (json!({"labels": {"$A": "1"}}), "only Compose"),
            (json!({"constraints": ["a==$$$A"]}), "only Compose"),
            (json!({"doubt": "a.yml, line 2"}), "a.yml, line 2"),
        ] {
            let keys: DeployKeys = serde_json::from_value(keys).unwrap();
            let error = apply(Some(&keys), false, |_| None).unwrap_err();
            assert!(error.message.contains(expected), "{error:?}");
            assert!(apply(Some(&keys), true, |_| Some("ignore".to_owned())).is_ok());
        }
    }

    #[test]
    fn a_key_without_effect_gets_a_warning() {
        for (keys, expected) in [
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
        ] {
            let applied = applied(&keys, &json!({"own": "1"}));
            assert!(
                applied.labels.is_empty() && applied.warnings.concat().contains(expected),
                "{applied:?}"
            );
        }
    }
}

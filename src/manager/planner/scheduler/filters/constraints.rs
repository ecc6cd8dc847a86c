//! Constraints: the node must meet the user's constraints. Soft constraints only affect the order.

use std::borrow::Cow;

use api_compat::extensions::constraint::{Constraint, Key};

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    unmet(request, candidate).is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let constraint = unmet(request, candidate)?;
    Some(Reason::Constraint {
        constraint: constraint.to_string(),
        key: constraint.key().to_string(),
        value: shown(constraint.key(), candidate),
    })
}

/// Returns the first hard constraint that the node does not meet.
fn unmet<'a>(request: &'a Request, candidate: &Candidate) -> Option<&'a Constraint> {
    let mut hard = request.constraints.iter().filter(|one| !one.is_soft());
    hard.find(|constraint| !is_satisfied(constraint, candidate))
}

/// Returns the number of soft constraints that the node does not meet.
pub(crate) fn broken(request: &Request, candidate: &Candidate) -> usize {
    let soft = request.constraints.iter().filter(|one| one.is_soft());
    soft.filter(|constraint| !is_satisfied(constraint, candidate))
        .count()
}

fn is_satisfied(constraint: &Constraint, candidate: &Candidate) -> bool {
    // Nearly all constraints are about labels, so labels are compared without a copy.
    if let Some(label) = label(constraint.key(), candidate) {
        return constraint.allows(&[label]);
    }
    let values = values(constraint.key(), candidate);
    let values: Vec<&str> = values.iter().map(AsRef::as_ref).collect();
    constraint.allows(&values)
}

/// Returns the node's label that the key names, or `None` if it names something else, or the node has no such label.
pub(crate) fn label<'a>(key: &Key, candidate: &'a Candidate) -> Option<&'a String> {
    let attributes = &candidate.attributes;
    match key {
        Key::NodeLabel(name) => attributes.node_labels.get(name),
        Key::EngineLabel(name) => attributes.engine_labels.get(name),
        Key::Bare(name) => labelled(name, candidate),
        Key::Node
        | Key::NodeId
        | Key::Hostname
        | Key::Address
        | Key::Role
        | Key::Os
        | Key::Arch => None,
    }
}

/// Returns the value under this name: from the node's labels, else the engine's labels, else the engine's own report.
fn labelled<'a>(name: &str, candidate: &'a Candidate) -> Option<&'a String> {
    let attributes = &candidate.attributes;
    let labels = [
        &attributes.node_labels,
        &attributes.engine_labels,
        &attributes.builtin_labels,
    ];
    labels.into_iter().find_map(|labels| labels.get(name))
}

/// Returns the node's values for a key. Empty if the node has none.
fn values<'a>(key: &Key, candidate: &'a Candidate) -> Vec<Cow<'a, str>> {
    let attributes = &candidate.attributes;
    let one = |value: Option<&'a String>| {
        value
            .map(|value| value.as_str().into())
            .into_iter()
            .collect()
    };
    let id = || Cow::from(candidate.node.to_string());
    match key {
        Key::Node => vec![candidate.name.as_str().into(), id()],
        Key::NodeId => vec![id()],
        Key::Hostname => vec![
            attributes.hostname.as_str().into(),
            candidate.name.as_str().into(),
        ],
        Key::Address => one(attributes.address.as_ref()),
        Key::Role => match attributes.is_manager {
            true => vec!["manager".into()],
            false => vec!["worker".into()],
        },
        Key::Os => one(candidate.platform.as_ref().map(|platform| &platform.os)),
        Key::Arch => arch(candidate),
        Key::NodeLabel(name) => one(attributes.node_labels.get(name)),
        Key::EngineLabel(name) => one(attributes.engine_labels.get(name)),
        Key::Bare(name) => bare(name, candidate),
    }
}

/// Returns the value that [`labelled`] finds, or else the node's platform.
fn bare<'a>(name: &str, candidate: &'a Candidate) -> Vec<Cow<'a, str>> {
    if let Some(value) = labelled(name, candidate) {
        return vec![value.as_str().into()];
    }
    match name {
        "os" => candidate
            .platform
            .iter()
            .map(|platform| platform.os.as_str().into())
            .collect(),
        "arch" | "architecture" => arch(candidate),
        _ => Vec::new(),
    }
}

/// Returns the architecture under all of its names.
fn arch(candidate: &Candidate) -> Vec<Cow<'_, str>> {
    let Some(platform) = &candidate.platform else {
        return Vec::new();
    };
    let machine = match platform.arch.as_str() {
        "amd64" => Some("x86_64"),
        "arm64" => Some("aarch64"),
        "386" => Some("i686"),
        _ => None,
    };
    let arch = std::iter::once(platform.arch.as_str()).chain(machine);
    arch.map(Cow::from).collect()
}

/// Returns the value for a refusal, or `None` if the refusal names the node anyway.
fn shown(key: &Key, candidate: &Candidate) -> Option<String> {
    if *key == Key::Node {
        return None;
    }
    let value = values(key, candidate).into_iter().next();
    Some(value.map_or_else(|| "unset".to_owned(), Cow::into_owned))
}

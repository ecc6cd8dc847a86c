//! Applies the protection labels of a request to a volume that exists. An engine would ignore them.
//!
//! **Invariant**: a request that leaves a label out does not remove any protection.

use std::collections::BTreeMap;

use api_compat::extensions::labels::{PREFIX, PROTECTION};
use api_compat::volumes::protection::Options;
use flotilla_model::{Unprotectable, Volume};
use flotilla_state::Cluster;
use flotilla_state::protection::ProtectionStep;

/// Returns the step that gives a volume these labels, unless it has them or cannot use them.
pub fn step<'a>(
    cluster: &Cluster,
    name: &str,
    given: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<ProtectionStep> {
    let before = cluster.volume(name)?;
    let labels = changes(before, given);
    if labels.is_empty() {
        return None;
    }
    let after = with(before, &labels).checked_options().ok()?;
    Some(ProtectionStep::AddLabels {
        labels,
        changes_fencing: after.differs_in_fencing(&before.options()),
    })
}

/// Describes the labels that will not have the intended effect on a volume, which need not exist.
pub fn warnings(cluster: &Cluster, name: &str, given: &BTreeMap<String, String>) -> Vec<String> {
    let mut own = given.clone();
    own.retain(|label, _| PROTECTION.contains(&&**label));
    if own.is_empty() {
        return Vec::new();
    }
    let volume = cluster.volume(name);
    let options = match volume {
        Some(volume) => with(volume, &own).checked_options(),
        None => Options::parse(|label| own.get(label).map(String::as_str))
            .map_err(Unprotectable::InvalidLabel),
    };
    let mut all = match options {
        Ok(options) => Vec::from_iter(options.conflicts().into_iter().map(str::to_owned)),
        Err(why) => vec![why.to_string()],
    };
    for (label, value) in volume.iter().flat_map(|it| &it.protection.overrides) {
        if own.get(label).is_some_and(|it| it != value) {
            let option = label.trim_start_matches(PREFIX).replace('.', "-");
            all.push(format!(
                "the label {label} is overridden with {value:?}: `flotilla volume protect {name} --{option} ''` ends that"
            ));
        }
    }
    all.iter()
        .map(|why| format!("volume {name}: {why}"))
        .collect()
}

fn changes<'a>(
    volume: &Volume,
    given: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    let is_new = |(label, value): &(&str, &str)| {
        PROTECTION.contains(label) && volume.label(label) != Some(value)
    };
    let new = given.into_iter().filter(is_new);
    new.map(|(label, value)| (label.to_owned(), value.to_owned()))
        .collect()
}

fn with(volume: &Volume, labels: &BTreeMap<String, String>) -> Volume {
    let mut changed = volume.clone();
    changed.protection.labels.extend(labels.clone());
    changed
}

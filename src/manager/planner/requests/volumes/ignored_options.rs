//! Warns about driver options that have no effect, because an engine applies them only when it creates a volume.

use std::collections::{BTreeMap, BTreeSet};

use crate::view::{View, volumes};

/// Returns a warning if a mount gives other options than its volume has. It omits the values, which may be passwords.
pub fn warning(view: &View<'_>, name: &str, given: &BTreeMap<String, String>) -> Option<String> {
    if given.is_empty() || given.values().any(|value| value.contains("{{")) {
        return None;
    }
    let recorded = view.cluster.volume(name).map(|it| it.spec.clone());
    let listed = || {
        volumes::volume_holders(view, name)
            .first()?
            .volumes
            .spec(name)
    };
    let has = recorded.or_else(listed)?.options.unwrap_or_default();
    let all: BTreeSet<_> = has.keys().chain(given.keys()).map(String::as_str).collect();
    let differing: Vec<_> = all
        .into_iter()
        .filter(|key| has.get(*key) != given.get(*key))
        .collect();
    (!differing.is_empty()).then(|| {
        format!(
            "volume {name} exists with other driver options ({}), and keeps them: give the volume a new name, or remove it first, which deletes any data that it stores on its node",
            differing.join(", ")
        )
    })
}

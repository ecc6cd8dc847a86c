//! Applies the protection labels in a Compose file to a volume that exists.
//!
//! Compose compares a hash of the volume's declaration with a label, and offers to delete the volume if they differ. It is
//! therefore shown the hash that it expects. The volume's containers appear outdated, and their creates apply the labels.
//!
//! **Invariant**: a list or an inspect changes nothing.

use std::collections::BTreeMap;

use api_compat::extensions::labels::{self, PROTECTION};
use flotilla_model::Volume;
use flotilla_model::files::{DeclaredVolume, DeclaredVolumes, Hasher};
use serde_json::json;

/// Returns the key of a volume that Compose has created, and that can be protected.
pub fn key(volume: &Volume) -> Option<&str> {
    volume.spec.check_protectable().ok()?;
    own_label(volume, labels::COMPOSE_VOLUME)
}

/// Returns what a project's files say about a volume, if it is that project's own.
pub fn declaration<'a>(
    volume: &Volume,
    project: &str,
    declared: &'a DeclaredVolumes,
) -> Option<&'a DeclaredVolume> {
    let is_own = own_label(volume, labels::COMPOSE_PROJECT) == Some(project);
    declared.get(key(volume)?).filter(|_| is_own)
}

/// Returns the labels that a volume has yet to get. The value of one with a variable is unknown.
pub fn changes<'a>(volume: &Volume, declared: &'a DeclaredVolume) -> Vec<(&'a str, &'a str)> {
    let all = declared.labels.iter();
    all.map(|(name, value)| (name.as_str(), value.as_str()))
        .filter(|(name, value)| !value.contains('$') && volume.label(name) != Some(*value))
        .collect()
}

/// Describes the parts of a declaration that have no effect.
pub fn warnings(volume: &Volume, declared: &DeclaredVolume) -> Vec<String> {
    let name = &volume.spec.name;
    let mut all = Vec::new();
    if declared.has_driver {
        all.push(format!(
            "volume {name} exists without the driver or options in the Compose file, and is used as it is: \
             `docker volume rm {name}` deletes it with its data"
        ));
    }
    for (label, value) in &declared.labels {
        if value.contains('$') && volume.label(label).is_none() {
            all.push(format!(
                "volume {name} exists, and does not get the label {label}, which has a variable: use \
                 `flotilla volume protect {name}`"
            ));
        }
    }
    all
}

/// Returns the hash to show instead of the `stored` one. It is that of the volume with the declared protection labels, so
/// Compose still notices any other change. With `None`, Compose compares nothing.
pub fn shown_hash(volume: &Volume, stored: &str, declared: &DeclaredVolume) -> Option<String> {
    let mut original = volume.spec.labels.clone().unwrap_or_default();
    original.retain(|name, _| !name.starts_with("com.docker.compose.") && name != labels::TEAM);
    let mut wanted = original.clone();
    wanted.retain(|name, _| !PROTECTION.contains(&name.as_str()));
    for (name, value) in &declared.labels {
        let known = match value.contains('$') {
            true => original.get(name),
            false => Some(value),
        };
        wanted.extend(known.map(|it| (name.clone(), it.clone())));
    }
    if wanted == original || declared.has_driver {
        return Some(stored.to_owned());
    }
    // Another version of Compose may compute its hashes differently.
    let name = &volume.spec.name;
    (hash(name, &original) == stored).then(|| hash(name, &wanted))
}

/// Hashes a local volume as Compose does: as the JSON that Go writes for its declaration.
fn hash(name: &str, labels: &BTreeMap<String, String>) -> String {
    let labels = match labels.is_empty() {
        true => String::new(),
        false => format!(r#","labels":{}"#, json!(labels)),
    };
    let mut text = format!(r#"{{"name":{},"driver":"local"{labels}}}"#, json!(name));
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
    }
    Hasher::of(text).to_string()
}

fn own_label<'a>(volume: &'a Volume, name: &str) -> Option<&'a str> {
    volume.spec.labels.as_ref()?.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use flotilla_model::VolumeSpec;
    use flotilla_state::Command;

    use super::*;
    use crate::view::testing::{World, node};

    /// The hashes of `app_data` without labels, and with a replica of 10s.
    const PLAIN: &str = "d4f4cc9bcc8adb1014b3bfd8dcba21282b490b4abd5d696ca0bd3602aac03efd";
    const REPLICATED: &str = "b6ad05c9e93dfbe38526c521f0ace947ac8e399dd8bae52b5fa229733fd34378";

    #[test]
    fn compose_gets_the_hash_that_it_expects_and_the_volume_its_labels() {
        let mut world = World::new(1);
        let own = [
            (labels::COMPOSE_PROJECT, "app"),
            (labels::COMPOSE_VOLUME, "data"),
        ];
        world.apply(Command::AddVolume {
            spec: VolumeSpec {
                labels: Some(
                    own.map(|(name, value)| (name.to_owned(), value.to_owned()))
                        .into(),
                ),
                ..VolumeSpec::plain("app_data")
            },
            on: Some(node(1)),
            is_created: true,
        });
        let volume = world.cluster.volume("app_data").expect("a record");
        for (replica, has_driver, stored, shown, changed, warned) in [
            (None, false, PLAIN, Some(PLAIN), 0, 0),
            (Some("10s"), false, PLAIN, Some(REPLICATED), 1, 0),
            (Some("10s"), false, "other", None, 1, 0),
            (Some("10s"), true, PLAIN, Some(PLAIN), 1, 1),
            (Some("${EVERY}"), false, PLAIN, Some(PLAIN), 0, 1),
        ] {
            let label = replica.map(|it| (labels::REPLICA.to_owned(), it.to_owned()));
            let declared = DeclaredVolume {
                labels: label.into_iter().collect(),
                has_driver,
            };
            assert_eq!(
                shown_hash(volume, stored, &declared).as_deref(),
                shown,
                "{declared:?}"
            );
            assert_eq!(changes(volume, &declared).len(), changed, "{declared:?}");
            assert_eq!(warnings(volume, &declared).len(), warned, "{declared:?}");
            let all = DeclaredVolumes::from([("data".to_owned(), declared)]);
            assert!(declaration(volume, "app", &all).is_some());
            assert!(declaration(volume, "other", &all).is_none());
        }
    }
}

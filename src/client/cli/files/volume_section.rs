//! Reads the protection labels in the `volumes:` section of a project's Compose files. `include` is not followed.

use api_compat::extensions::labels::PROTECTION;
use flotilla_model::LOCAL_DRIVER;
use flotilla_model::files::{DeclaredVolume, DeclaredVolumes};

use super::compose_file::{FILE_MAX_BYTES, read_text};
use super::yaml::{Loader, Node};

/// The result travels in a request header.
const MAX_BYTES: usize = 16 << 10;

/// Returns the volumes in these files. Nothing is known if one of them cannot be read.
pub(super) fn read<'a>(
    files: impl Iterator<Item = &'a str>,
    is_visible: &dyn Fn(&str) -> bool,
) -> DeclaredVolumes {
    let texts =
        files.map(|path| read_text(path, is_visible).filter(|it| it.len() <= FILE_MAX_BYTES));
    parse(texts).unwrap_or_default()
}

fn parse(texts: impl Iterator<Item = Option<String>>) -> Option<DeclaredVolumes> {
    let mut loader = Loader::default();
    let mut all = DeclaredVolumes::new();
    for text in texts {
        for document in loader.load(&text?).ok()? {
            let Some(section) = document.get("volumes") else {
                continue;
            };
            if section.replaces {
                all.clear();
            }
            for (key, volume) in section.members() {
                merge(all.entry(key.to_owned()).or_default(), volume);
            }
        }
    }
    (serde_json::to_vec(&all).ok()?.len() <= MAX_BYTES).then_some(all)
}

/// Adds a declaration to those of earlier files.
fn merge(known: &mut DeclaredVolume, volume: &Node) {
    if volume.replaces {
        *known = DeclaredVolume::default();
    }
    let driver = volume.get("driver").and_then(Node::text);
    let options = volume.get("driver_opts");
    known.has_driver |= driver.is_some_and(|it| it != LOCAL_DRIVER)
        || options.is_some_and(|it| !it.members().is_empty());
    let Some(labels) = volume.get("labels") else {
        return;
    };
    if labels.replaces {
        known.labels.clear();
    }
    for pair in labels.list().into_iter().filter_map(Node::text) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        known.labels.insert(name.to_owned(), value.to_owned());
    }
    for (name, value) in labels.members() {
        if value.is_reset() {
            known.labels.remove(name);
        } else {
            let value = value.text().unwrap_or_default();
            known.labels.insert(name.to_owned(), value.to_owned());
        }
    }
    known
        .labels
        .retain(|name, _| PROTECTION.contains(&name.as_str()));
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = "volumes: {data: {labels: {com.flotilla.replica: 10s, secret: x}}}";

    #[test]
    fn later_files_are_merged_into_earlier_ones() {
        for (second, expected) in [
            (Some("volumes: {data: }"), Some(("10s", false))),
            (
                Some("volumes: {data: {labels: [com.flotilla.replica=5s]}}"),
                Some(("5s", false)),
            ),
            (
                Some("volumes: {data: {labels: !override {a: b}}}"),
                Some(("", false)),
            ),
            (
                Some("volumes: {data: {driver_opts: {type: nfs}}}"),
                Some(("10s", true)),
            ),
            (Some("volumes: ["), None),
            (None, None),
        ] {
            let texts = [Some(BASE), second].map(|it| it.map(str::to_owned));
            let found = parse(texts.into_iter()).map(|all| {
                let data = &all["data"];
                let values: String = data.labels.values().map(String::as_str).collect();
                (values, data.has_driver)
            });
            let found = found.as_ref().map(|it| (it.0.as_str(), it.1));
            assert_eq!(found, expected, "{second:?}");
        }
    }
}

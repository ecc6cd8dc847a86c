//! Reads the `deploy:` section of a service from its Compose files, and from those that they include or extend.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::files::{DeployKeys, Project, paths};
use yaml_rust2::{Yaml, YamlLoader};

use super::compose_file::get;

/// Ends a cycle of includes.
const MAX_FILES: usize = 200;
/// The keys travel in a request header.
const MAX_BYTES: usize = 16 << 10;

/// Merges the service's sections in the order in which Compose does. Returns `None` if only an unreadable file can have one.
pub(super) fn read(
    project: &Project,
    read_text: &dyn Fn(&str) -> Option<String>,
) -> Option<DeployKeys> {
    let mut reader = Reader {
        read_text,
        opened: 0,
        keys: DeployKeys::default(),
        project_constraints: BTreeSet::new(),
        doubt: None,
    };
    for path in &project.files {
        reader.file(path, &project.directory, &project.service);
    }
    if reader.doubt.is_some() && reader.keys == DeployKeys::default() {
        return None;
    }
    let keys = DeployKeys {
        doubt: reader.doubt,
        project_constraints: reader.project_constraints,
        ..reader.keys
    };
    if serde_json::to_vec(&keys).is_ok_and(|json| json.len() > MAX_BYTES) {
        let doubt = Some(format!("it is larger than {} KiB", MAX_BYTES >> 10));
        return Some(DeployKeys {
            doubt,
            ..DeployKeys::default()
        });
    }
    Some(keys)
}

struct Reader<'a> {
    read_text: &'a dyn Fn(&str) -> Option<String>,
    opened: usize,
    keys: DeployKeys,
    project_constraints: BTreeSet<String>,
    doubt: Option<String>,
}

impl Reader<'_> {
    /// Adds what a file says about a service. The file's paths are relative to `directory`.
    fn file(&mut self, path: &str, directory: &str, name: &str) {
        let Some((text, documents)) = self.open(path) else {
            self.doubt = Some(format!("{path} cannot be read"));
            return;
        };
        for document in &documents {
            for include in list(get(document, "include")) {
                for included in list(get(include, "path").or(Some(include))) {
                    self.other_file(directory, &scalar(included), name);
                }
            }
            let services = get(document, "services").map(members).unwrap_or_default();
            for service in services.values() {
                let constraints = ["deploy", "placement", "constraints"]
                    .into_iter()
                    .try_fold(*service, get);
                self.project_constraints
                    .extend(list(constraints).iter().map(scalar));
            }
            let Some(service) = services.get(name) else {
                continue;
            };
            if let Some(extends) = get(service, "extends") {
                let base = scalar(get(extends, "service").unwrap_or(extends));
                match get(extends, "file") {
                    Some(file) => self.other_file(directory, &scalar(file), &base),
                    None => self.file(path, directory, &base),
                }
            }
            let Some(section) = get(service, "deploy") else {
                continue;
            };
            if has_merge_tags(&text) && self.keys != DeployKeys::default() {
                self.doubt = Some(format!("{path} may change it with !reset or !override"));
            }
            add(&mut self.keys, section);
        }
    }

    fn other_file(&mut self, directory: &str, path: &str, name: &str) {
        let directory = if path.starts_with('/') { "" } else { directory };
        let path = paths::clean(&paths::join(directory, path));
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        self.file(&path, parent, name);
    }

    fn open(&mut self, path: &str) -> Option<(String, Vec<Yaml>)> {
        self.opened += 1;
        if self.opened > MAX_FILES {
            return None;
        }
        let text = (self.read_text)(path)?;
        let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}')).ok()?;
        Some((text, documents))
    }
}

/// Returns true if any `deploy:` section has a tag that changes how files are merged. The parser drops tags.
fn has_merge_tags(text: &str) -> bool {
    let mut section_indent = None;
    let mut lines = text
        .lines()
        .filter(|line| !matches!(line.trim_start().chars().next(), None | Some('#')));
    lines.any(|line| {
        let indent = line.len() - line.trim_start().len();
        section_indent = section_indent
            .filter(|outer| indent > *outer)
            .or(line.contains("deploy:").then_some(indent));
        section_indent.is_some() && (line.contains("!reset") || line.contains("!override"))
    })
}

fn add(keys: &mut DeployKeys, section: &Yaml) {
    for (key, value) in members(section) {
        match key {
            // Compose applies these itself.
            "replicas" | "resources" => {}
            "labels" => keys.labels.extend(labels(value)),
            _ if value.is_hash() => {
                for (inner, value) in members(value) {
                    if (key, inner) == ("placement", "constraints") {
                        keys.constraints
                            .extend(list(Some(value)).iter().map(scalar));
                    } else {
                        keys.values.insert(format!("{key}.{inner}"), scalar(value));
                    }
                }
            }
            _ => drop(keys.values.insert(key.to_owned(), scalar(value))),
        }
    }
}

/// Reads a mapping, or a list of `NAME=VALUE`.
fn labels(value: &Yaml) -> impl Iterator<Item = (String, String)> {
    let listed = value
        .as_vec()
        .into_iter()
        .flatten()
        .map(scalar)
        .map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            (name.to_owned(), value.to_owned())
        });
    let mapped = members(value).into_iter();
    listed.chain(mapped.map(|(name, value)| (name.to_owned(), scalar(value))))
}

/// Returns the members of a mapping, with those that `<<` merges in.
fn members(mapping: &Yaml) -> BTreeMap<&str, &Yaml> {
    let own = mapping.as_hash().into_iter().flatten();
    let mut own: BTreeMap<_, _> = own
        .filter_map(|(key, value)| Some((key.as_str()?, value)))
        .collect();
    let merged = list(own.remove("<<")).iter().rev().flat_map(members);
    merged.chain(own).collect()
}

/// Returns the elements of a list. Another value is a list of one.
fn list(value: Option<&Yaml>) -> &[Yaml] {
    match value {
        None | Some(Yaml::Null) => &[],
        Some(Yaml::Array(all)) => all,
        Some(one) => std::slice::from_ref(one),
    }
}

fn scalar(value: &Yaml) -> String {
    match value {
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(value) => value.to_string(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const BASE: &str = "x-all: &all {mode: global, labels: {gone: 1}}
services:
  web:
    deploy:
      <<: *all
      replicas: 2
      labels: [a=1=2, b]
      update_config: {order: stop-first}
      placement: {constraints: [zone==a], preferences: [{spread: zone}]}
";

    /// The files directly in `/p` are the project's.
    fn keys(files: &[(&str, &str)]) -> Option<DeployKeys> {
        let own = files.iter().filter(|(name, _)| !name.contains('/'));
        let project = Project {
            name: "p".to_owned(),
            service: "web".to_owned(),
            directory: "/p".to_owned(),
            files: own.map(|(name, _)| format!("/p/{name}")).collect(),
        };
        read(&project, &|path| {
            let (_, text) = files
                .iter()
                .find(|(name, _)| path == format!("/p/{name}"))?;
            Some((*text).to_owned())
        })
    }

    #[test]
    fn a_later_file_replaces_values_and_adds_constraints() {
        let later = "services: {web: {deploy: {labels: {b: true}, update_config: {order: start-first}, \
            placement: {constraints: [disk==ssd]}}}}";
        let expected = json!({
            "labels": {"a": "1=2", "b": "true"},
            "constraints": ["disk==ssd", "zone==a"],
            "values": {"mode": "global", "placement.preferences": "", "update_config.order": "start-first"},
            "project_constraints": ["disk==ssd", "zone==a"],
            "doubt": null,
        });
        assert_eq!(json!(keys(&[("a", BASE), ("b", later)])), expected);
    }

    #[test]
    fn includes_and_extended_services_are_followed() {
        for text in [
            "include: [sub/base]",
            "include: [{path: [/p/sub/link]}]",
            "services: {web: {extends: base}, base: {extends: {file: ./sub/base, service: web}}}",
            &format!("\u{feff}{}", BASE.replace('\n', "\r\n")),
        ] {
            let files = [
                ("a", text),
                ("sub/link", "include: [base]"),
                ("sub/base", BASE),
            ];
            assert_eq!(keys(&files), keys(&[("a", BASE)]), "{text}");
        }
    }

    #[test]
    fn a_section_is_in_doubt_if_another_file_may_change_it() {
        for later in [
            "services: [",
            "include: [b]",
            "include: [$OTHER]",
            "services:\n web:\n  deploy:\n\n   labels: !override {}",
            "services: {web: {deploy: !reset {}}}",
            &format!(
                "services: {{web: {{deploy: {{mode: {}}}}}}}",
                "x".repeat(MAX_BYTES)
            ),
        ] {
            assert!(
                keys(&[("a", BASE), ("b", later)]).unwrap().doubt.is_some(),
                "{later}"
            );
        }
        assert_eq!(keys(&[("a", "services: [")]), None);
        let unrelated = "services:\n web:\n  deploy:\n   replicas: 3\n  ports: !reset []";
        assert_eq!(keys(&[("a", BASE), ("b", unrelated)]), keys(&[("a", BASE)]));
    }
}

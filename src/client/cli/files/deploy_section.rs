//! Reads the `deploy:` section of a service from its Compose files, and from those that they include or extend.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use flotilla_model::files::{DeployKeys, Project, paths};

use super::compose_file::FILE_MAX_BYTES;
use super::yaml::{Loader, Node};

/// Ends a cycle of includes.
const MAX_FILES: usize = 200;
/// The keys travel in a request header.
const MAX_BYTES: usize = 16 << 10;
const CONSTRAINTS: &str = "placement.constraints";

/// Merges the service's sections in the order in which Compose does. Returns `None` if only a file that is not on this
/// machine, such as standard input, can have one.
pub(super) fn read(
    project: &Project,
    read_text: &dyn Fn(&str) -> Option<String>,
) -> Option<DeployKeys> {
    let mut reader = Reader {
        read_text,
        loader: Loader::default(),
        loaded: BTreeMap::new(),
        opened: 0,
        keys: DeployKeys::default(),
        project_constraints: BTreeSet::new(),
        doubt: None,
        is_merging_base: false,
    };
    let mut absent = None;
    for path in &project.files {
        if !reader.file(path, &project.directory, &project.service) {
            absent = Some(format!("{path} cannot be read"));
        }
    }
    if absent.is_some() && reader.doubt.is_none() && reader.keys == DeployKeys::default() {
        return None;
    }
    let keys = DeployKeys {
        doubt: reader.doubt.or(absent),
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
    loader: Loader,
    /// The documents of each file.
    loaded: BTreeMap<String, Vec<Rc<Node>>>,
    opened: usize,
    keys: DeployKeys,
    project_constraints: BTreeSet<String>,
    doubt: Option<String>,
    /// An extended service is being added to the keys of earlier files, which its tags must not remove.
    is_merging_base: bool,
}

impl Reader<'_> {
    /// Adds what a file says about a service. The file's paths are relative to `directory`. Returns false if it cannot be opened.
    fn file(&mut self, path: &str, directory: &str, name: &str) -> bool {
        let Some(documents) = self.open(path) else {
            return false;
        };
        for document in &documents {
            for include in document.get("include").into_iter().flat_map(Node::list) {
                for included in include.get("path").unwrap_or(include).list() {
                    self.other_file(path, directory, included, name);
                }
            }
            let Some(services) = document.get("services") else {
                continue;
            };
            let services = services.members();
            for service in services.values() {
                let constraints = ["deploy", "placement", "constraints"]
                    .into_iter()
                    .try_fold(*service, Node::get);
                self.project_constraints
                    .extend(constraints.into_iter().flat_map(Node::list).map(scalar));
            }
            if let Some(service) = services.get(name) {
                self.service(path, directory, service);
            }
        }
        true
    }

    fn service(&mut self, path: &str, directory: &str, service: &Node) {
        if self.replaces(path, service) {
            self.keys = DeployKeys::default();
        }
        if let Some(extends) = service.get("extends") {
            let before = self.is_merging_base;
            self.is_merging_base |= self.keys != DeployKeys::default();
            let base = scalar(extends.get("service").unwrap_or(extends));
            if let Some(file) = extends.get("file") {
                self.other_file(path, directory, file, &base);
            } else {
                self.file(path, directory, &base);
            }
            self.is_merging_base = before;
        }
        if let Some(section) = service.get("deploy") {
            self.section(path, section);
        }
    }

    fn section(&mut self, path: &str, section: &Node) {
        if self.replaces(path, section) {
            self.keys = DeployKeys::default();
        }
        for (key, value) in section.members() {
            match key {
                // Compose applies these itself.
                "replicas" | "resources" => {}
                "labels" => self.labels(path, value),
                _ if value.is_mapping() => {
                    self.clear_if_replaced(path, key, value);
                    for (inner, value) in value.members() {
                        // The key is repeated for each member, so its length must be bounded.
                        self.value(path, format!("{key:.100}.{inner}"), value);
                    }
                }
                _ => self.value(path, key.to_owned(), value),
            }
        }
    }

    fn value(&mut self, path: &str, key: String, value: &Node) {
        self.clear_if_replaced(path, &key, value);
        if key == CONSTRAINTS {
            let constraints = value.list().into_iter().map(scalar);
            self.keys.constraints.extend(constraints);
        } else if !value.is_reset() {
            self.keys.values.insert(key, scalar(value));
        }
    }

    /// Adds a mapping, or a list of `NAME=VALUE`.
    fn labels(&mut self, path: &str, labels: &Node) {
        if self.replaces(path, labels) {
            self.keys.labels.clear();
        }
        for pair in labels.list().into_iter().filter_map(Node::text) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            self.keys.labels.insert(name.to_owned(), value.to_owned());
        }
        for (name, value) in labels.members() {
            if value.is_reset() && self.replaces(path, value) {
                self.keys.labels.remove(name);
            } else {
                self.keys.labels.insert(name.to_owned(), scalar(value));
            }
        }
    }

    fn clear_if_replaced(&mut self, path: &str, key: &str, value: &Node) {
        let is_within = |it: &str| {
            it.strip_prefix(key)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        if self.replaces(path, value) {
            self.keys.values.retain(|it, _| !is_within(it));
            if is_within(CONSTRAINTS) {
                self.keys.constraints.clear();
            }
        }
    }

    /// Returns true if a value takes the place of earlier ones.
    fn replaces(&mut self, path: &str, value: &Node) -> bool {
        if value.replaces && self.is_merging_base {
            self.doubt.get_or_insert_with(|| {
                format!(
                    "{path}, line {}: an extended service has !reset or !override, and an earlier file has the section too",
                    value.line
                )
            });
        }
        value.replaces
    }

    /// Follows a reference in the file `from`.
    fn other_file(&mut self, from: &str, directory: &str, reference: &Node, name: &str) {
        let written = scalar(reference);
        let directory = if written.starts_with('/') {
            ""
        } else {
            directory
        };
        let path = paths::clean(&paths::join(directory, &written));
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        if !self.file(&path, parent, name) {
            self.doubt.get_or_insert_with(|| {
                format!(
                    "{from}, line {}: {written} is not a readable local file",
                    reference.line
                )
            });
        }
    }

    /// Returns a file's documents. An invalid file has none, and leaves a doubt.
    fn open(&mut self, path: &str) -> Option<Vec<Rc<Node>>> {
        self.opened += 1;
        let loaded = if self.opened > MAX_FILES {
            Err(format!(
                "{path} is reached after more than {MAX_FILES} uses of include and extends"
            ))
        } else if let Some(documents) = self.loaded.get(path) {
            Ok(documents.clone())
        } else {
            let text = (self.read_text)(path)?;
            match text.len() > FILE_MAX_BYTES {
                true => Err(format!(
                    "{path} is larger than {} MiB",
                    FILE_MAX_BYTES >> 20
                )),
                false => (self.loader.load(&text)).map_err(|error| format!("{path}, {error}")),
            }
        };
        let documents = loaded.unwrap_or_else(|why| {
            self.doubt.get_or_insert(why);
            Vec::new()
        });
        self.loaded.insert(path.to_owned(), documents.clone());
        Some(documents)
    }
}

fn scalar(value: &Node) -> String {
    value.text().unwrap_or_default().to_owned()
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
    fn tags_replace_what_earlier_files_have_set() {
        for (section, expected) in [
            ("!reset {}", (0, 0, 0)),
            ("!override {mode: global}", (0, 0, 1)),
            ("{labels: !override {c: 1}}", (1, 1, 3)),
            ("{labels: {a: !reset null}}", (1, 1, 3)),
            ("{placement: !reset {}}", (2, 0, 2)),
            ("{placement: {constraints: !override [a==b]}}", (2, 1, 3)),
            ("{replicas: 3}, ports: !reset []", (2, 1, 3)),
        ] {
            let later = format!("services: {{web: {{deploy: {section}}}}}");
            let it = keys(&[("a", BASE), ("b", &later)]).unwrap();
            let counts = (it.labels.len(), it.constraints.len(), it.values.len());
            assert_eq!((counts, it.doubt), (expected, None), "{section}");
        }
    }

    #[test]
    fn a_large_file_is_read_whole() {
        let large = format!("#{}\n{BASE}", "x".repeat(5 << 20));
        assert_eq!(keys(&[("a", &large)]), keys(&[("a", BASE)]));
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        let long = "x".repeat(MAX_BYTES);
        let long = format!("services: {{web: {{deploy: {{mode: {long}}}}}}}");
        let large = "#".repeat(FILE_MAX_BYTES + 1);
        for (text, expected) in [
            ("services:\n a: b: c", "/p/a, line 2: mapping values"),
            ("include: [a]", "more than 200 uses"),
            ("\ninclude: [$OTHER]", "/p/a, line 2: $OTHER is not"),
            (long.as_str(), "larger than 16 KiB"),
            (large.as_str(), "/p/a is larger than 16 MiB"),
        ] {
            let doubt = keys(&[("a", text)]).unwrap().doubt.unwrap();
            assert!(doubt.contains(expected), "{doubt}");
        }
    }
}

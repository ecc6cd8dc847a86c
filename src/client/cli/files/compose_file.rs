//! Finds the paths that a Compose project binds.
//!
//! Compose creates containers in any order, and each create shows only its own binds. But whether a read-only path is
//! another service's output, and which node suits the project, must be known from the first one on. The result is a
//! hint: the client's environment and profiles are unknown, and `include` and `extends` are not followed.

use std::collections::BTreeMap;
use std::io::Read as _;

use flotilla_model::files::{Layout, Project, paths};

use super::drives::{native, portable};
use super::yaml::{Loader, Node};

/// The size of the largest file that is parsed.
pub(super) const FILE_MAX_BYTES: usize = 16 << 20;

/// Reads a project's Compose files and its `.env`.
pub(super) fn layout(project: &Project, is_visible: impl Fn(&str) -> bool) -> Layout {
    let read = |path: &str| read_text(path, &is_visible).filter(|it| it.len() <= FILE_MAX_BYTES);
    let environment = read(&paths::join(&project.directory, ".env")).unwrap_or_default();
    parse(
        &project.directory,
        &environment,
        project.files.iter().map(|file| read(file)),
    )
}

/// Returns the text of a regular file. It is incomplete if it is longer than [`FILE_MAX_BYTES`].
pub(super) fn read_text(path: &str, is_visible: &dyn Fn(&str) -> bool) -> Option<String> {
    // Opening a pipe would block.
    std::fs::metadata(native(path))
        .ok()
        .filter(|it| it.is_file() && path.starts_with('/') && is_visible(path))?;
    let mut bytes = Vec::new();
    std::fs::File::open(native(path))
        .ok()?
        .take(FILE_MAX_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn parse(
    directory: &str,
    environment: &str,
    files: impl Iterator<Item = Option<String>>,
) -> Layout {
    let pairs = environment
        .trim_start_matches('\u{feff}')
        .lines()
        .filter_map(|line| line.split_once('='));
    let pairs = pairs.map(|(key, value)| {
        let value = value.split(" #").next().unwrap_or_default();
        (
            key.trim().trim_start_matches("export "),
            value.trim().trim_matches(['"', '\'']),
        )
    });
    let mut reader = Reader {
        directory,
        variables: pairs.chain([("PWD", ".")]).collect(),
        layout: Layout {
            is_complete: true,
            ..Layout::default()
        },
    };
    let mut loader = Loader::default();
    for text in files {
        let documents = text.and_then(|text| loader.load(&text).ok());
        reader.layout.is_complete &= documents.is_some();
        documents
            .iter()
            .flatten()
            .for_each(|document| reader.document(document));
    }
    reader.layout
}

struct Reader<'a> {
    directory: &'a str,
    variables: BTreeMap<&'a str, &'a str>,
    layout: Layout,
}

impl Reader<'_> {
    fn document(&mut self, document: &Node) {
        let section = |name: &str| {
            let members = document.get(name).map(Node::members);
            members.unwrap_or_default().into_values()
        };
        self.layout.is_complete &= document.get("include").is_none();
        for service in section("services") {
            // A service with profiles may never be created.
            let is_active = service.get("profiles").is_none();
            self.layout.is_complete &= is_active && service.get("extends").is_none();
            for volume in service.get("volumes").into_iter().flat_map(Node::list) {
                let writable = self.volume(volume);
                self.layout.writable.extend(writable.filter(|_| is_active));
            }
        }
        for name in ["secrets", "configs"] {
            for file in section(name).filter_map(|it| it.get("file")?.text()) {
                let path = self.interpolate(file).and_then(|file| self.add(&file));
                self.layout
                    .secrets
                    .extend(path.filter(|_| name == "secrets"));
            }
        }
    }

    /// Adds the source of a bind, and returns it if it is writable.
    fn volume(&mut self, volume: &Node) -> Option<String> {
        if let Some(text) = volume.text() {
            let text = portable(&self.interpolate(text)?);
            let (source, rest) = text
                .split_once(':')
                .filter(|_| text.starts_with(['.', '/', '~']))?;
            return self
                .add(source)
                .filter(|_| rest.split([':', ',']).all(|option| option != "ro"));
        }
        volume.get("type")?.text().filter(|kind| *kind == "bind")?;
        let source = self.interpolate(volume.get("source")?.text()?)?;
        self.add(&source).filter(|_| {
            volume
                .get("read_only")
                .is_none_or(|it| it.text() == Some("false"))
        })
    }

    fn add(&mut self, source: &str) -> Option<String> {
        if source.starts_with('~') {
            self.layout.is_complete = false;
            return None;
        }
        let source = &portable(source).replace(std::path::MAIN_SEPARATOR, "/");
        let is_relative = !source.starts_with('/');
        let path = paths::clean(&paths::join(
            if is_relative { self.directory } else { "" },
            source,
        ));
        self.layout
            .relative
            .extend(is_relative.then(|| path.clone()));
        self.layout.bound.insert(path.clone());
        Some(path)
    }

    /// Replaces variables with their values in `.env`, or with their defaults.
    fn interpolate(&mut self, text: &str) -> Option<String> {
        let mut parts = text.split('$');
        let mut result = parts.next()?.to_owned();
        for part in parts {
            self.layout.is_complete = false;
            let name_end = |text: &str| {
                text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_')
                    .unwrap_or(text.len())
            };
            let (variable, rest) = match part.strip_prefix('{') {
                Some(braced) => braced.split_once('}')?,
                None => part.split_at(name_end(part)),
            };
            let (name, modifier) = variable.split_at(name_end(variable));
            let value = self
                .variables
                .get(name)
                .copied()
                .filter(|value| !value.is_empty());
            result.extend([
                value.or(modifier.trim_start_matches(':').strip_prefix('-'))?,
                rest,
            ]);
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "x-base: &base
  volumes: ['./out:/out']
services:
  a: {<<: [*base]}
  b:
    volumes:
      - named:/n
      - /anonymous
      - ../conf/:/c:z,ro
      - {type: bind, source: /srv, target: /s}
      - {type: bind, source: long, target: /l, read_only: true}
secrets:
  key: {file: key.txt}
";

    fn read(text: &str) -> Layout {
        parse(
            "/h/p",
            "export DATA=\"./data\" # here\r\n",
            [Some(text.to_owned())].into_iter(),
        )
    }

    #[test]
    fn binds_are_found_in_every_notation() {
        let layout = read(FILE);
        assert!(layout.is_complete);
        assert_eq!(
            Vec::from_iter(&layout.relative),
            ["/h/conf", "/h/p/key.txt", "/h/p/long", "/h/p/out"]
        );
        assert_eq!(Vec::from_iter(&layout.writable), ["/h/p/out", "/srv"]);
        assert_eq!(Vec::from_iter(&layout.secrets), ["/h/p/key.txt"]);
        assert_eq!(
            read(&format!("\u{feff}{}", FILE.replace('\n', "\r\n"))),
            layout
        );
    }

    #[test]
    fn what_depends_on_the_environment_or_other_files_is_incomplete() {
        let layout =
            read("services: {a: {volumes: ['$DATA/db:/a', '${LOGS:-./logs}:/b', '${UNSET}:/c']}}");
        assert_eq!(
            Vec::from_iter(&layout.writable),
            ["/h/p/data/db", "/h/p/logs"]
        );
        assert!(!layout.is_complete);
        for text in [
            "include: [a.yml]",
            "services: {a: {extends: b}}",
            "services: [",
        ] {
            assert!(!read(text).is_complete, "{text}");
        }
    }
}

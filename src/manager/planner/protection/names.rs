//! Resolves the paths by which users know data directories to volumes.
//!
//! **Invariant**: a request that changes a volume never resolves to another project's data.

use std::collections::BTreeMap;

use api_compat::extensions::labels;
use flotilla_model::files::Origin;
use flotilla_state::{Cluster, uploads};

/// Data directories by the names of their volumes.
pub type Directories = BTreeMap<String, Origin>;

/// A path that does not identify one data directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// No data directory matches it.
    #[error("no data directory is known at {0}")]
    Unknown(String),
    /// Several match it, or the only match is a guess.
    #[error(
        "{reference} does not identify a data directory: use {}",
        .candidates.join(" or ")
    )]
    Ambiguous {
        /// The path.
        reference: String,
        /// An unambiguous reference for each match.
        candidates: Vec<String>,
    },
}

/// Returns the data directories that the cluster knows, including those whose data is lost.
pub fn recorded(cluster: &Cluster) -> Directories {
    let all = uploads::data_volumes(cluster);
    all.filter_map(|it| Some((it.spec.name.clone(), origin(it.spec.labels.as_ref()?)?)))
        .collect()
}

/// Returns the data directory that a volume with these labels stands for.
pub fn origin(labels: &BTreeMap<String, String>) -> Option<Origin> {
    serde_json::from_str(labels.get(labels::FILES)?).ok()
}

/// Returns the reference that resolves to a data directory from anywhere: `PROJECT:./PATH`, or an absolute path.
pub fn reference_to(origin: &Origin) -> String {
    match &*origin.project {
        "" => origin.source.clone(),
        project => format!("{project}:{}", origin.path),
    }
}

/// Returns true if a reference is a path rather than the name of a volume.
pub fn is_path(reference: &str) -> bool {
    reference.starts_with('/') || reference.contains(":.") || reference.contains(":/")
}

/// Returns the volume of the data directory at this path. That may be in another checkout of its project. With
/// `may_guess`, the checkout's directory need not be named after the project.
pub fn resolve(all: &Directories, reference: &str, may_guess: bool) -> Result<String, PathError> {
    let matching = |is_match: &dyn Fn(&Origin) -> bool| {
        Vec::from_iter(all.iter().filter(|(_, origin)| is_match(origin)))
    };
    let given = reference.trim_end_matches('/');
    let exact = matching(&|it| it.source == given || reference_to(it) == given);
    let same_project = matching(&|it| project_at(given, it).as_ref() == Some(&it.project));
    let same_path = matching(&|it| project_at(given, it).is_some());
    let found = [&exact, &same_project]
        .into_iter()
        .find(|it| !it.is_empty());
    match (found.unwrap_or(&same_path).as_slice(), found) {
        ([], _) => Err(PathError::Unknown(reference.to_owned())),
        ([(volume, _)], found) if found.is_some() || may_guess => Ok((*volume).clone()),
        (several, found) => {
            // Directories of different teams, or of one path in several projects, have the same reference.
            let name = |(volume, origin): &(&String, &Origin)| match found {
                Some(_) => (*volume).clone(),
                None => reference_to(origin),
            };
            Err(PathError::Ambiguous {
                reference: reference.to_owned(),
                candidates: several.iter().map(name).collect(),
            })
        }
    }
}

/// Returns the default name of the project in whose directory `path` would be this data directory.
fn project_at(path: &str, origin: &Origin) -> Option<String> {
    let directory = path.strip_suffix(origin.path.strip_prefix('.')?)?;
    let name = directory.strip_prefix('/')?.rsplit('/').next()?;
    let is_invalid = |it: char| !(it.is_ascii_alphanumeric() || "-_".contains(it));
    let name = name.to_ascii_lowercase().replace(is_invalid, "");
    Some(name.trim_start_matches(['-', '_']).to_owned())
}

#[cfg(test)]
mod tests {
    use flotilla_model::files::Project;

    use super::*;

    #[test]
    fn any_checkout_finds_its_data_and_only_a_read_is_guessed() {
        let all = [("shop", "data"), ("shop", "db"), ("blog", "data")].map(|(name, path)| {
            let project = Project {
                name: name.to_owned(),
                directory: format!("/srv/{name}"),
                files: Default::default(),
                service: Default::default(),
            };
            let origin = Origin::new(&format!("/srv/{name}/{path}"), Some(&project));
            (format!("{name}-{path}"), origin)
        });
        let rows = [
            ("/srv/shop/data", false, Ok("shop-data")),
            ("/home/me/Shop/data", false, Ok("shop-data")),
            ("blog:./data/", false, Ok("blog-data")),
            ("/tmp/clone/db", true, Ok("shop-db")),
            ("/tmp/clone/db", false, Err("use shop:./db")),
            (
                "/tmp/clone/data",
                true,
                Err("use blog:./data or shop:./data"),
            ),
            ("/srv/shop/mydata", true, Err("no data directory")),
            ("wiki:./db", true, Err("no data directory")),
        ];
        for (reference, may_guess, expected) in rows {
            let found = resolve(&all.clone().into(), reference, may_guess);
            let is_expected = match (&found, expected) {
                (Ok(found), Ok(expected)) => found == expected,
                (Err(why), Err(expected)) => why.to_string().contains(expected),
                _ => false,
            };
            assert!(is_path(reference) && is_expected, "{reference}: {found:?}");
        }
    }
}

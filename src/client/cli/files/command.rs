//! `flotilla files`: lists, downloads, updates and removes the data that containers have written to bound paths.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{FILES, StoredKind, StoredPath};
use flotilla_model::files::paths;
use flotilla_model::resources::Memory;

use super::checkout;
use super::drives::{native, portable};
use super::pull::pull;
use crate::command::with_client;
use crate::node_table::aligned;
use crate::rollout::warn;
use crate::{Error, Target};

/// The arguments of `flotilla files`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct StoredFiles {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the data that the cluster stores for bind mounts
    #[command(visible_alias = "list")]
    Ls {
        /// Also list uploads, which are removed automatically
        #[arg(short, long)]
        all: bool,

        /// Only print names
        #[arg(short, long)]
        quiet: bool,

        /// Only list the data of this Compose project or stack
        #[arg(short, long, value_name = "NAME", conflicts_with = "all")]
        project: Option<String>,
    },
    /// Download data. For a consistent copy of a database, stop its container first
    Pull {
        /// Bound path, such as ./data, or a name from `flotilla files ls`
        data: String,

        /// Path to create, which must be missing or empty [default: the bound path]
        destination: Option<PathBuf>,
    },
    /// Apply local edits to the files that no container has changed, and list the conflicts
    ///
    /// Running containers see the new files at once. Do not push the directory of a database.
    Push {
        /// Bound path, such as ./jobs, or a name from `flotilla files ls`
        data: String,
        /// Local path with the edits [default: the bound path]
        source: Option<PathBuf>,
        /// Only list the edits and the conflicts
        #[arg(long)]
        dry_run: bool,
    },
    /// Permanently remove data that no container mounts
    #[command(visible_alias = "remove")]
    Rm {
        /// Bound paths, or names from `flotilla files ls`
        #[arg(required_unless_present = "project")]
        data: Vec<String>,

        /// Remove the data of this Compose project or stack: all of it, or only the given paths
        #[arg(short, long, value_name = "NAME")]
        project: Option<String>,
    },
}

const EXAMPLES: &str = "\
Examples:
  Copy what a project has written to ./data:
    flotilla files pull ./data ./data.copy
  Deploy the edits to a directory in which a container keeps a cache:
    flotilla files push ./jobs

  Start again from the local ./data:
    docker compose down && flotilla files rm ./data && docker compose up -d

  Remove all data of a project:
    flotilla files rm --project shop";

impl StoredFiles {
    /// Runs the command, and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            let mut stored: Vec<StoredPath> = client.get(FILES).await?;
            stored.retain(|it| {
                it.kind == StoredKind::Data || matches!(self.command, Command::Ls { all: true, .. })
            });
            if let Command::Ls {
                project: Some(name),
                ..
            }
            | Command::Rm {
                project: Some(name),
                ..
            } = &self.command
            {
                // Compose lowercases the names of projects.
                let name = name.trim();
                stored.retain(|it| !name.is_empty() && it.project.eq_ignore_ascii_case(name));
            }
            match &self.command {
                Command::Ls { quiet: true, .. } => stored
                    .iter()
                    .try_for_each(|it| writeln!(out, "{}", it.name))?,
                Command::Ls { .. } => write!(out, "{}", table(&stored))?,
                Command::Pull { data, destination } => {
                    let found = find(&stored, data)?;
                    let destination =
                        local_path(found, data, destination.as_deref(), "destination")?;
                    let inner = nested(&stored, found);
                    pull(client, found, &inner, &std::path::absolute(destination)?).await?;
                    writeln!(out, "{}", destination.display())?;
                }
                Command::Push {
                    data,
                    source,
                    dry_run,
                } => {
                    let found = find(&stored, data)?;
                    let source = local_path(found, data, source.as_deref(), "source")?;
                    warn_of_nested(nested(&stored, found), "push");
                    Box::pin(super::edits::push(
                        client,
                        &found.name,
                        source,
                        *dry_run,
                        out,
                    ))
                    .await
                    .map_err(Error::Failed)?;
                }
                Command::Rm { data, project } => {
                    let found = data.iter().map(|it| find(&stored, it));
                    let found = match (project, data.is_empty()) {
                        (Some(name), _) if stored.is_empty() => {
                            return Err(no_data(&format!("project {name}")).into());
                        }
                        (_, true) => stored.iter().collect(),
                        (_, false) => found.collect::<io::Result<Vec<_>>>()?,
                    };
                    let client = client.with_long_timeout();
                    let mut failed = Vec::new();
                    for data in &found {
                        let mut inner = nested(&stored, data);
                        inner.retain(|(_, it)| found.iter().all(|removed| removed.name != it.name));
                        warn_of_nested(inner, "remove");
                        match client.delete(&format!("{FILES}/{}", data.name)).await {
                            Ok(()) => writeln!(out, "{}", data.name)?,
                            Err(error) => failed.push(error),
                        }
                    }
                    if !failed.is_empty() {
                        return Err(Error::Some(failed));
                    }
                }
            }
            Ok(())
        })
    }
}

/// Returns the path that the user has named. The manager does not get to choose a local path.
fn local_path<'a>(
    found: &StoredPath,
    reference: &'a str,
    given: Option<&'a Path>,
    role: &str,
) -> io::Result<&'a Path> {
    let path = given.or((found.name != reference).then(|| Path::new(reference)));
    path.ok_or_else(|| io::Error::other(format!("name a {role}, such as {}", found.source)))
}

fn find<'a>(stored: &'a [StoredPath], reference: &str) -> io::Result<&'a StoredPath> {
    // Compose sends paths below `$PWD`, which may lead through a link.
    let resolved = |path: &Path| {
        let path = native(&paths::clean(&portable(&path.to_string_lossy())));
        path.ancestors()
            .find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)))
            .unwrap_or_else(|| path.clone())
    };
    let path = resolved(&std::path::absolute(reference)?);
    let is_at = |source: &str| resolved(Path::new(source)) == path;
    let mut found: Vec<_> = stored
        .iter()
        .filter(|it| it.name == reference || is_at(&it.source))
        .collect();
    if found.is_empty() {
        let text = paths::clean(&portable(
            &std::path::absolute(reference)?.to_string_lossy(),
        ));
        let here = checkout::around(&text, &|_| true);
        found.extend(stored.iter().filter(|it| {
            let own = here.iter().filter(|(name, _)| *name == it.project);
            let mut directories = own.map(|(_, directory)| directory).chain(&it.checkouts);
            !it.path.is_empty()
                && directories.any(|directory| is_at(&paths::join(directory, &it.path)))
        }));
    }
    match found[..] {
        [one] => Ok(one),
        [] => Err(no_data(reference)),
        _ => Err(io::Error::other(format!(
            "several projects have data for {reference}: use a name from `flotilla files ls`"
        ))),
    }
}

fn no_data(owner: &str) -> io::Error {
    io::Error::other(format!(
        "no data is stored for {owner}: see `flotilla files ls`"
    ))
}

/// Returns the data inside a directory that has its own volume, each with its relative path. A directory precedes those in it.
fn nested<'a>(stored: &'a [StoredPath], outer: &StoredPath) -> Vec<(&'a str, &'a StoredPath)> {
    let own = stored.iter().filter(|it| it.project == outer.project);
    let inner = own.filter_map(|it| {
        // Their sources may be in different checkouts.
        let relative = paths::below(&it.path, &outer.path)
            .filter(|rest| !rest.is_empty() && !rest.starts_with("../"));
        Some((relative.or(paths::below(&it.source, &outer.source))?, it))
    });
    let mut inner = Vec::from_iter(inner.filter(|(path, _)| !path.is_empty()));
    inner.sort_by_key(|(path, _)| *path);
    inner
}

/// Names the data inside a directory that a command has left out.
fn warn_of_nested<'a>(inner: impl IntoIterator<Item = (&'a str, &'a StoredPath)>, verb: &str) {
    let text = |(_, it): (_, &StoredPath)| {
        let source = it.source.replace(char::is_control, "?");
        format!("{source} is stored separately, and is not included: {verb} it too")
    };
    warn(&Vec::from_iter(inner.into_iter().map(text)));
}

fn table(stored: &[StoredPath]) -> String {
    let row = |it: &StoredPath| {
        let (name, kind) = match it.bytes {
            Some(bytes) => (
                format!("{:.12}", it.name),
                format!("upload ({})", Memory(bytes)),
            ),
            None => (it.name.clone(), "data".to_owned()),
        };
        let location = if it.nodes.is_empty() {
            "managers".to_owned()
        } else {
            it.nodes.join(",")
        };
        [name, kind, it.project.clone(), it.source.clone(), location]
            .map(|text| text.replace(char::is_control, "?"))
    };
    let header = ["NAME", "KIND", "PROJECT", "PATH", "LOCATION"].map(str::to_owned);
    let rows: Vec<_> = std::iter::once(header)
        .chain(stored.iter().map(row))
        .collect();
    aligned(&rows, &[0, 1, 2, 3, 4])
}

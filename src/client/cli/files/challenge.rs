//! Responds to a manager's requests for the client's files.
//!
//! **Invariant**: a manager gets the content of a path only if the client's create or its Compose file binds that path. For a
//! restart, a Compose file in a directory above the path must bind it writably.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use api_compat::json::view::View;
use flotilla_model::files::{
    Bind, Challenge, Description, Limits, MANAGER_MAX_BYTES, Need, Project, Report, Source, paths,
};
use tokio::task::spawn_blocking;

use super::drives::native;
use super::scan::{self, Scan};
use super::{checkout, compose_file, deploy_section, edits, upload, volume_section};
use crate::connect::Managers;

/// Returns true if a path is the same file for this process as for the client.
pub(crate) type Visibility = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Adds what a manager needs to the report for a request with this body. `managers` is awaited only if it is needed.
pub(crate) async fn respond(
    challenge: Challenge,
    body: &[u8],
    report: &mut Report,
    is_visible: Visibility,
    managers: impl Future<Output = Result<Managers>>,
) -> Result<()> {
    let Challenge { salt, limits, need } = challenge;
    report.edits.get_or_insert_default();
    match need {
        Need::Edits(volumes) => {
            let managers = managers.await?;
            for (source, volume) in volumes {
                let is_bound = report
                    .description
                    .as_ref()
                    .is_some_and(|known| known.sources.contains_key(&source));
                ensure!(is_visible(&source), "cannot read {source}");
                let found = edits::find(
                    &managers,
                    &volume,
                    &source,
                    limits,
                    is_bound.then_some(salt),
                )
                .await;
                report.edits.get_or_insert_default().insert(source, found);
            }
        }
        Need::Description => {
            let body = View::parse(body)?;
            let binds = [Bind::all(body), Bind::of_service(body)].concat();
            let project = Project::of(body);
            report.description = Some(
                spawn_blocking(move || describe(&binds, project.as_ref(), &*is_visible)).await?,
            );
        }
        Need::Volumes(projects) => {
            let volumes = spawn_blocking(move || {
                let read = |files: String| {
                    let declared = volume_section::read(files.split(','), &*is_visible);
                    (files, declared)
                };
                projects.into_iter().map(read).collect()
            });
            report.volumes = Some(volumes.await?);
        }
        Need::WritablePaths { directory, files } => {
            let describing = move || describe_writable(&directory, files, &*is_visible);
            report.description = Some(spawn_blocking(describing).await?);
        }
        Need::Changes(mut checks) => {
            let changed = spawn_blocking(move || {
                checks.retain(|check| {
                    is_visible(&check.source) && scan::has_changed(check, salt, limits)
                });
                checks
            });
            report.changed = Some(changed.await?);
        }
        Need::Content { upload, compare } => {
            for path in upload.iter().map(|it| &it.source).chain(&compare) {
                let is_bound = report
                    .description
                    .as_ref()
                    .is_some_and(|it| it.sources.contains_key(path));
                ensure!(
                    is_bound,
                    "the manager asked for {path}, which the container does not bind"
                );
            }
            for path in compare {
                let root = path.clone();
                let limits = Limits {
                    bytes: MANAGER_MAX_BYTES,
                    ..limits
                };
                let manifest = spawn_blocking(move || Scan::new(&root, limits)?.manifest()).await?;
                report
                    .contents
                    .insert(path, manifest.ok().map(|it| it.contents()));
            }
            if upload.is_empty() {
                return Ok(());
            }
            // All limits are checked before anything is sent.
            let scanning = move || {
                upload
                    .into_iter()
                    .map(|it| Ok((Scan::new(&it.source, limits)?, it)))
                    .collect::<Result<Vec<_>>>()
            };
            let scans = spawn_blocking(scanning).await??;
            let managers = managers.await?;
            for (scan, wanted) in scans {
                let version = upload::ensure(&managers, &wanted, scan, salt).await?;
                report.uploads.insert(wanted.source, version);
            }
        }
    }
    Ok(())
}

fn describe(
    binds: &[Bind],
    project: Option<&Project>,
    is_visible: &dyn Fn(&str) -> bool,
) -> Description {
    // The request was relayed from another machine, or comes from a container.
    if project.is_some_and(|it| !native(&it.directory).is_dir()) {
        return Description::default();
    }
    let layout = project
        .map(|it| compose_file::layout(it, is_visible))
        .unwrap_or_default();
    let own = binds.iter().map(|bind| &bind.source);
    let related = layout
        .writable
        .iter()
        .filter(|path| own.clone().any(|source| paths::overlap(source, path)));
    let source = |path: &String| {
        let is_inside =
            |it: &&Path| project.is_none_or(|project| !native(&project.directory).starts_with(it));
        let is_linked = native(path)
            .ancestors()
            .take_while(is_inside)
            .any(Path::is_symlink);
        (
            path.clone(),
            Source {
                kind: scan::kind(path),
                is_linked,
            },
        )
    };
    let sources = own
        .clone()
        .chain(related)
        .filter(|path| is_visible(path))
        .map(source)
        .collect();
    let deploy = project.and_then(|project| {
        deploy_section::read(project, &|path| compose_file::read_text(path, is_visible))
    });
    let checkouts = binds
        .iter()
        .filter(|_| project.is_none())
        .filter_map(|bind| checkout::around(&bind.source, is_visible))
        .collect();
    let volumes = project
        .map(|it| volume_section::read(it.files.iter().map(String::as_str), is_visible))
        .unwrap_or_default();
    Description {
        sources,
        layout,
        deploy,
        checkouts,
        volumes,
    }
}

/// Describes the writable binds inside a project's directory. The manager names the files, so they count only in their own directory.
fn describe_writable(
    directory: &str,
    mut files: Vec<String>,
    is_visible: &dyn Fn(&str) -> bool,
) -> Description {
    files.retain(|file| paths::parent(file) == directory && paths::clean(file) == *file);
    let project = Project {
        name: String::new(),
        service: String::new(),
        directory: directory.to_owned(),
        files,
    };
    let writable = compose_file::layout(&project, is_visible)
        .writable
        .into_iter();
    let sources = writable
        .filter(|path| paths::below(path, directory).is_some() && is_visible(path))
        .map(|path| {
            let source = Source {
                kind: scan::kind(&path),
                is_linked: native(&path).is_symlink(),
            };
            (path, source)
        });
    Description {
        sources: sources.collect(),
        ..Description::default()
    }
}

#[cfg(test)]
mod tests {
    use flotilla_model::files::Hasher;

    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_restart_offers_only_the_projects_writable_binds() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_str().unwrap();
        let file = format!("{root}/compose.yaml");
        let text = "services: {a: {volumes: ['./data:/d', './conf:/c:ro', '../other:/o']}}";
        std::fs::write(&file, text).unwrap();
        let offered = |directory: &str| {
            let description = describe_writable(directory, vec![file.clone()], &|_| true);
            Vec::from_iter(description.sources.into_keys()).join(" ")
        };
        assert_eq!(offered(root), format!("{root}/data"));
        assert_eq!(offered(&format!("{root}/elsewhere")), "");
    }

    #[tokio::test]
    async fn a_manager_gets_only_bound_paths() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_str().unwrap();
        let body = serde_json::json!({"HostConfig": {"Binds": [format!("{root}/conf:/conf")]}})
            .to_string();
        let compare = |path| Need::Content {
            upload: Vec::new(),
            compare: vec![format!("{root}/{path}")],
        };
        let mut report = Report::default();
        for (need, is_allowed) in [
            (compare("conf"), false),
            (Need::Description, true),
            (compare("conf"), true),
            (compare("conf/.."), false),
        ] {
            let challenge = Challenge {
                salt: Hasher::of(""),
                limits: Limits::default(),
                need,
            };
            let outcome = respond(
                challenge,
                body.as_bytes(),
                &mut report,
                Arc::new(|_| true),
                std::future::pending(),
            )
            .await;
            assert_eq!(outcome.is_ok(), is_allowed, "{outcome:?}");
        }
    }
}

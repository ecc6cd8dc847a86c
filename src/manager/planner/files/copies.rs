//! Finds the copies of a client's files that stand in for data.
//!
//! A create cannot know about a writable bind that comes later, unless the Compose file shows it. So a container may get a copy of
//! a path that then becomes data. Such a container is outdated, and neither it nor the data's writer may start beside the other.

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use flotilla_model::files::{FileMount, Project, Storage, paths};
use flotilla_model::inventory::Container;

use super::stored::Data;

/// Returns a container's project, if it has a directory.
pub fn project_of(container: &Container) -> Option<Project> {
    let name = container.label(labels::COMPOSE_PROJECT)?;
    let directory = container.label(labels::COMPOSE_DIRECTORY)?;
    let files = container.label(labels::COMPOSE_FILES).unwrap_or_default();
    (!name.is_empty() && directory.starts_with('/')).then(|| Project {
        name,
        service: container.label(labels::COMPOSE_SERVICE).unwrap_or_default(),
        directory: paths::clean(&directory),
        files: files.split(',').map(str::to_owned).collect(),
    })
}

/// Returns true for a mount that may stand in for data.
pub fn is_copy(mount: &FileMount) -> bool {
    matches!(mount.storage, Storage::Config | Storage::File)
}

/// Fails if a container has a copy where it would get data if it were created now. `data` has its paths in the project's directory.
pub fn check_current(
    name: &str,
    mounts: &[FileMount],
    project: Option<&Project>,
    data: &[Data],
) -> Result<(), ApiError> {
    let unmounted = data.iter().filter(|data| {
        !data.surrounds(project) && mounts.iter().all(|it| it.volume != data.volume)
    });
    for data in unmounted {
        let stale = mounts.iter().find(|it| {
            is_copy(it)
                && paths::overlap(&it.source, &data.origin.source)
                && !it.known_data.contains(&data.volume)
        });
        if let Some(mount) = stale {
            let fix = match project {
                Some(_) => "run `docker compose up -d` for its project, which recreates it",
                None => "create it again",
            };
            return Err(ApiError::conflict(format!(
                "container {name} has a copy of {}, and would not see what is written to {}, which became data later: {fix}",
                mount.origin.path, data.origin.path
            )));
        }
    }
    Ok(())
}

/// Fails if a service's upload would stand in for data. Its tasks may run on any node, so they cannot mount that.
pub fn check_service_bind(source: &str, data: &[Data]) -> Result<(), ApiError> {
    let is_hidden = |data: &&Data| {
        let root = &data.origin.source;
        paths::below(root, source).is_some()
            || (!data.origin.project.is_empty() && paths::below(source, root).is_some())
    };
    match data.iter().find(is_hidden) {
        Some(data) => Err(ApiError::conflict(format!(
            "a service gets only a copy of {source}, and would not see the data of {}, which is in volume {}: bind another path, or \
             keep the data in a named volume",
            data.origin.source, data.volume
        ))),
        None => Ok(()),
    }
}

//! The paths of a host that a team may mount.

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::files::{Bind, FileMount, paths};
use flotilla_model::{Grant, Team};

use super::{needs_grant, refusal};
use crate::scheduler::is_engine_socket;

/// Files that many Compose files mount read-only, and that reveal nothing.
const PUBLIC: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Returns true if the team may mount this clean path of a host.
pub fn is_granted(team: &Team, path: &str, is_read_only: bool) -> bool {
    let is_writable = |path: &str| {
        team.has(&Grant::Bind(path.to_owned()))
            || team.has(&Grant::BindEntries(paths::parent(path)))
    };
    let is_readable = team.grants.iter().any(
        |grant| matches!(grant, Grant::BindReadOnly(root) if paths::below(path, root).is_some()),
    );
    // An engine follows links, and the team can create them wherever it can write.
    let mut above = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
    if path != "/" && above.any(is_writable) {
        return false;
    }
    is_writable(path) || (is_read_only && (is_readable || PUBLIC.contains(&path)))
}

/// Returns a warning for each granted path that lies in a directory to which the team could write before.
pub(super) fn link_warnings(team: &Team) -> impl Iterator<Item = String> {
    let formerly_writable = team.withdrawn.iter().filter_map(|grant| match grant {
        Grant::Bind(path) | Grant::BindEntries(path) => Some(path),
        _ => None,
    });
    formerly_writable.filter_map(|written| {
        let grant = team.grants.iter().find(|grant| match grant {
            Grant::Bind(path) | Grant::BindEntries(path) => paths::below(path, written).is_some(),
            Grant::BindReadOnly(path) => {
                paths::below(path, written).is_some() || paths::below(written, path).is_some()
            }
            _ => false,
        })?;
        Some(format!(
            "the team could write to {written}, and the grant {grant} follows symbolic links there: check that it has left none"
        ))
    })
}

/// Fails if a create body mounts a path of its host that the team was not granted.
pub fn check(team: &Team, body: &[u8]) -> Result<(), ApiError> {
    let body = Json::parse(body).map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    let directory = body
        .get_folded("Labels")
        .and_then(|all| all.get(labels::COMPOSE_DIRECTORY)?.str());
    check_all(team, Bind::all(body).into_iter(), directory.as_deref())
}

/// Fails if the team was not granted one of these paths of a host. The Docker socket needs no grant, because the
/// team gets a [scoped one](crate::sockets). `project` is the directory of a Compose project on the client's machine.
pub fn check_all(
    team: &Team,
    mut binds: impl Iterator<Item = Bind>,
    project: Option<&str>,
) -> Result<(), ApiError> {
    let is_allowed =
        |it: &Bind| is_engine_socket(&it.source) || is_granted(team, &it.source, it.is_read_only);
    let Some(bind) = binds.find(|it| !is_allowed(it)) else {
        return Ok(());
    };
    let what = format!(
        "the bind mount of {:.200} (HostConfig.Binds or Mounts)",
        bind.source
    );
    let upload = "to use files of your own machine, run the client through `flotilla connect`";
    if project.is_some_and(|it| it.len() > 1 && paths::below(&bind.source, it).is_some()) {
        return Err(refusal(team, what, upload));
    }
    let mut refused = needs_grant(team, what, &grant_for(bind));
    refused.message += &format!(" if it is a path on the nodes; {upload}");
    Err(refused)
}

/// Returns the narrowest grant that allows a bind mount.
pub(super) fn grant_for(bind: Bind) -> Grant {
    if bind.is_read_only {
        Grant::BindReadOnly(bind.source)
    } else {
        Grant::Bind(bind.source)
    }
}

/// Fails if a mount of the client's files is a part of stored data. A container could have replaced that part with a
/// link to the host's files.
pub fn check_client_files(team: &Team, mounts: &[FileMount]) -> Result<(), ApiError> {
    match mounts.iter().find(|mount| !mount.subpath().is_empty()) {
        None => Ok(()),
        Some(FileMount { source, origin, .. }) => Err(refusal(
            team,
            format!(
                "the bind mount of {source} inside the writable {}",
                origin.source
            ),
            "mount the whole directory, or a path outside it",
        )),
    }
}

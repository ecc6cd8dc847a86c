//! Creates symbolic links in a container that has not started.

use api_compat::swarm::task_archive::{STAT, link_target};
use flotilla_engine::{Error, Host};
use flotilla_model::ContainerId;

/// In most images this is a link to `/run`. Docker 29.7.0 refuses to extract a file through it.
const VAR_RUN: &str = "/var/run";
/// The size of the name field in a tar header.
pub(crate) const MAX_PATH_BYTES: usize = 100;

/// Makes each of `paths` a link to `target`.
pub(crate) async fn create_links(
    host: &Host,
    id: ContainerId,
    paths: &[String],
    target: &str,
) -> Result<(), Error> {
    if paths.is_empty() {
        return Ok(());
    }
    let mut var_run = None;
    if paths.iter().any(|path| below_var_run(path).is_some()) {
        let stat = host.stat_path(&id, VAR_RUN).await?;
        var_run = stat
            .headers
            .get(STAT)
            .and_then(|it| link_target(it.as_bytes()));
    }
    let archive = archive(paths, var_run.as_deref(), target);
    host.upload_archive(&id, archive.into()).await.map(drop)
}

fn below_var_run(path: &str) -> Option<&str> {
    path.strip_prefix(VAR_RUN)?.strip_prefix('/')
}

/// Builds a tar archive of the links. `var_run` is the directory to which `/var/run` links. Paths that are too long are
/// skipped.
fn archive(paths: &[String], var_run: Option<&str>, target: &str) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for path in paths {
        let resolved = var_run.zip(below_var_run(path));
        let resolved = resolved.map(|(directory, rest)| format!("{directory}/{rest}"));
        let resolved = resolved.filter(|it| it.len() <= MAX_PATH_BYTES);
        let name = resolved.as_deref().unwrap_or(path).trim_start_matches('/');
        if name.len() >= MAX_PATH_BYTES {
            continue;
        }
        let mut header = tar::Header::new_ustar();
        // `set_path` would reject `..`, which is valid in a mount target.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(tar::EntryType::Symlink);
        header
            .set_link_name(target)
            .expect("the path of a socket is short");
        header.set_mode(0o777);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_cksum();
        archive
            .append(&header, std::io::empty())
            .expect("writing to memory cannot fail");
    }
    archive.into_inner().expect("writing to memory cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_entry_leads_through_a_link_at_var_run() {
        for (path, var_run, expected) in [
            ("/var/run/docker.sock", Some("/run"), "run/docker.sock\0"),
            ("/var/run/docker.sock", None, "var/run/docker.sock\0"),
            ("/var/runner/s", Some("/run"), "var/runner/s\0"),
        ] {
            let tar = archive(&[path.to_owned()], var_run, "/.flotilla/docker.sock");
            assert_eq!(tar.len(), 3 * 512);
            assert!(tar.starts_with(expected.as_bytes()), "{expected}");
            assert!(tar[157..].starts_with(b"/.flotilla/docker.sock\0"));
        }
    }
}

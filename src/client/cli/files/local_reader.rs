//! The child process through which a manager reads the files of a client on its Unix socket.
//!
//! **Invariant**: it opens no file of the client before it has the client's user and groups, and no capability that the
//! client lacks. It reports only paths that are the same files in the client's mount namespace.

use std::fs::{read, read_to_string};
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use flotilla_model::Endpoint;
use flotilla_model::files::{LocalRead, Process, paths};
use rustix::process::{Gid, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::challenge::{Visibility, respond};
use crate::connect::Managers;

/// Reads a [`LocalRead`] from standard input, and writes the report or the client's error message as JSON. Fails if it
/// cannot act as the client. Call it before any thread starts, because credentials change per thread.
pub fn read_for_local_client() -> Result<()> {
    let LocalRead {
        process,
        socket,
        body,
        challenge,
        mut report,
    } = serde_json::from_reader(io::stdin().lock())?;
    let client = format!("/proc/{}", process.pid);
    let command =
        read(format!("{client}/cmdline")).context("the client's process is not visible")?;
    ensure!(
        !is_relay(&String::from_utf8_lossy(&command)),
        "the client relays requests from another machine"
    );
    let is_visible = visibility(&client)?;
    assume_credentials(process, &client).context("cannot act as the client's user")?;
    let managers = async { Ok(Managers::at(Endpoint::Unix(socket)).await?) };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(respond(
        challenge,
        body.as_bytes(),
        &mut report,
        is_visible,
        managers,
    ));
    let outcome = outcome
        .map(|()| report)
        .map_err(|error| format!("{error:#}"));
    Ok(serde_json::to_writer(io::stdout().lock(), &outcome)?)
}

/// Returns true for `DOCKER_HOST=ssh://…`, a forwarded socket, and common proxies.
fn is_relay(command: &str) -> bool {
    let mut words = command.split(['\0', ' ', ':']);
    let program = words
        .next()
        .and_then(|path| path.rsplit('/').next())
        .unwrap_or_default();
    [
        "sshd",
        "sshd-session",
        "ssh",
        "dropbear",
        "tailscaled",
        "socat",
        "nc",
        "ncat",
        "haproxy",
        "nginx",
        "systemd-socket-proxyd",
    ]
    .contains(&program)
        || words.any(|word| word == "dial-stdio")
}

fn assume_credentials(process: Process, client: &str) -> Result<()> {
    let status = read_to_string(format!("{client}/status"))?;
    let field = |name| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_default()
            .split_whitespace()
    };
    ensure!(
        field("Uid:").nth(1) == Some(&process.uid.to_string()),
        "its process has ended"
    );
    let groups: Vec<_> = field("Groups:")
        .map(|id| id.parse().map(Gid::from_raw))
        .collect::<Result<_, _>>()?;
    let user = Uid::from_raw(process.uid);
    let group = Gid::from_raw(process.gid);
    // Capabilities in another user namespace do not apply to these files.
    let is_root =
        user.is_root() && read(format!("{client}/uid_map")).ok() == read("/proc/self/uid_map").ok();
    let theirs = field("CapEff:")
        .next()
        .filter(|_| is_root)
        .map_or(Ok(0), |it| u64::from_str_radix(it, 16))?;
    let theirs = CapabilitySet::from_bits_retain(theirs) & CapabilitySet::DAC_OVERRIDE;
    let changed = thread::set_thread_groups(&groups)
        .and_then(|()| thread::set_thread_res_gid(group, group, group))
        .and_then(|()| thread::set_thread_res_uid(user, user, user));
    if changed.is_err() && theirs.is_empty() {
        // An unprivileged manager can serve a client that may read all that it may read itself.
        let mut own = rustix::process::getgroups()?
            .into_iter()
            .chain([rustix::process::getegid()]);
        ensure!(
            rustix::process::geteuid() == user && own.all(|it| it == group || groups.contains(&it)),
            "not permitted"
        );
    }
    let kept = thread::capabilities(None)?.effective & theirs;
    Ok(thread::set_capabilities(
        None,
        CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        },
    )?)
}

/// The client may be in a container, and the manager may have a private `/tmp`.
fn visibility(client: &str) -> io::Result<Visibility> {
    let table = |process: &str| {
        read(format!("{process}/mountinfo")).map(|text| mounts(&String::from_utf8_lossy(&text)))
    };
    let own = table("/proc/self")?;
    let theirs = table(client)?;
    Ok(Arc::new(move |path| {
        let resolved = Path::new(path).ancestors().find_map(|existing| {
            let rest = paths::below(path, existing.to_str()?)?;
            Some(paths::join(existing.canonicalize().ok()?.to_str()?, rest))
        });
        is_same(&own, &theirs, path) && resolved.is_some_and(|path| is_same(&own, &theirs, &path))
    }))
}

struct Mount {
    device: String,
    /// The mounted directory of the device's file system.
    root: String,
    target: String,
}

fn mounts(table: &str) -> Vec<Mount> {
    let mount = |line: &str| {
        let unescape = |text: &str| {
            text.replace("\\040", " ")
                .replace("\\011", "\t")
                .replace("\\012", "\n")
                .replace("\\134", "\\")
        };
        let mut fields = line.split(' ').skip(2).map(unescape);
        Some(Mount {
            device: fields.next()?,
            root: fields.next()?,
            target: fields.next()?,
        })
    };
    table.lines().filter_map(mount).collect()
}

/// Returns true if a path and everything below it are in the same places in both mount tables.
fn is_same(own: &[Mount], theirs: &[Mount], path: &str) -> bool {
    let inner = own
        .iter()
        .chain(theirs)
        .map(|it| it.target.as_str())
        .filter(|it| paths::below(it, path).is_some());
    inner.chain([path]).all(|path| {
        let places = [own, theirs].map(|table| {
            let covering = table
                .iter()
                .filter_map(|it| Some((it, paths::below(path, &it.target)?)));
            // A later mount hides the deeper ones, but the table's order is not reliable, so both candidates must agree.
            let last = covering.clone().rfind(|(it, _)| it.target != "/");
            let deepest = covering.max_by_key(|(it, _)| it.target.len())?;
            Some(
                [deepest, last.unwrap_or(deepest)]
                    .map(|(it, rest)| (&it.device, paths::join(&it.root, rest))),
            )
        });
        places[0].is_some() && places[0] == places[1]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_both_namespaces_share_are_visible() {
        let host = "1 0 8:1 / / rw\n2 1 8:2 / /mnt/my\\040disk rw\n";
        let unit = format!("{host}3 1 8:1 /tmp/private /tmp rw\n4 1 8:1 /home /home ro");
        let masked = format!("{host}3 1 0:9 / /mnt rw\n4 1 0:9 / /home/p/keys rw");
        let container = "9 0 0:50 / / rw\n10 9 8:1 /home/p /home/p rw\n11 9 8:1 /srv /app rw";
        for (other, path, expected) in [
            (&*unit, "/home/p", true),
            (&unit, "/mnt/my disk/a", true),
            (&unit, "/tmp/p", false),
            (&masked, "/mnt/my disk/a", false),
            (&masked, "/home/p", false),
            (container, "/etc/shadow", false),
            (container, "/app", false),
            (container, "/home/p/conf", true),
            ("", "/home/p", false),
        ] {
            assert_eq!(
                is_same(&mounts(host), &mounts(other), path),
                expected,
                "{path} in {other}"
            );
        }
    }

    #[test]
    fn relays_are_recognised() {
        assert!(is_relay(
            "docker\0--host\0unix:///run/f.sock\0system\0dial-stdio\0"
        ));
        assert!(is_relay("sshd: root@notty"));
        assert!(!is_relay("/usr/bin/docker\0run\0nginx\0"));
    }
}

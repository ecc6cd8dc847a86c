//! Takes the ssh keys that `flotilla init` has authorised for managers off the hosts, once those managers are removed.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;

use anyhow::Result;
use flotilla_model::admin_api::Manager;

use super::host::SCRIPT;
use super::{Record, Ssh};

/// Revokes the keys of the managers that are only in `before`. The host of a removed manager is often gone, so a host that
/// does not respond is only reported.
pub(crate) async fn revoke_ssh_keys(
    record: &Record,
    (before, after): (&[Manager], &[Manager]),
    out: &mut dyn Write,
) -> Result<()> {
    let owners = former_owners(before, after);
    if owners.is_empty() {
        return Ok(());
    }
    let mut step = vec!["revoke_managers"];
    step.extend(owners.iter().map(String::as_str));
    let names = owners.iter().map(|it| format!("flotilla-manager@{it}"));
    let names = Vec::from_iter(names).join(", ");
    for target in &record.hosts {
        let ssh = Ssh::new(target.clone())?;
        match ssh.script(SCRIPT, &step).output().await {
            Ok(_) => writeln!(out, "{target}: revoked the ssh key {names}")?,
            Err(error) => writeln!(
                out,
                "WARNING: {target}: {error:#}. If this host returns, remove {names} from its ~/.ssh/authorized_keys"
            )?,
        }
    }
    Ok(())
}

/// Returns the IP addresses that have lost their manager. After a reinstall, its successor has the same one.
fn former_owners(before: &[Manager], after: &[Manager]) -> Vec<String> {
    let addresses = |all: &[Manager]| -> BTreeSet<_> {
        let sockets = all
            .iter()
            .filter_map(|it| it.address.as_ref()?.parse().ok());
        sockets.map(|it: SocketAddr| it.ip()).collect()
    };
    let former = &addresses(before) - &addresses(after);
    former.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_successor_keeps_the_key_of_its_host() {
        let managers = |addresses: &[&str]| -> Vec<Manager> {
            let one = |it| json!({"ID": "1", "Address": it, "Role": "voter", "Reachable": true});
            from_value(addresses.iter().map(one).collect()).unwrap()
        };
        let before = managers(&[
            "10.0.0.1:1",
            "10.0.0.1:1",
            "10.0.0.2:1",
            "[fd00::3]:1",
            "m4:1",
        ]);
        let after = managers(&["10.0.0.1:1"]);
        assert_eq!(former_owners(&before, &after), ["10.0.0.2", "fd00::3"]);
    }

    #[cfg(unix)]
    #[test]
    fn only_the_named_keys_are_revoked() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".ssh/authorized_keys");
        let kept = "ssh-ed25519 A me\nssh-ed25519 B flotilla-manager@10.0.0.10\n";
        std::fs::create_dir(home.path().join(".ssh")).unwrap();
        std::fs::write(
            &file,
            format!("{kept}ssh-ed25519 C flotilla-manager@10.0.0.1\n"),
        )
        .unwrap();
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", SCRIPT, "sh", "revoke_managers", "10.0.0.1"]);
        assert!(shell.env("HOME", home.path()).status().unwrap().success());
        assert_eq!(std::fs::read_to_string(file).unwrap(), kept);
    }
}

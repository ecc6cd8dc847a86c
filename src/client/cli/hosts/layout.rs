//! Decides which hosts run managers, how the managers reach the engines, and which settings they get.
//!
//! **Invariant**: a cluster is created only if no host has a manager.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_model::admin_api::JoinToken;
use flotilla_model::{Endpoint, SshTarget};
use serde_json::json;

use super::host::{Facts, check_one_cluster};

const MANAGER_PORT: u16 = 2376;

/// The roles and addresses of the hosts. Numbers are positions in their list.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// The address at which the other hosts reach each host.
    pub(super) addresses: Vec<IpAddr>,
    /// The endpoint of each host's engine.
    pub(super) engines: Vec<Endpoint>,
    /// The managers. Those that exist come first, and the others join the first.
    pub(super) managers: Vec<usize>,
    /// The lines for the managers' `known_hosts`.
    pub(super) known_hosts: String,
}

impl Layout {
    /// Decides for hosts with these facts. `addresses` overrides the addresses of the hosts that it names.
    pub(super) fn decide(
        hosts: &[&Facts],
        managers: Option<usize>,
        addresses: &[(String, IpAddr)],
    ) -> Result<Self> {
        check_one_cluster(hosts.iter().copied())?;
        let is_named = |host: &Facts, name: &str| host.name.eq_ignore_ascii_case(name);
        if let Some((name, _)) = addresses
            .iter()
            .find(|it| !hosts.iter().any(|host| is_named(host, &it.0)))
        {
            bail!("--address names {name}, which is not one of the hosts");
        }
        let mut layout = Self {
            addresses: Vec::new(),
            engines: Vec::new(),
            managers: choose_managers(hosts, managers)?,
            known_hosts: String::new(),
        };
        for host in hosts {
            let given = addresses.iter().find(|it| is_named(host, &it.0));
            layout.add(host, given.map(|it| it.1), hosts)?;
        }
        Ok(layout)
    }

    fn add(&mut self, host: &Facts, given: Option<IpAddr>, all: &[&Facts]) -> Result<()> {
        let name = &host.name;
        let advice = format!("give its address in the cluster's network with --address {name}=IP");
        ensure!(
            !host.has("engine-error"),
            "{name}: user {} cannot use Docker. Install Docker, and add the user to the group docker: {}",
            host.get("user"),
            host.get("engine-error")
        );
        let (seen, port) = host.server().unwrap_or(("", 22));
        let address = given
            .or(seen.parse().ok())
            .map(|it: IpAddr| it.to_canonical());
        let address = address.filter(|it| all.len() == 1 || !it.is_loopback());
        let address = address.with_context(|| {
            format!("the other hosts cannot reach {name} at `{seen}`: {advice}")
        })?;
        if let Some(other) = self.addresses.iter().position(|it| *it == address) {
            bail!(
                "{} and {name} both have the address {address}. If they are different hosts, {advice}",
                all[other].name
            );
        }
        ensure!(
            host.has("host-key"),
            "{name} has no public host key in /etc/ssh"
        );
        let port = Some(port).filter(|it| *it != 22);
        let known_as =
            port.map_or_else(|| address.to_string(), |port| format!("[{address}]:{port}"));
        let keys = host.all("host-key").iter();
        self.known_hosts
            .extend(keys.map(|key| format!("{known_as} {key}\n")));
        let target = SshTarget {
            user: Some(host.get("user").to_owned()),
            host: address.to_string(),
            port,
        };
        self.engines.push(format!("ssh://{target}").parse()?);
        self.addresses.push(address);
        Ok(())
    }

    /// Returns the address at which managers reach the manager on a host.
    pub(super) fn manager_address(&self, host: usize) -> String {
        SocketAddr::new(self.addresses[host], MANAGER_PORT).to_string()
    }

    /// Returns the settings of a new manager. Without a token, it creates the cluster.
    pub(super) fn settings(
        &self,
        host: usize,
        token: Option<&JoinToken>,
        more: &[(String, String)],
    ) -> String {
        let any = if self.addresses[host].is_ipv4() {
            "0.0.0.0"
        } else {
            "[::]"
        };
        let mut all = vec![
            (
                "listen",
                json!([
                    "unix:///run/flotilla.sock",
                    format!("tcp://{any}:{MANAGER_PORT}")
                ]),
            ),
            ("advertise", json!(self.manager_address(host))),
            ("ssh-config", json!("/etc/flotilla/ssh/config")),
            ("services", json!("on")),
        ];
        match token {
            Some(token) => all.extend([
                ("join", json!(token.address)),
                ("token", json!(token.token)),
            ]),
            // The default would be the local socket, which other managers cannot reach.
            None => all.push(("engine", json!([self.engines[host].to_string()]))),
        }
        all.retain(|(key, _)| more.iter().all(|it| it.0 != *key));
        all.extend(more.iter().map(|(key, value)| (&**key, json!(value))));
        // These JSON values are also TOML.
        all.iter()
            .map(|(key, value)| format!("{key} = {value}\n"))
            .collect()
    }
}

fn choose_managers(hosts: &[&Facts], count: Option<usize>) -> Result<Vec<usize>> {
    let count = count.unwrap_or(if hosts.len() < 3 { 1 } else { 3 });
    ensure!(count <= hosts.len(), "{count} managers need {count} hosts");
    let (mut managers, others): (Vec<_>, Vec<_>) =
        (0..hosts.len()).partition(|it| hosts[*it].has_manager());
    managers.extend(others.iter().take(count.saturating_sub(managers.len())));
    for host in managers.iter().map(|it| hosts[*it]) {
        let name = &host.name;
        host.check_root()?;
        ensure!(
            host.has("has-systemd"),
            "{name} cannot run a manager, because it does not use systemd"
        );
        ensure!(
            !host.has("is-uninstalling"),
            "{name} is partly uninstalled: run `flotilla uninstall` again first"
        );
        ensure!(
            !host.has("has-own-settings") && (host.has("cluster") || !host.has("is-running")),
            "{name} has a manager with settings that are not from `flotilla init`. To extend its cluster, use `flotilla \
             node add` and `flotilla manager token`"
        );
    }
    Ok(managers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each host is described by its facts beyond the usual ones, and gets the next name and address.
    fn decide(
        hosts: &[&str],
        managers: Option<usize>,
        addresses: &[(String, IpAddr)],
    ) -> Result<Layout> {
        let facts = hosts.iter().zip(1..).map(|(more, number)| {
            let usual = format!("user=me\nhas-systemd=1\nhost-key=type key{number}\nconnection=x 1 10.0.0.{number} 22");
            Facts::parse(&format!("h{number}"), &format!("Welcome\n{usual}\n{more}"))
        });
        let facts: Vec<_> = facts.collect();
        Layout::decide(&Vec::from_iter(&facts), managers, addresses)
    }

    #[test]
    fn existing_managers_come_first() {
        let managers = |hosts: &[&str], count| decide(hosts, count, &[]).unwrap().managers;
        assert_eq!(managers(&["", ""], None), [0]);
        assert_eq!(managers(&["", "", "", ""], None), [0, 1, 2]);
        // The first host was reinstalled, and must not create a second cluster.
        assert_eq!(managers(&["", "cluster=1", "cluster=1"], None), [1, 2, 0]);
        assert_eq!(managers(&["", "cluster=1", "cluster=1"], Some(1)), [1, 2]);
    }

    #[test]
    fn unsuitable_hosts_are_refused() {
        for (hosts, expected) in [
            (
                ["cluster=1", "cluster=2"],
                "h1 and h2 are managers of different clusters",
            ),
            (
                ["has-own-settings=1", ""],
                "settings that are not from `flotilla init`",
            ),
            (["", "is-running=1"], "h2 has a manager with settings"),
            (["cluster=1\nis-uninstalling=1", ""], "partly uninstalled"),
            (["", "engine-error=denied"], "h2: user me cannot use Docker"),
            (
                ["", "connection=x 1 10.0.0.1 22"],
                "h1 and h2 both have the address 10.0.0.1",
            ),
            (["connection=x 1 ::1 22", ""], "--address h1=IP"),
        ] {
            let error = decide(&hosts, None, &[]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(decide(&["", ""], Some(3), &[]).is_err());
    }

    #[test]
    fn managers_use_the_addresses_of_the_logins_unless_others_are_given() {
        let given = [("H2".to_owned(), "192.168.0.2".parse().unwrap())];
        let layout = decide(&["", "connection=x 1 10.0.0.2 2222"], None, &given).unwrap();
        assert_eq!(layout.engines[1].to_string(), "ssh://me@192.168.0.2:2222");
        assert_eq!(
            layout.known_hosts,
            "10.0.0.1 type key1\n[192.168.0.2]:2222 type key2\n"
        );
        assert_eq!(
            layout.settings(0, None, &[("services".to_owned(), "a\"b".to_owned())]),
            r#"listen = ["unix:///run/flotilla.sock","tcp://0.0.0.0:2376"]
advertise = "10.0.0.1:2376"
ssh-config = "/etc/flotilla/ssh/config"
engine = ["ssh://me@10.0.0.1"]
services = "a\"b"
"#
        );
    }
}

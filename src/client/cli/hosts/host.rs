//! A host that the user can log in to, with its facts and the steps of `host.sh`.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_model::{Endpoint, SshTarget};

use super::package::Package;
use super::ssh::{Script, Ssh};
use crate::address::{Address, Origin};
use crate::client::Client;
use crate::environment::ROOT_SOCKET;

pub(super) const SCRIPT: &str = include_str!("host.sh");

/// What a host has, as `host.sh` prints it.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// The host's name on the command line.
    pub(super) name: String,
    values: BTreeMap<String, Vec<String>>,
    /// Why the user cannot become root. The facts about the manager are then missing.
    pub(super) root_error: Option<String>,
}

impl Facts {
    /// Parses `KEY=VALUE` lines. Other lines are from the user's login scripts.
    pub(super) fn parse(name: &str, lines: &str) -> Self {
        let mut values = BTreeMap::<_, Vec<_>>::new();
        for (key, value) in lines.lines().filter_map(|line| line.split_once('=')) {
            values
                .entry(key.to_owned())
                .or_default()
                .push(value.trim().to_owned());
        }
        Self {
            name: name.to_owned(),
            values,
            root_error: None,
        }
    }

    /// Returns a fact, which is empty if the host has not printed it.
    pub(super) fn get(&self, key: &str) -> &str {
        self.all(key).last().map_or("", String::as_str)
    }

    pub(super) fn all(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        !self.get(key).is_empty()
    }

    /// Returns true if a manager belongs to a cluster. Its data directory may be another than the default.
    pub(super) fn has_manager(&self) -> bool {
        self.has("cluster") || self.has("is-running")
    }

    /// Returns true if the manager of this version is installed.
    pub(super) fn has_program(&self, version: &str) -> bool {
        self.has("has-unit") && self.get("version").split(' ').nth(1) == Some(version)
    }

    /// Returns the address and the port at which the host has accepted the login.
    pub(super) fn server(&self) -> Option<(&str, u16)> {
        let mut words = self.get("connection").split(' ').skip(2);
        Some((words.next()?, words.next()?.parse().ok()?))
    }

    /// Fails unless the user can become root.
    pub(super) fn check_root(&self) -> Result<()> {
        match &self.root_error {
            Some(why) => bail!(
                "{}: log in as root, or as a user with sudo and no password: {why}",
                self.name
            ),
            None => Ok(()),
        }
    }
}

/// Fails if the hosts' managers belong to several clusters.
pub(super) fn check_one_cluster<'a>(hosts: impl Iterator<Item = &'a Facts>) -> Result<()> {
    let members: Vec<_> = hosts.filter(|it| it.has("cluster")).collect();
    match members
        .windows(2)
        .find(|it| it[0].get("cluster") != it[1].get("cluster"))
    {
        Some(pair) => bail!(
            "{} and {} are managers of different clusters",
            pair[0].name,
            pair[1].name
        ),
        None => Ok(()),
    }
}

/// A host to which the user is logged in.
pub(super) struct Host {
    ssh: Ssh,
    pub(super) facts: Facts,
}

impl Host {
    /// Logs in, and reads the facts.
    pub(super) async fn open(target: &SshTarget, out: &mut dyn Write) -> Result<Self> {
        let name = SshTarget {
            user: None,
            ..target.clone()
        }
        .to_string();
        writeln!(out, "{name}: connecting")?;
        let mut host = Self {
            ssh: Ssh::new(target.clone())?,
            facts: Facts::parse(&name, ""),
        };
        let login = host.finish(host.as_user(&["describe_login"])).await?;
        host.facts = Facts::parse(&name, &login);
        ensure!(
            host.facts.get("system") == "Linux",
            "{name} does not run Linux"
        );
        match host.as_root(&["describe_manager"]).output().await {
            Ok(manager) => host.facts = Facts::parse(&name, &(login + &manager)),
            Err(error) => host.facts.root_error = Some(format!("{error:#}")),
        }
        // Otherwise a manager could go unnoticed.
        if host.facts.has("has-data") || host.facts.has("program") {
            host.facts.check_root()?;
        }
        Ok(host)
    }

    /// Opens hosts one at a time, so that the prompts of `ssh` do not mix.
    pub(super) async fn open_all(targets: &[SshTarget], out: &mut dyn Write) -> Result<Vec<Self>> {
        let mut hosts = Vec::new();
        for target in targets {
            hosts.push(Self::open(target, out).await?);
        }
        Ok(hosts)
    }

    pub(super) fn name(&self) -> &str {
        &self.facts.name
    }

    pub(super) const fn target(&self) -> &SshTarget {
        &self.ssh.target
    }

    /// Fails if a login needs a password or a passphrase. Clients of the manager cannot ask for one.
    pub(super) async fn check_login_without_prompt(&self) -> Result<()> {
        let checked = self.ssh.check_without_prompt().await;
        checked.with_context(|| {
            format!(
                "{}: ssh must log in without a prompt, so use a key or ssh-agent",
                self.name()
            )
        })
    }

    /// Returns a client for the manager on this host.
    pub(super) fn client(&self) -> Client {
        self.client_for_any_version().with_version_check()
    }

    /// Returns a client that also accepts a manager that is too old for other commands.
    pub(super) fn client_for_any_version(&self) -> Client {
        Client::new(Address {
            endpoint: manager_endpoint(self.target()),
            origin: Origin::Argument,
        })
    }

    /// Prepares a step that runs as the user who has logged in.
    pub(super) fn as_user(&self, step: &[&str]) -> Script<'_> {
        self.ssh.script(SCRIPT, step)
    }

    /// Prepares a step that runs as root.
    pub(super) fn as_root(&self, step: &[&str]) -> Script<'_> {
        match self.facts.get("uid") {
            "0" => self.as_user(step),
            _ => self.as_user(step).with_sudo(),
        }
    }

    /// Runs a prepared step, and returns its output.
    pub(super) async fn finish(&self, script: Script<'_>) -> Result<String> {
        script
            .output()
            .await
            .with_context(|| self.name().to_owned())
    }

    /// Runs a step as root, and returns the last line of its output.
    pub(super) async fn run(&self, step: &[&str]) -> Result<String> {
        Ok(last_line(&self.finish(self.as_root(step)).await?))
    }

    /// Uploads a package and checks that its program runs on this host. Returns what `flotilla version` prints.
    pub(super) async fn stage(&self, package: &Package) -> Result<String> {
        let script = self
            .as_root(&["stage", package.format()])
            .with_file(package.open()?);
        let version = self.finish(script).await;
        Ok(last_line(
            &version.with_context(|| format!("cannot use {package}"))?,
        ))
    }
}

/// Returns the address of the manager on a host.
pub(super) fn manager_endpoint(target: &SshTarget) -> Endpoint {
    Endpoint::Ssh {
        target: target.clone(),
        socket: Some(ROOT_SOCKET.to_owned()),
    }
}

pub(super) fn last_line(text: &str) -> String {
    text.lines().last().unwrap_or_default().to_owned()
}

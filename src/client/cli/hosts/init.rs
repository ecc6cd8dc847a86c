//! `flotilla init`: turns Docker hosts into a cluster.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use flotilla_model::SshTarget;
use flotilla_model::admin_api::{
    AddNode, JoinToken, JoinTokenRequest, MANAGERS, NODES, Node, SETTINGS, State,
};
use flotilla_model::parse::pluralize;
use futures_util::future::try_join_all;

use super::host::{Host, last_line};
use super::layout::Layout;
use super::package::{self, OwnProgram, Package, PackageFiles};
use super::record::{DEFAULT_NAME, Record};
use super::{Consent, parse_host};
use crate::Environment;
use crate::client::Client;
use crate::command::runtime;
use crate::connect::parse_name;
use crate::health::{Members, lines};
use crate::settle::Settle;

const SETTLE: Settle = Settle {
    stable: Duration::ZERO,
    timeout: Duration::from_secs(180),
};
/// The settings that decide which cluster a manager belongs to, and where later runs find it.
const FIXED_SETTINGS: [&str; 7] = [
    "advertise",
    "data",
    "engine",
    "join",
    "listen",
    "ssh-config",
    "token",
];

/// The arguments of `flotilla init`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Init {
    /// Hosts with Docker, as ssh://[USER@]HOST[:PORT]. On a manager's host, the user must be root or have sudo without a
    /// password
    #[arg(required = true, value_name = "HOST", value_parser = parse_host)]
    hosts: Vec<SshTarget>,

    /// Number of managers, which run on the first hosts [default: 3 for three or more hosts, else 1]
    #[arg(long, value_name = "COUNT", value_parser = parse_managers)]
    managers: Option<usize>,

    /// Name of the Docker context to create
    #[arg(long, default_value = DEFAULT_NAME, value_parser = parse_name)]
    name: String,

    /// Address at which the other hosts reach a host (repeatable) [default: the address at which it accepts your login]
    #[arg(long, value_name = "HOST=IP", value_parser = parse_address)]
    address: Vec<(String, IpAddr)>,

    /// Add a setting to each new manager's configuration file (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,

    /// Do not check the hosts with `flotilla doctor`
    #[arg(long)]
    no_doctor: bool,

    #[command(flatten)]
    packages: PackageFiles,

    #[command(flatten)]
    consent: Consent,
}

const EXAMPLES: &str = "\
Examples:
  Create a cluster with three managers, and use it:
    flotilla init ssh://root@host1 ssh://root@host2 ssh://root@host3
    docker context use pool

  Add a host:
    flotilla init ssh://root@host1 ssh://root@host2 ssh://root@host3 ssh://root@host4";

/// One run, once it is planned.
struct Run<'a> {
    options: &'a Init,
    hosts: Vec<Host>,
    layout: Layout,
    /// The packages to install, each with its host.
    installs: Vec<(usize, &'a Package)>,
}

impl Init {
    /// Runs the command and prints to `out`.
    pub(crate) fn run(self, own: &OwnProgram, out: &mut dyn Write) -> Result<()> {
        let environment = Environment::of_this_process();
        let earlier = Record::load(&self.name, &environment)?;
        let packages = self.packages.find(own)?;
        runtime()?.block_on(Box::pin(async {
            let run = Run::plan(&self, earlier.as_ref(), (own, &packages), out).await?;
            if !self.consent.confirm(&run.steps(), false, out)? {
                return Ok(());
            }
            if let Err(error) = run.carry_out(out).await {
                // The advice must not lead to the removal of a cluster that was in use before.
                let is_new = run.managers().all(|it| !it.facts.has_manager());
                let undo = if is_new {
                    ", or undo it with `flotilla uninstall` and the same hosts"
                } else {
                    ""
                };
                bail!("{error:#}\nFix that and run the same command again{undo}");
            }
            run.record(earlier).save(&environment)?;
            let nodes = pluralize(run.hosts.len(), "node");
            let managers = pluralize(run.layout.managers.len(), "manager");
            writeln!(
                out,
                "Ready: {nodes} and {managers}. To use the cluster: docker context use {}",
                self.name
            )?;
            Ok(())
        }))
    }
}

impl<'a> Run<'a> {
    async fn plan(
        options: &'a Init,
        earlier: Option<&Record>,
        (own, packages): (&OwnProgram, &'a [Package]),
        out: &mut dyn Write,
    ) -> Result<Self> {
        let hosts = Host::open_all(&options.hosts, out).await?;
        if let Some(earlier) = earlier {
            let is_given = |target| options.hosts.contains(target);
            ensure!(
                earlier.managers.iter().any(is_given)
                    // Otherwise a reinstalled host would create a second cluster.
                    && (hosts.iter().any(|it| it.facts.has_manager()) || earlier.managers.iter().all(is_given)),
                "docker context `{}` belongs to the cluster of {}. To add hosts to it, also name the hosts of its \
                 managers. For another cluster, choose another --name",
                earlier.name,
                earlier.managers[0].host
            );
        }
        let facts: Vec<_> = hosts.iter().map(|it| &it.facts).collect();
        let managers = earlier.map(|it| it.managers.len().min(hosts.len()));
        let layout = Layout::decide(&facts, options.managers.or(managers), &options.address)?;
        for index in &layout.managers {
            hosts[*index].check_login_without_prompt().await?;
        }
        let mut installs = Vec::new();
        for &index in layout
            .managers
            .iter()
            .filter(|it| !facts[**it].has_manager())
        {
            match package::choose(packages, facts[index]) {
                Ok(package) => installs.push((index, package)),
                Err(_)
                    if facts[index].has_program(&own.version) && !options.packages.are_given() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            options,
            hosts,
            layout,
            installs,
        })
    }

    fn steps(&self) -> Vec<String> {
        let mut steps = Vec::new();
        for (index, host) in self.hosts.iter().enumerate() {
            let position = self.layout.managers.iter().position(|it| *it == index);
            let package = self.installs.iter().find(|it| it.0 == index);
            let install = package
                .map(|it| format!("install {}, and ", it.1))
                .unwrap_or_default();
            let role = match position {
                None => "a node".to_owned(),
                Some(_) if host.facts.has_manager() => "a node, and a manager already".to_owned(),
                Some(0) => format!("a node and a manager: {install}create the cluster"),
                Some(_) => format!("a node and a manager: {install}join the cluster"),
            };
            steps.push(format!(
                "{} ({}) is {role}",
                host.name(),
                self.layout.addresses[index]
            ));
        }
        steps.push(
            "Each manager gets an ssh key, which is added to ~/.ssh/authorized_keys on every host"
                .to_owned(),
        );
        if !self.options.no_doctor {
            steps.push("The doctor checks the hosts before a new manager starts".to_owned());
        }
        steps.push(format!(
            "The Docker context {} points to {}",
            self.options.name,
            self.first().name()
        ));
        steps
    }

    async fn carry_out(&self, out: &mut dyn Write) -> Result<()> {
        self.install(out).await?;
        self.give_access(out).await?;
        let first = self.first();
        let number = self.layout.managers[0];
        if !first.facts.has_manager() {
            self.configure(number, None).await?;
        }
        if !self.options.no_doctor {
            self.run_doctor(out).await?;
        }
        // The managers that exist need each other for a majority.
        for host in self
            .managers()
            .filter(|it| it.facts.has_manager() || it.name() == first.name())
        {
            start(host, out).await?;
        }
        let client = first.client().with_long_timeout();
        let has_leader = async || {
            let problems = Members::read(&client).await?.manager_problems();
            ensure!(
                problems.iter().all(|it| it.object != "cluster"),
                "{}",
                lines(&problems)
            );
            Ok(())
        };
        SETTLE
            .until("the cluster has a leader", out, has_leader)
            .await?;
        let members = Members::read(&client).await?;
        self.check_other_managers(&members)?;
        self.check_reinstalled(&members)?;
        self.add_nodes(&client, out).await?;
        for &index in &self.layout.managers[1..] {
            self.join(&client, index, out).await?;
        }
        // Managers get their votes in pairs.
        let are_healthy = async || {
            let problems = Members::read(&client).await?.manager_problems();
            ensure!(problems.is_empty(), "{}", lines(&problems));
            Ok(())
        };
        SETTLE
            .until("all managers are healthy", out, are_healthy)
            .await
    }

    async fn install(&self, out: &mut dyn Write) -> Result<()> {
        for (index, package) in &self.installs {
            writeln!(out, "{}: installing {package}", self.hosts[*index].name())?;
        }
        let installs = self.installs.iter().map(|(index, package)| async {
            let host = &self.hosts[*index];
            host.stage(package).await?;
            host.run(&["install", package.format()]).await?;
            host.run(&["unstage"]).await
        });
        try_join_all(installs).await.map(drop)
    }

    /// Makes each manager trust all hosts, and each host accept all managers. No private key leaves its host.
    async fn give_access(&self, out: &mut dyn Write) -> Result<()> {
        writeln!(out, "Giving the managers access to the engines")?;
        let mut keys = String::new();
        for &index in &self.layout.managers {
            let host = &self.hosts[index];
            let trust = host.as_root(&["trust", host.facts.get("user")]);
            let key = host
                .finish(trust.with_text(&self.layout.known_hosts)?)
                .await?;
            keys += &format!("{} {}\n", last_line(&key), self.layout.addresses[index]);
        }
        for host in &self.hosts {
            host.finish(host.as_user(&["authorize"]).with_text(&keys)?)
                .await?;
        }
        Ok(())
    }

    async fn configure(&self, index: usize, token: Option<&JoinToken>) -> Result<()> {
        let host = &self.hosts[index];
        let settings = self.layout.settings(index, token, &self.options.set);
        host.finish(host.as_root(&["configure"]).with_text(&settings)?)
            .await
            .map(drop)
    }

    async fn run_doctor(&self, out: &mut dyn Write) -> Result<()> {
        let first = self.first();
        writeln!(out, "{}: running the doctor", first.name())?;
        let engines: Vec<_> = self
            .layout
            .engines
            .iter()
            .map(ToString::to_string)
            .collect();
        // `flotilla settings` does not change the file. A manager that is down cannot be asked, and is started later.
        let settings: BTreeMap<String, String> = match first.facts.has_manager() {
            true => first.client().get(SETTINGS).await.unwrap_or_default(),
            false => BTreeMap::new(),
        };
        let encryption = settings.get("encryption").map_or("", String::as_str);
        let step: Vec<_> = ["doctor", encryption]
            .into_iter()
            .chain(engines.iter().map(String::as_str))
            .collect();
        let report = first.as_root(&step).output().await;
        let report = report.map_err(|error| anyhow::anyhow!("the doctor reports:\n{error:#}"))?;
        Ok(out.write_all(report.as_bytes())?)
    }

    /// Fails if a manager that works is not among the hosts, because it would have no access to the new nodes.
    fn check_other_managers(&self, members: &Members) -> Result<()> {
        let own: Vec<_> = self
            .layout
            .managers
            .iter()
            .map(|it| self.layout.manager_address(*it))
            .collect();
        let mut addresses = members.managers.iter().filter_map(|it| it.address.as_ref());
        match addresses.find(|it| !own.contains(it)) {
            Some(address) => bail!(
                "the manager at {address} is not among the hosts. Name its host too, or remove it with `flotilla manager rm`"
            ),
            None => Ok(()),
        }
    }

    /// Fails if the cluster still has the manager of a host that has lost its data.
    fn check_reinstalled(&self, members: &Members) -> Result<()> {
        for &index in self.layout.managers[1..]
            .iter()
            .filter(|it| !self.hosts[**it].facts.has_manager())
        {
            let address = self.layout.manager_address(index);
            ensure!(
                members
                    .managers
                    .iter()
                    .all(|it| it.address.as_ref() != Some(&address)),
                "{} has lost its manager's data. Run `flotilla manager rm {address}` first. If its engine was reinstalled \
                 too, also remove its node with `flotilla node rm --force`",
                self.hosts[index].name()
            );
        }
        Ok(())
    }

    async fn add_nodes(&self, client: &Client, out: &mut dyn Write) -> Result<()> {
        let find = async |endpoint: &str| {
            let nodes: Vec<Node> = client.get(NODES).await?;
            anyhow::Ok(
                nodes
                    .into_iter()
                    .find(|it| it.endpoint == endpoint && it.id.is_some()),
            )
        };
        for (host, engine) in self.hosts.iter().zip(&self.layout.engines) {
            let name = host.name();
            let endpoint = engine.to_string();
            if find(&endpoint).await?.is_none() {
                writeln!(out, "{name}: adding the node")?;
                let request = AddNode {
                    endpoint: endpoint.clone(),
                    ..AddNode::default()
                };
                // The first manager adds its own engine at the same time.
                if let Err(error) = client.post::<Node>(NODES, &request).await
                    && find(&endpoint).await?.is_none()
                {
                    bail!("{name}: {error}");
                }
            }
            let is_ready = async || {
                let status = find(&endpoint).await?.context("it is not a node")?.status;
                ensure!(
                    status.state == State::Ready,
                    "it is not ready. {}",
                    status.message
                );
                Ok(())
            };
            SETTLE
                .until(&format!("node {name} is ready"), out, is_ready)
                .await?;
        }
        Ok(())
    }

    async fn join(&self, client: &Client, index: usize, out: &mut dyn Write) -> Result<()> {
        let host = &self.hosts[index];
        let address = self.layout.manager_address(index);
        if !host.facts.has_manager() {
            let token = client
                .post(&format!("{MANAGERS}/token"), &JoinTokenRequest::default())
                .await?;
            self.configure(index, Some(&token)).await?;
            start(host, out).await?;
        }
        let own = host.client();
        let has_joined = async || {
            let members = Members::read(&own).await?;
            let is_listed = members
                .managers
                .iter()
                .any(|it| it.address.as_ref() == Some(&address));
            ensure!(
                is_listed,
                "it is not a member: see `journalctl -u flotilla` there"
            );
            Ok(())
        };
        SETTLE
            .until(
                &format!("manager {} has joined", host.name()),
                out,
                has_joined,
            )
            .await
    }

    fn managers(&self) -> impl Iterator<Item = &Host> {
        self.layout.managers.iter().map(|it| &self.hosts[*it])
    }

    fn first(&self) -> &Host {
        &self.hosts[self.layout.managers[0]]
    }

    /// Returns the record for the context. It keeps the earlier hosts, which are still nodes.
    fn record(&self, earlier: Option<Record>) -> Record {
        let mut hosts = self.options.hosts.clone();
        let earlier = earlier.into_iter().flat_map(|it| it.hosts);
        hosts.extend(earlier.filter(|it| !self.options.hosts.contains(it)));
        let managers = self.managers().map(|it| it.target().clone()).collect();
        Record {
            name: self.options.name.clone(),
            hosts,
            managers,
        }
    }
}

async fn start(host: &Host, out: &mut dyn Write) -> Result<()> {
    if !host.facts.has("is-running") {
        writeln!(out, "{}: starting the manager", host.name())?;
        host.run(&["start", "start"]).await?;
    }
    host.run(&["enable"]).await.map(drop)
}

fn parse_managers(text: &str) -> Result<usize> {
    let count = text
        .trim()
        .parse()
        .ok()
        .filter(|it| matches!(it, 1 | 3 | 5 | 7));
    count.context("expected 1, 3, 5 or 7")
}

fn parse_address(text: &str) -> Result<(String, IpAddr)> {
    let (host, address) = text.split_once('=').context("expected HOST=IP")?;
    let host = SshTarget {
        user: None,
        ..parse_host(host)?
    };
    Ok((host.to_string(), address.trim().parse()?))
}

fn parse_setting(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    let key = key.trim().to_ascii_lowercase().replace('_', "-");
    let is_name = !key.is_empty() && key.chars().all(|it| it.is_ascii_lowercase() || it == '-');
    ensure!(is_name, "`{key}` is not the name of a setting");
    ensure!(
        !FIXED_SETTINGS.contains(&&*key),
        "`flotilla init` chooses the setting {key} itself"
    );
    Ok((key, value.trim().to_owned()))
}

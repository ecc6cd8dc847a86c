//! `flotilla uninstall`: removes all nodes from the cluster, and then the managers from their hosts.
//!
//! **Invariant**: no manager's data is removed before a backup is verified and all nodes have left, unless that is forced.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context as _, Result, bail, ensure};
use api_compat::extensions::labels;
use clap::Args;
use flotilla_model::Availability;
use flotilla_model::admin_api::{FILES, State, StoredPath, VOLUMES, VolumeStatus};
use flotilla_model::parse::pluralize;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::host::{Host, check_one_cluster};
use super::record::{DEFAULT_NAME, Record};
use super::{Cluster, Consent, back_up};
use crate::client::Client;
use crate::command::runtime;
use crate::health::{Members, filtered, lines, name_of, services};
use crate::node::set_availability;
use crate::{Environment, node_removal};

/// The number of names in a line of the plan.
const SHOWN_NAMES: usize = 20;

/// The arguments of `flotilla uninstall`.
#[derive(Debug, Args)]
pub struct Uninstall {
    #[command(flatten)]
    cluster: Cluster,

    /// Skip the hosts and nodes that do not respond, which then keep Flotilla's objects, and accept the loss of uploaded
    /// secrets. If no manager responds, skip all nodes and the backup
    #[arg(short, long)]
    force: bool,

    #[command(flatten)]
    consent: Consent,
}

/// A running cluster.
struct Contents {
    client: Client,
    members: Members,
    services: Vec<String>,
    /// The running containers that are not tasks.
    containers: Vec<String>,
    /// Those of them that have uploaded secrets.
    with_secrets: Vec<String>,
    protected: Vec<VolumeStatus>,
}

impl Uninstall {
    /// Runs the command and prints to `out`.
    pub(crate) fn run(self, out: &mut dyn Write) -> Result<()> {
        let environment = Environment::of_this_process();
        let targets = self.cluster.targets(&environment, |it| it.hosts)?;
        let record = self.cluster.record(&environment)?;
        let record = record.or_else(|| Record::load(DEFAULT_NAME, &environment).ok().flatten());
        let record =
            record.filter(|it| it.managers.iter().all(|manager| targets.contains(manager)));
        runtime()?.block_on(Box::pin(async {
            let mut hosts = Vec::new();
            for target in &targets {
                let opened = Host::open(target, out).await;
                hosts.extend(self.unless_forced(opened, out)?);
            }
            check_one_cluster(hosts.iter().map(|it| &it.facts))?;
            let contents = self.read(&hosts, out).await?;
            let file = self.cluster.backup_file()?;
            if !self
                .consent
                .confirm(&plan(&hosts, contents.as_ref(), &file), true, out)?
            {
                return Ok(());
            }
            if let Some(contents) = &contents {
                back_up(&contents.client, &file, out).await?;
                self.remove_nodes(contents, out).await?;
            }
            remove_managers(&hosts, out).await?;
            if let Some(record) = record {
                record.remove(&environment)?;
                writeln!(out, "Removed the Docker context {}", record.name)?;
            }
            Ok(writeln!(
                out,
                "Flotilla is uninstalled from {}",
                pluralize(hosts.len(), "host")
            )?)
        }))
    }

    /// With `--force`, turns an error into a warning.
    fn unless_forced<T>(&self, outcome: Result<T>, out: &mut dyn Write) -> Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if self.force => Ok(writeln!(out, "WARNING: {error:#}").map(|()| None)?),
            Err(error) => {
                bail!("{error:#}\nFix that and run the same command again, or use --force")
            }
        }
    }

    /// Reads the cluster. Returns `None` if it has no nodes to remove, or if they are skipped.
    async fn read(&self, hosts: &[Host], out: &mut dyn Write) -> Result<Option<Contents>> {
        let managers: Vec<_> = hosts.iter().filter(|it| it.facts.has_manager()).collect();
        if hosts.iter().any(|it| it.facts.has("is-uninstalling")) {
            return Ok(None);
        }
        if managers.is_empty() {
            let is_used =
                |it: &&Host| it.facts.has("has-own-settings") || it.facts.has("has-containers");
            if let Some(host) = hosts.iter().find(is_used) {
                let error = anyhow::anyhow!(
                    "{} may belong to a cluster, but none of these hosts runs its manager",
                    host.name()
                );
                self.unless_forced::<()>(Err(error), out)?;
            }
            return Ok(None);
        }
        let mut found = Err(anyhow::anyhow!(
            "no manager is running: start one with `systemctl start flotilla`"
        ));
        for host in managers.iter().filter(|it| it.facts.has("is-running")) {
            if found.is_err() {
                found = Contents::read(host.client()).await;
            }
        }
        let Some(contents) = self.unless_forced(found, out)? else {
            return Ok(None);
        };
        self.unless_forced(contents.check(managers.len()), out)?;
        Ok(Some(contents))
    }

    async fn remove_nodes(&self, contents: &Contents, out: &mut dyn Write) -> Result<()> {
        let client = &contents.client;
        let nodes = &contents.members.nodes;
        // Otherwise the tasks of each removed node would start again on the next.
        for name in nodes.iter().filter_map(|it| it.spec.name.as_ref()) {
            let paused = set_availability(client, name, Availability::Pause).await;
            self.unless_forced(paused.with_context(|| name.clone()), out)?;
        }
        for volume in &contents.protected {
            let name = utf8_percent_encode(&volume.name, NON_ALPHANUMERIC);
            let options =
                BTreeMap::from([("backup", "off"), ("replica", "off"), ("failover", "wait")]);
            let ended = client
                .post::<Value>(&format!("{VOLUMES}/{name}/protect"), &options)
                .await;
            self.unless_forced(
                ended.with_context(|| format!("volume {}", volume.name)),
                out,
            )?;
        }
        for node in nodes {
            let name = name_of(node);
            writeln!(out, "{name}: removing the node")?;
            let removed = node_removal::remove(client, name, true).await;
            let Some(report) = self.unless_forced(removed.with_context(|| name.to_owned()), out)?
            else {
                continue;
            };
            write!(out, "{}", node_removal::text(name, &report))?;
            ensure!(
                report.problem.is_none() || self.force,
                "{name} is not clean. Run `flotilla node add {}`, and then the same command again",
                node.endpoint
            );
        }
        Ok(())
    }
}

impl Contents {
    async fn read(client: Client) -> Result<Self> {
        let members = Members::read(&client).await?;
        let has_leader = members
            .manager_problems()
            .iter()
            .all(|it| it.object != "cluster");
        ensure!(has_leader, "the managers have no leader");
        let name = |it: &Value| it["Spec"]["Name"].as_str().unwrap_or_default().to_owned();
        let mut running: Vec<Value> =
            filtered(&client, "/containers/json", &[("status", "running")]).await?;
        running.retain(|it| {
            it["Labels"][labels::SERVICE_ID]
                .as_str()
                .unwrap_or_default()
                .is_empty()
        });
        let stored: Vec<StoredPath> = client.get(FILES).await?;
        let secrets = stored.iter().filter(|it| it.is_secret);
        let secrets = Vec::from_iter(secrets.map(|it| it.source.as_str()));
        let mut protected: Vec<VolumeStatus> = client.get(VOLUMES).await?;
        protected.retain(|volume| {
            ["backup", "replica"]
                .iter()
                .any(|it| volume.options.get(*it).is_some_and(|it| it != "off"))
        });
        Ok(Self {
            members,
            services: services(&client).await?.iter().map(name).collect(),
            containers: running.iter().filter_map(container_name).collect(),
            with_secrets: with_secrets(&running, &secrets),
            protected,
            client,
        })
    }

    /// Fails if a node could not be cleaned, if a manager would be left over, or if a container would not survive a reboot.
    fn check(&self, found: usize) -> Result<()> {
        let all = self.members.managers.len();
        ensure!(
            all <= found,
            "the cluster has {}, but these hosts have {found}: name the hosts of all",
            pluralize(all, "manager")
        );
        let nodes = self.members.nodes.iter();
        let is_away = nodes
            .filter(|it| it.id.is_some())
            .any(|it| it.status.state != State::Ready);
        ensure!(
            !is_away,
            "not all nodes can be cleaned:{}",
            lines(&self.members.problems())
        );
        ensure!(
            self.with_secrets.is_empty(),
            "these containers have uploaded secrets, which are only in their hosts' memory, so they could not start after a \
             reboot: {}. Copy the files to their hosts and recreate the containers, or remove them",
            self.with_secrets.join(", ")
        );
        Ok(())
    }
}

fn container_name(item: &Value) -> Option<String> {
    Some(
        item["Names"][0]
            .as_str()?
            .trim_start_matches('/')
            .to_owned(),
    )
}

/// `secrets` are paths on clients' machines.
fn with_secrets(containers: &[Value], secrets: &[&str]) -> Vec<String> {
    let has_secret = |item: &&Value| {
        let mut mounts = item["Mounts"].as_array().into_iter().flatten();
        mounts.any(|it| secrets.iter().any(|path| it["Source"] == *path))
    };
    let found = containers.iter().filter(has_secret);
    found.filter_map(container_name).collect()
}

fn plan(hosts: &[Host], contents: Option<&Contents>, backup: &std::path::Path) -> Vec<String> {
    let mut plan = Vec::new();
    if let Some(contents) = contents {
        let nodes = Vec::from_iter(
            contents
                .members
                .nodes
                .iter()
                .map(|it| name_of(it).to_owned()),
        );
        let protected = Vec::from_iter(contents.protected.iter().map(|it| it.name.clone()));
        plan.push(format!(
            "Save a backup of the cluster's state in {}",
            backup.display()
        ));
        for (text, names) in [
            (
                "Remove Flotilla's containers, images and networks from these nodes",
                &nodes,
            ),
            (
                "These services STOP, and their tasks are removed",
                &contents.services,
            ),
            (
                "These containers keep running, but lose routes, balanced ports, failover and overlay traffic to other hosts",
                &contents.containers,
            ),
            (
                "These volumes get no more backups, and lose their standby copies",
                &protected,
            ),
        ] {
            let more = if names.len() > SHOWN_NAMES {
                ", …"
            } else {
                ""
            };
            let shown = names[..names.len().min(SHOWN_NAMES)].join(", ");
            plan.extend(
                (!names.is_empty()).then(|| format!("{text} ({}): {shown}{more}", names.len())),
            );
        }
    }
    for host in hosts {
        let manager = match host.facts.has("program") || host.facts.has("has-data") {
            true => "the program, its settings, its data with the audit log, and ",
            false => "",
        };
        plan.push(format!(
            "{}: remove {manager}the managers' ssh keys",
            host.name()
        ));
    }
    plan.push("Your images, volumes and backup repository stay".to_owned());
    plan
}

async fn remove_managers(hosts: &[Host], out: &mut dyn Write) -> Result<()> {
    let with_root = || hosts.iter().filter(|it| it.facts.root_error.is_none());
    for host in with_root() {
        host.run(&["begin_removal"]).await?;
    }
    for host in hosts {
        writeln!(out, "{}: removing Flotilla's files", host.name())?;
        host.finish(host.as_user(&["revoke"])).await?;
        if host.facts.root_error.is_none() {
            let kept = host.finish(host.as_root(&["remove"])).await?;
            for directory in kept.lines().filter(|it| it.starts_with('/')) {
                writeln!(
                    out,
                    "{} keeps {directory}, which has other files",
                    host.name()
                )?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_uploaded_secrets_count() {
        let with = |name: &str, source: &str| json!({"Names": [format!("/{name}")], "Mounts": [{"Type": "tmpfs"}, {"Source": source}]});
        let all = [
            with("web", "/p/conf"),
            with("db", "/p/key"),
            json!({"Names": ["/plain"], "Mounts": null}),
        ];
        assert_eq!(with_secrets(&all, &["/p/key"]), ["db"]);
    }
}

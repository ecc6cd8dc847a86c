//! `flotilla node …`: the nodes of a running manager.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use flotilla_model::admin_api::{self, AddNode, NODES, SetEndpoint, UpdateNode};
use flotilla_model::parse::read_duration;
use flotilla_model::{Availability, NO_NODES};
use flotilla_runtime::clock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, ask};
use crate::drain::{Drain, Undrain, before_removal};
use crate::keywords::one_of;
use crate::node_table::{Filter, is_wanted, table};
use crate::superseded::about;

/// The arguments of `flotilla node`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Node {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the nodes, and the engines that have not joined yet
    ///
    /// Placement uses the reserved amounts (`docker run --cpus --memory`), not the actual use. MEMORY USED is what
    /// the node's running containers use now, as in `docker stats`.
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Add an engine to the cluster
    ///
    /// Prints the name of the new node. If its engine has containers of this cluster, they get their names back, so a
    /// removed node can be added again. Former tasks of services are stopped first. Containers and volumes that were replaced in the meantime are kept apart, and
    /// the command prints what can be done with them. The engine must answer now.
    Add(Add),
    /// Remove nodes from the cluster
    ///
    /// What can run elsewhere leaves them first, as with `drain`. What stays is not removed from their engines. If the removal is
    /// refused, or stopped by Ctrl-C, the node takes containers as before.
    ///
    /// The manager remembers the removal: an engine in its settings (--engine) does not join again at the next start, only with
    /// `flotilla node add`. This also works for an engine that has not joined yet.
    #[command(visible_alias = "remove")]
    Rm(Rm),
    /// Move all containers away from a node, before it is switched off for long
    ///
    /// Containers with a restart policy are made anew on other nodes, and stop here once the new ones run. Volumes stay, and
    /// with them what has data there, unless --with-volumes moves them too. The node takes nothing new until `undrain`.
    Drain(Drain),
    /// Let a drained node take containers again
    Undrain(Undrain),
    /// Say that a node will be away for a while, so that its containers wait for it
    Maintenance(Maintenance),
    /// Say that a node's machine is off, so that everything may leave it at once
    ///
    /// Containers with the label com.flotilla.exclusive=true must not run twice, and leave a silent node only then. Say it only if
    /// nothing runs on the machine any more. Refused if the node answers.
    ConfirmLost(ConfirmLost),
    /// Change labels, availability, address or endpoint of a node
    Update(Update),
    /// Show all details of nodes, as JSON
    Inspect(Inspect),
}

#[derive(Debug, Args)]
struct Ls {
    /// Print one JSON object a line instead of a table
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["table", "json"]))]
    format: Option<String>,

    /// Print names only; engines that have not joined have none
    #[arg(short, long, conflicts_with = "format")]
    quiet: bool,

    /// Show only nodes with this name=, status=, availability= or label=KEY[=VALUE]; may be given more than once
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::read)]
    filter: Vec<Filter>,
}

#[derive(Debug, Args)]
struct Add {
    /// The engine's address, as seen from the manager: tcp://HOST:PORT, followed by ?tls=DIR for TLS,
    /// ssh://USER@HOST, or unix:///PATH
    endpoint: String,

    /// Name of the node [default: the name in the manager's settings, else its hostname]
    #[arg(long)]
    name: Option<String>,

    /// Show its published ports with this IP address [default: the host of its endpoint]
    #[arg(long, value_name = "IP")]
    address: Option<String>,

    /// Add a label; may be given more than once
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
}

#[derive(Debug, Args)]
struct Rm {
    /// The nodes, by name or id; an engine that has not joined, by its endpoint
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,

    /// Remove a node even if it has containers of the cluster: they stay on its engine unchanged, but the cluster no
    /// longer manages them, and their names become free
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
struct Update {
    /// The node, by name or id
    node: String,

    /// Add or change a label; may be given more than once
    #[arg(long = "label-add", group = "change", value_name = "KEY=VALUE")]
    add_labels: Vec<String>,

    /// Remove a label; may be given more than once
    #[arg(long = "label-rm", group = "change", value_name = "KEY")]
    remove_labels: Vec<String>,

    /// Availability for new containers: active takes them; pause takes none; drain also moves those away that it has
    #[arg(long, group = "change", value_name = "WORD", ignore_case = true, value_parser = one_of(["active", "pause", "drain"]))]
    availability: Option<String>,

    /// Show its published ports with this IP address
    #[arg(long, group = "change", value_name = "IP")]
    address: Option<String>,

    /// Reach its engine at this endpoint from now on, given as for `node add`. It must be the same engine. The node keeps its
    /// containers, volumes and labels, and nothing restarts
    #[arg(long, group = "change", value_name = "URL")]
    endpoint: Option<String>,
}

#[derive(Debug, Args)]
struct Maintenance {
    /// The node, by name or id
    node: String,

    /// The time for which its containers wait for it: 10m, 1h 30m. 0 ends the maintenance
    #[arg(long = "for", value_name = "TIME", value_parser = read_duration)]
    time: Duration,
}

#[derive(Debug, Args)]
struct ConfirmLost {
    /// The node, by name or id
    node: String,
}

#[derive(Debug, Args)]
struct Inspect {
    /// The nodes, by name or id
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

const EXAMPLES: &str = "\
Examples:
  See what the cluster consists of:
    flotilla node ls

  Take in an engine, with a label that containers can ask for:
    flotilla node add tcp://10.0.0.3:2375 --name gamma --label zone=b
    docker run -d -e constraint:zone==b nginx

  Take in engines by TLS, with the files of a folder at the manager, and by ssh:
    flotilla node add tcp://10.0.0.4:2376?tls=/etc/flotilla/tls
    flotilla node add ssh://ci@10.0.0.5

  Have the containers of a node go elsewhere, and take it out:
    flotilla node drain gamma --wait
    flotilla node rm gamma

  Follow a machine to its new address:
    flotilla node update gamma --endpoint tcp://10.0.1.3:2375

  Restart a machine without moving anything:
    flotilla node maintenance gamma --for 10m

  A manager elsewhere:
    flotilla node ls --host ssh://me@manager/run/flotilla.sock
    flotilla node ls --context pool";

impl Node {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        ask(&self.target, async |client| match self.command {
            Command::Ls(ls) => ls.run(client, out).await,
            Command::Add(add) => add.run(client, out).await,
            Command::Rm(rm) => rm.run(client, out).await,
            Command::Drain(drain) => drain.run(client, out).await,
            Command::Undrain(undrain) => undrain.run(client, out).await,
            Command::Maintenance(maintenance) => maintenance.run(client, out).await,
            Command::ConfirmLost(lost) => lost.run(client, out).await,
            Command::Update(update) => update.run(client, out).await,
            Command::Inspect(inspect) => inspect.run(client, out).await,
        })
    }
}

impl Ls {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let usage = if self.quiet { "" } else { "?usage=1" };
        let mut nodes: Vec<admin_api::Node> = client.get(&format!("{NODES}{usage}")).await?;
        if nodes.is_empty() {
            // To standard error, because scripts read standard output.
            writeln!(io::stderr(), "{NO_NODES}")?;
        }
        nodes.retain(|node| is_wanted(node, &self.filter));
        if self.quiet {
            for name in nodes.iter().filter_map(|node| node.spec.name.as_ref()) {
                writeln!(out, "{name}")?;
            }
        } else if self.format.as_deref() == Some("json") {
            for node in &nodes {
                writeln!(
                    out,
                    "{}",
                    serde_json::to_string(node).map_err(io::Error::from)?
                )?;
            }
        } else {
            write!(out, "{}", table(&nodes, clock::now()))?;
        }
        Ok(())
    }
}

impl Add {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let asked = AddNode {
            endpoint: self.endpoint,
            name: self.name,
            address: self.address,
            labels: labels(&self.labels)?,
        };
        let added: admin_api::Node = client.post(NODES, &asked).await?;
        writeln!(out, "{}", added.spec.name.as_deref().unwrap_or_default())?;
        // To standard error, because scripts read only the name.
        io::stderr().write_all(about(&added).as_bytes())?;
        Ok(())
    }
}

impl Rm {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let force = if self.force { "?force=1" } else { "" };
        let mut failed = Vec::new();
        for node in &self.nodes {
            let before = match self.force {
                true => None,
                false => match before_removal(client, node, &mut io::stderr()).await {
                    Err(stopped @ Error::NotRemoved(_)) => return Err(stopped),
                    // An engine that has not joined cannot be asked about, but removed.
                    asked => asked.ok().flatten(),
                },
            };
            match client.delete(&format!("{}{force}", path(node))).await {
                Ok(()) => writeln!(out, "{node}")?,
                Err(error) => {
                    if let Some(before) = before {
                        set_availability(client, node, before).await?;
                        writeln!(io::stderr(), "{node} takes containers as before")?;
                    }
                    failed.push(error);
                }
            }
        }
        match failed.len() {
            0 => Ok(()),
            _ => Err(Error::Some(failed)),
        }
    }
}

impl Update {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let availability = self.availability.map(|word| match word.as_str() {
            "pause" => Availability::Pause,
            "drain" => Availability::Drain,
            _ => Availability::Active,
        });
        let mut asked = UpdateNode {
            add_labels: labels(&self.add_labels)?,
            remove_labels: self.remove_labels.into_iter().collect(),
            availability,
            with_volumes: false,
            address: self.address,
            maintenance_seconds: None,
        };
        if let Some(endpoint) = self.endpoint {
            let address = asked.address.take();
            let path = format!("{}/endpoint", path(&self.node));
            let _: admin_api::Node = client
                .post(&path, &SetEndpoint { endpoint, address })
                .await?;
        }
        if asked != UpdateNode::default() {
            update(client, &self.node, &asked).await?;
        }
        writeln!(out, "{}", self.node)?;
        Ok(())
    }
}

impl Maintenance {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let seconds = u32::try_from(self.time.as_secs()).unwrap_or(u32::MAX);
        let asked = UpdateNode {
            maintenance_seconds: Some(seconds),
            ..UpdateNode::default()
        };
        update(client, &self.node, &asked).await?;
        writeln!(out, "{}", self.node)?;
        Ok(())
    }
}

impl ConfirmLost {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let path = format!("{}/confirm-lost", path(&self.node));
        client.tell(&path).await?;
        writeln!(out, "{}", self.node)?;
        Ok(())
    }
}

/// Changes the settings of a node.
async fn update(client: &Client, node: &str, asked: &UpdateNode) -> Result<(), Error> {
    let path = format!("{}/update", path(node));
    let _: admin_api::Node = client.post(&path, asked).await?;
    Ok(())
}

/// Sets whether a node takes containers.
pub(super) async fn set_availability(
    client: &Client,
    node: &str,
    availability: Availability,
) -> Result<(), Error> {
    let asked = UpdateNode {
        availability: Some(availability),
        ..UpdateNode::default()
    };
    update(client, node, &asked).await
}

/// Has containers leave a node, with their volumes if those are to go too.
pub(super) async fn drain(client: &Client, node: &str, with_volumes: bool) -> Result<(), Error> {
    let asked = UpdateNode {
        availability: Some(Availability::Drain),
        with_volumes,
        ..UpdateNode::default()
    };
    update(client, node, &asked).await
}

impl Inspect {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let mut found: Vec<admin_api::Node> = Vec::new();
        let mut failed = Vec::new();
        for node in &self.nodes {
            match client.get(&path(node)).await {
                Ok(node) => found.push(node),
                Err(error) => failed.push(error),
            }
        }
        let text = serde_json::to_string_pretty(&found).map_err(io::Error::from)?;
        writeln!(out, "{text}")?;
        match failed.len() {
            0 => Ok(()),
            _ => Err(Error::Some(failed)),
        }
    }
}

pub(super) fn path(node: &str) -> String {
    format!("{NODES}/{}", utf8_percent_encode(node, NON_ALPHANUMERIC))
}

/// Parses `KEY=VALUE` labels. As in Docker, `KEY` alone has an empty value.
fn labels(texts: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let read = |text: &String| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        if key.is_empty() {
            return Err(Error::Label(text.clone()));
        }
        Ok((key.to_owned(), value.to_owned()))
    };
    texts.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_keys_and_values() {
        let read = |texts: &[&str]| {
            let texts: Vec<_> = texts.iter().map(|text| (*text).to_owned()).collect();
            labels(&texts).map(|labels| format!("{labels:?}"))
        };
        let all = read(&["zone=b", "expr=a==b", "bare"]).expect("labels");
        assert_eq!(all, r#"{"bare": "", "expr": "a==b", "zone": "b"}"#);
        let said = read(&["=b"]).expect_err("no key").to_string();
        assert_eq!(said, "`=b` is no label: give KEY=VALUE");
    }

    #[test]
    fn any_name_is_one_segment_of_a_path() {
        assert_eq!(path("host1"), "/flotilla/v1/nodes/host1");
        assert_eq!(path("a/../b?c"), "/flotilla/v1/nodes/a%2F%2E%2E%2Fb%3Fc");
    }
}

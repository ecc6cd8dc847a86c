//! Finds the data of a swarm's services, and binds their volumes to it.
//!
//! In a swarm, each host that has ever run a task has its own volume of that name. Only the current task's has current data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use api_compat::swarm::service_spec::Mode;
use flotilla_model::admin_api::{VOLUMES, VolumeStatus};
use serde_json::{Value, json};

use super::source::Swarm;
use super::translate::{id_of, items, mode_of, name_of, text};
use super::{Import, Kind};
use crate::client::{self, Client};
use crate::command::Error;

/// Where the current tasks have their volumes.
#[derive(Debug, Default)]
pub(super) struct Locations {
    /// The names of the cluster's nodes, by volume.
    pub(super) nodes: BTreeMap<String, BTreeSet<String>>,
    /// The services with a volume whose task has no container on a node of the cluster.
    pub(super) unknown: BTreeSet<String>,
    /// The volumes of services that should run, but have no task.
    idle: BTreeSet<String>,
}

impl Locations {
    /// Inspects the containers of a swarm's tasks through the cluster, in which they are unmanaged.
    pub(super) async fn read(
        client: &Client,
        swarm: &Swarm,
        services: &[&Value],
    ) -> Result<Self, client::Error> {
        let mut found = Self::default();
        for service in services {
            let targets: Vec<_> = local_volumes(service)
                .map(|it| text(&it["Target"]).trim_end_matches('/'))
                .collect();
            let tasks = current_tasks(&swarm.tasks, service);
            if tasks.is_empty() && service["Spec"]["Mode"]["Replicated"]["Replicas"] != 0 {
                let names = local_volumes(service).map(|it| text(&it["Source"]).to_owned());
                // The names from a template were bound before the cutover that has stopped the service.
                found.idle.extend(names.filter(|it| {
                    !it.contains("{{") || !swarm.suspended.contains(name_of(service))
                }));
            }
            for task in tasks.into_iter().filter(|_| !targets.is_empty()) {
                let id = text(&task["Status"]["ContainerStatus"]["ContainerID"]);
                let container: Value = match client.get(&format!("/containers/{id}/json")).await {
                    Err(client::Error::Refused { .. }) => {
                        found.unknown.insert(name_of(service).to_owned());
                        continue;
                    }
                    outcome => outcome?,
                };
                for mount in items(&container["Mounts"])
                    .iter()
                    .filter(|it| targets.contains(&text(&it["Destination"])))
                {
                    let nodes = found
                        .nodes
                        .entry(text(&mount["Name"]).to_owned())
                        .or_default();
                    nodes.insert(text(&container["Node"]["Name"]).to_owned());
                }
            }
        }
        Ok(found)
    }

    /// Returns why the cluster's tasks would not find the current data.
    pub(super) async fn obstacles(&self, client: &Client) -> Result<Vec<String>, client::Error> {
        let bound = bound_volumes(client).await?;
        let mut all: Vec<_> = self.unknown.iter().map(|it| unknown_host(it)).collect();
        let unbound = self.idle.iter().filter(|it| !bound.contains_key(*it));
        all.extend(unbound.map(|it| {
            format!(
                "no task shows where volume {it} is: choose with `docker volume create NODE/{it}`"
            )
        }));
        for (volume, nodes) in &self.nodes {
            match Vec::from_iter(nodes)[..] {
                [node] if bound.get(volume) == Some(node) => {}
                [node] => all.push(format!(
                    "volume {volume} is not bound to {node}, which has its current data"
                )),
                // The operator may have chosen one of them.
                _ if bound.get(volume).is_some_and(|it| nodes.contains(it)) => {}
                _ => all.push(several_copies(volume, nodes)),
            }
        }
        Ok(all)
    }
}

impl Import<'_> {
    pub(super) async fn bind_volumes(&mut self, out: &mut dyn Write) -> Result<(), Error> {
        let services: Vec<_> = self.swarm.all(Kind::Service).iter().collect();
        let locations = Locations::read(self.client, self.swarm, &services).await?;
        self.notes
            .extend(locations.unknown.iter().map(|it| unknown_host(it)));
        for service in services
            .iter()
            .filter(|it| current_tasks(&self.swarm.tasks, it).is_empty())
        {
            self.notes.extend(local_volumes(service).map(|it| {
                format!(
                    "{}: no task shows which host has the data of volume {}",
                    name_of(service),
                    text(&it["Source"])
                )
            }));
        }
        for (volume, nodes) in &locations.nodes {
            let [node] = Vec::from_iter(nodes)[..] else {
                self.notes.push(several_copies(volume, nodes));
                continue;
            };
            let body = json!({"Name": format!("{node}/{volume}")});
            let outcome = match self.is_check {
                true => Ok(Value::Null),
                false => self.client.post("/volumes/create", &body).await,
            };
            self.failures += usize::from(outcome.is_err());
            let outcome = outcome.map_or_else(
                |why| format!("NOT imported: {why}"),
                |_| self.done(&format!("bound to {node}")),
            );
            writeln!(out, "volume {volume}: {outcome}")?;
        }
        Ok(())
    }
}

/// Returns the node of each volume that has one.
pub(super) async fn bound_volumes(
    client: &Client,
) -> Result<BTreeMap<String, String>, client::Error> {
    let all: Vec<VolumeStatus> = client.get(VOLUMES).await?;
    Ok(all
        .into_iter()
        .filter_map(|it| Some((it.name, it.node?)))
        .collect())
}

/// Returns the mounts of a replicated service's named volumes whose data is on one host. A global service has one volume
/// on each node in the cluster too.
pub(super) fn local_volumes(service: &Value) -> impl Iterator<Item = &Value> {
    let is_replicated = matches!(mode_of(service), Ok(Mode::Replicated { .. }));
    let mounts = items(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"]).iter();
    mounts.filter(move |mount| {
        let driver = &mount["VolumeOptions"]["DriverConfig"];
        let is_local =
            matches!(text(&driver["Name"]), "" | "local") && driver["Options"]["type"].is_null();
        is_replicated && is_local && mount["Type"] == "volume" && !text(&mount["Source"]).is_empty()
    })
}

/// Returns the running tasks of a service. An earlier task proves nothing, because a swarm forgets those that it scales away.
pub(super) fn current_tasks<'a>(tasks: &'a [Value], service: &Value) -> Vec<&'a Value> {
    let is_current =
        |it: &&Value| it["Status"]["State"] == "running" && it["DesiredState"] == "running";
    tasks
        .iter()
        .filter(|it| it["ServiceID"] == id_of(service))
        .filter(is_current)
        .collect()
}

fn unknown_host(service: &str) -> String {
    format!(
        "{service}: the data of its volumes is not copied, and its task's host is not a ready node"
    )
}

fn several_copies(volume: &str, nodes: &BTreeSet<String>) -> String {
    let nodes = Vec::from_iter(nodes.iter().cloned()).join(", ");
    format!(
        "volume {volume} has different data on {nodes}. Here, replicas share one volume and run on its node: choose one with \
         `docker volume create NODE/{volume}`"
    )
}

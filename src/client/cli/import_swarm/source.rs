//! Reads a swarm through its engines.
//!
//! **Invariant**: the swarm is not modified. The API does not expose secret data, so `cat` reads it in a running task.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::protocol::stream::{Decoder, Stream};
use flotilla_model::Endpoint;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Kind;
use super::suspension::resume;
use super::translate::{id_of, items, name_of, secret_path, text};
use crate::address::{Address, Origin};
use crate::client::{self, Client};
use crate::command::Error;

/// The objects of a swarm, as its API shows them.
pub(super) struct Swarm {
    networks: Vec<Value>,
    configs: Vec<Value>,
    secrets: Vec<Value>,
    services: Vec<Value>,
    pub(super) tasks: Vec<Value>,
    pub(super) nodes: Vec<Value>,
    /// The names of the services that a cutover has stopped.
    pub(super) suspended: BTreeSet<String>,
    /// The client for a manager's engine.
    pub(super) manager: Client,
    /// The engines from the command line, by node ID.
    engines: BTreeMap<String, Engine>,
}

impl Swarm {
    pub(super) async fn read(manager: &Endpoint, others: &[Endpoint]) -> Result<Self, Error> {
        let mut engines = BTreeMap::new();
        let manager = Engine::at(manager);
        for engine in others.iter().map(Engine::at).chain([manager.clone()]) {
            let info: Value = engine.get("/info").await?;
            engines.insert(text(&info["Swarm"]["NodeID"]).to_owned(), engine);
        }
        let mut services = manager.list("/services").await?;
        let mut suspended = BTreeSet::new();
        // A service that was switched over counts as it was before.
        for service in &mut services {
            if resume(&mut service["Spec"]) {
                suspended.insert(name_of(service).to_owned());
                service["Endpoint"]["Ports"] =
                    items(&service["Spec"]["EndpointSpec"]["Ports"]).into();
            }
        }
        Ok(Self {
            networks: manager.networks(&services).await?,
            configs: manager.list("/configs").await?,
            secrets: manager.list("/secrets").await?,
            tasks: manager.get("/tasks").await?,
            nodes: manager.get("/nodes").await?,
            manager: manager.client,
            suspended,
            services,
            engines,
        })
    }

    pub(super) fn all(&self, kind: Kind) -> &[Value] {
        match kind {
            Kind::Network => &self.networks,
            Kind::Config => &self.configs,
            Kind::Secret => &self.secrets,
            Kind::Service => &self.services,
        }
    }

    /// Reads a secret's data from the first task in which that succeeds.
    pub(super) async fn secret_data(&self, secret: &Value) -> Result<Vec<u8>, &'static str> {
        let mut why = "no running task has it";
        for task in &self.tasks {
            let Some(path) = secret_path(task, id_of(secret)) else {
                continue;
            };
            let container = text(&task["Status"]["ContainerStatus"]["ContainerID"]);
            why = match self.engines.get(text(&task["NodeID"])) {
                None => "its tasks run on engines that the command does not name",
                Some(engine) => match engine.cat(container, &path).await {
                    Some(data) => return Ok(data),
                    None => "`cat` does not work in its tasks",
                },
            };
        }
        Err(why)
    }
}

#[derive(Clone)]
struct Engine {
    client: Client,
    address: String,
}

impl Engine {
    fn at(endpoint: &Endpoint) -> Self {
        Self {
            client: Client::new(Address {
                endpoint: endpoint.clone(),
                origin: Origin::Flag,
            }),
            address: endpoint.shown(),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.client.get(path).await.map_err(|error| Error::Swarm {
            address: self.address.clone(),
            why: match error {
                client::Error::Unreachable { source, .. } => source.to_string(),
                client::Error::NotAManager { .. } => "no Docker Engine responds there".to_owned(),
                other => other.to_string(),
            },
        })
    }

    async fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        let mut all: Vec<Value> = self.get(path).await?;
        all.sort_by(|a, b| name_of(a).cmp(name_of(b)));
        Ok(all)
    }

    /// Returns the swarm's networks, including its unlisted `host` and `bridge` records if services use them.
    async fn networks(&self, services: &[Value]) -> Result<Vec<Value>, Error> {
        let mut all = self.list("/networks").await?;
        all.retain(|one| one["Scope"] == "swarm" && one["Ingress"] != true);
        for joined in services
            .iter()
            .flat_map(|one| items(&one["Spec"]["TaskTemplate"]["Networks"]))
        {
            let id = text(&joined["Target"]);
            if all.iter().all(|one| id_of(one) != id) {
                all.push(self.get(&format!("/networks/{id}?scope=swarm")).await?);
            }
        }
        Ok(all)
    }

    /// Reads a file in a container. Returns `None` unless `cat` exits with 0, because engines report exec errors as
    /// output.
    async fn cat(&self, container: &str, path: &str) -> Option<Vec<u8>> {
        let body = json!({"Cmd": ["cat", path], "User": "0", "AttachStdout": true});
        let create = format!("/containers/{container}/exec");
        let exec: Value = self.client.post(&create, &body).await.ok()?;
        let start = format!("/exec/{}/start", id_of(&exec));
        let frames = self
            .client
            .send(Method::POST, &start, "{}".into())
            .await
            .ok()?;
        let ended: Value = self
            .get(&format!("/exec/{}/json", id_of(&exec)))
            .await
            .ok()?;
        output(&frames).filter(|_| ended["ExitCode"] == 0)
    }
}

fn output(mut frames: &[u8]) -> Option<Vec<u8>> {
    let mut decoder = Decoder::default();
    let mut data = Vec::new();
    while let Some(chunk) = decoder.next(&mut frames).ok()? {
        if chunk.stream == Stream::Stdout {
            data.extend_from_slice(chunk.bytes);
        }
    }
    decoder.is_between_frames().then_some(data)
}

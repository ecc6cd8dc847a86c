//! An HTTP client of the simulated managers that records its operations in the history.
//!
//! **Invariant**: a request is recorded before it is sent. Without a response, its outcome stays unknown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fake_engine::checker::{Action, CreateOptions, Outcome};
use flotilla_model::files::{HEADER, Report};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};

use crate::isolation::names::CLIENT_PREFIX;
use crate::world::World;

mod compose;
mod files;
mod images;
mod networks;
mod prunes;
mod rollouts;
mod services;
mod stacks;
mod volumes;

pub(super) use compose::{
    Behaviour, COMPOSE_PORT, COMPOSE_PROJECT, Compose, Interruption, Release,
};
pub(super) use files::PATHS;
pub(super) use services::{ServiceMode, ServiceOptions};
pub(super) use stacks::{DATA_LABEL, Stack};

/// The response timeout, longer than a manager ever needs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(400);

/// The prefix of the network mode that shares another container's network namespace.
const CONTAINER_MODE_PREFIX: &str = "container:";

/// The result of a request.
#[derive(Debug, Clone)]
pub(super) enum Reply {
    /// No manager was serving, so nothing was sent.
    NoManager,
    /// The connection failed before the response arrived.
    Broken,
    /// A complete response.
    Received(StatusCode, Bytes),
}

impl Reply {
    pub(super) fn is(&self, expected: u16) -> bool {
        matches!(self, Self::Received(status, _) if status.as_u16() == expected)
    }

    /// Returns the status and, for an error, its message.
    pub(super) fn summary(&self) -> String {
        match self {
            Self::NoManager => "nobody serves".to_owned(),
            Self::Broken => "the connection broke".to_owned(),
            Self::Received(status, body) if status.as_u16() >= 400 => {
                format!("{} {}", status.as_u16(), without_ids(&message(body)))
            }
            Self::Received(status, _) => status.as_u16().to_string(),
        }
    }

    /// Returns the ID of the object that a successful request has created.
    pub(super) fn created_id(&self) -> Option<String> {
        match self {
            Self::Received(status, body) if status.is_success() => id(body),
            _ => None,
        }
    }

    /// Returns the body of a response with the status 200.
    pub(super) fn body(&self) -> Option<&[u8]> {
        match self {
            Self::Received(StatusCode::OK, body) => Some(body),
            _ => None,
        }
    }

    fn outcome(&self) -> Outcome {
        match self {
            Self::NoManager | Self::Broken => Outcome::Unknown,
            Self::Received(status, body) if status.as_u16() >= 400 => Outcome::Refused {
                status: status.as_u16(),
                message: message(body),
            },
            Self::Received(_, body) => Outcome::Done { made: id(body) },
        }
    }

    /// Returns the outcome of a lookup by name. A match by ID prefix counts as not found.
    fn found(&self, name: &str) -> Outcome {
        match self {
            Self::Received(StatusCode::OK, body) if !has_name(body, name) => Outcome::Refused {
                status: 404,
                message: "found by its id".to_owned(),
            },
            _ => self.outcome(),
        }
    }
}

fn has_name(body: &[u8], name: &str) -> bool {
    let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
    let found = parsed["Name"].as_str().unwrap_or_default();
    found.trim_start_matches('/') == name
}

fn message(body: &[u8]) -> String {
    let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
    parsed["message"].as_str().unwrap_or_default().to_owned()
}

/// Elides full IDs for readability.
fn without_ids(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let digits = word.chars().filter(char::is_ascii_hexdigit).count();
        if digits >= 32 { "…" } else { word }
    });
    words.collect::<Vec<_>>().join(" ")
}

fn id(body: &[u8]) -> Option<String> {
    let parsed: Value = serde_json::from_slice(body).ok()?;
    let id = parsed["Id"].as_str().or_else(|| parsed["ID"].as_str());
    id.map(str::to_owned)
}

/// The options of a container create.
#[derive(Debug, Clone, Default)]
pub(super) struct ContainerOptions {
    pub(super) name: Option<String>,
    /// How long it runs once started.
    pub(super) seconds: f64,
    pub(super) auto_remove: bool,
    /// Restart with the engine, and reschedule if the node is lost.
    pub(super) restarts: bool,
    /// With `restarts`: restart with the engine even after a stop.
    pub(super) restarts_always: bool,
    /// Never run two instances at once.
    pub(super) exclusive: bool,
    /// Reschedule from a lost node even if its volumes stay behind.
    pub(super) leaves_data: bool,
    pub(super) cpus: f64,
    /// The memory request. A nonzero value also pins the container to the first node.
    pub(super) memory_gib: u64,
    /// The number of requested GPUs.
    pub(super) gpus: u64,
    /// The image, by default busybox.
    pub(super) image: Option<String>,
    /// The networks to join, or empty for the default one. `container:web` shares another container's namespace.
    pub(super) networks: Vec<String>,
    /// The volumes that it mounts.
    pub(super) volumes: Vec<String>,
    /// The host ports to publish; 0 requests an ephemeral port.
    pub(super) ports: Vec<u16>,
    /// The node that it must be created on.
    pub(super) node: Option<String>,
    /// Further labels.
    pub(super) labels: Vec<(&'static str, String)>,
}

impl ContainerOptions {
    /// Returns the body of the create request.
    fn body(&self) -> Value {
        let mut labels = json!({});
        for (name, value) in &self.labels {
            labels[*name] = json!(value);
        }
        if self.gpus > 0 {
            labels["com.flotilla.resource.gpu"] = json!(self.gpus.to_string());
        }
        if self.leaves_data {
            labels["com.flotilla.on-node-loss"] = json!("move");
        }
        if self.exclusive {
            labels["com.flotilla.exclusive"] = json!("true");
        }
        let endpoints = self.joined().map(|name| (name.clone(), json!({})));
        let restart = if !self.restarts {
            "no"
        } else if self.restarts_always {
            "always"
        } else {
            "unless-stopped"
        };
        let binds = self.volumes.iter().map(|name| format!("{name}:/{name}"));
        let ports = self.ports.iter().enumerate().map(|(index, port)| {
            let number = if *port == 0 {
                String::new()
            } else {
                port.to_string()
            };
            (format!("{}/tcp", 80 + index), json!([{"HostPort": number}]))
        });
        let ports: serde_json::Map<_, _> = ports.collect();
        let exposed = ports.keys().map(|port| (port.clone(), json!({})));
        let mut body = json!({
            "Image": self.image(),
            "Labels": labels,
            "Cmd": ["sleep", self.seconds.to_string()],
            "ExposedPorts": exposed.collect::<serde_json::Map<_, _>>(),
            "HostConfig": {
                "AutoRemove": self.auto_remove,
                "RestartPolicy": {"Name": restart},
                "NanoCpus": nanos(self.cpus),
                "NetworkMode": self.networks.first().map_or("default", String::as_str),
                "Binds": binds.collect::<Vec<_>>(),
                "PortBindings": ports,
            },
            "NetworkingConfig": {"EndpointsConfig": endpoints.collect::<serde_json::Map<_, _>>()},
        });
        if self.memory_gib > 0 {
            body["HostConfig"]["Memory"] = json!(self.memory_gib << 30);
            body["Env"] = json!(["constraint:node==n1"]);
        }
        if let Some(node) = &self.node {
            body["Env"] = json!([format!("constraint:node=={node}")]);
        }
        body
    }

    /// Returns the networks, without `container:` modes.
    fn joined(&self) -> impl Iterator<Item = &String> {
        let networks = self.networks.iter();
        networks.filter(|name| !name.starts_with(CONTAINER_MODE_PREFIX))
    }

    fn image(&self) -> &str {
        self.image.as_deref().unwrap_or("busybox")
    }
}

/// A client.
#[derive(Debug, Clone)]
pub(super) struct Client {
    pub(super) name: String,
    pub(super) world: Arc<World>,
}

impl Client {
    /// Returns a client of the same cluster that is a deployer of this team.
    pub(super) fn as_deployer(&self, team: &str) -> Self {
        Self {
            name: format!("{CLIENT_PREFIX}{team}"),
            world: Arc::clone(&self.world),
        }
    }

    /// Creates a container. Also returns its ID on success.
    pub(super) async fn create(&self, options: &ContainerOptions) -> (Reply, Option<String>) {
        let action = Action::Create {
            name: options.name.clone(),
            auto_remove: options.auto_remove,
            with: CreateOptions {
                networks: options.joined().cloned().collect(),
                needs: options
                    .networks
                    .iter()
                    .find_map(|name| name.strip_prefix(CONTAINER_MODE_PREFIX).map(str::to_owned)),
                volumes: options.volumes.clone(),
                image: options.image().to_owned(),
                restarts: options.restarts,
                memory_gib: options.memory_gib,
            },
        };
        let query = options.name.as_ref().map(|name| format!("?name={name}"));
        let target = format!("/containers/create{}", query.unwrap_or_default());
        let body = options.body();
        let shown = options.name.as_deref().unwrap_or("(any)");
        let what = format!("create {shown}");
        let response = self.act(action, &what, Method::POST, &target, body).await;
        let created = response.created_id();
        (response, created)
    }

    /// Sends a container action without parameters, such as `start`. `id` identifies the container in the history.
    pub(super) async fn verb(&self, verb: &str, reference: &str, id: &str) -> Reply {
        let container = id.to_owned();
        let action = match verb {
            "start" => Action::Start { container },
            "stop" => Action::Stop { container },
            _ => Action::Other,
        };
        let target = format!("/containers/{reference}/{verb}");
        let what = format!("{verb} {}", short(reference));
        self.act(action, &what, Method::POST, &target, Value::Null)
            .await
    }

    /// Removes a container. `id` identifies it in the history.
    pub(super) async fn remove(&self, reference: &str, id: &str, force: bool) -> Reply {
        let action = Action::Remove {
            container: id.to_owned(),
        };
        let target = format!("/containers/{reference}?force={force}");
        let what = format!("remove {}", short(reference));
        self.act(action, &what, Method::DELETE, &target, Value::Null)
            .await
    }

    /// Renames a container. `id` identifies it in the history.
    pub(super) async fn rename(&self, reference: &str, id: &str, new_name: &str) -> Reply {
        let action = Action::Rename {
            container: id.to_owned(),
            new_name: new_name.to_owned(),
        };
        let target = format!("/containers/{reference}/rename?name={new_name}");
        let what = format!("rename {} {new_name}", short(reference));
        self.act(action, &what, Method::POST, &target, Value::Null)
            .await
    }

    /// Updates a container's CPU limit.
    pub(super) async fn update(&self, reference: &str, cpus: f64) -> Reply {
        let target = format!("/containers/{reference}/update");
        let what = format!("update {}", short(reference));
        let body = json!({ "NanoCpus": nanos(cpus) });
        self.act(Action::Other, &what, Method::POST, &target, body)
            .await
    }

    /// Removes a node by force.
    pub(super) async fn remove_node(&self, node: &str) -> Reply {
        let target = format!("/flotilla/v1/nodes/{node}?force=1");
        self.send(Method::DELETE, &target, Value::Null).await
    }

    /// Sets a node's availability to `active` or `drain`.
    pub(super) async fn set_availability(&self, node: &str, availability: &str) -> Reply {
        let target = format!("/flotilla/v1/nodes/{node}/update");
        let body = json!({ "Availability": availability });
        self.send(Method::POST, &target, body).await
    }

    /// Sets the nodes' addresses and makes `overlay` the default network driver. Returns false on failure.
    pub(super) async fn enable_overlay(&self) -> bool {
        self.set_addresses().await && self.set("default-network-driver", "overlay").await
    }

    /// Sets the addresses at which nodes reach each other. Returns false on failure.
    pub(super) async fn set_addresses(&self) -> bool {
        for (host, number) in self.world.hosts.iter().zip(1..) {
            let target = format!("/flotilla/v1/nodes/{}/update", host.name);
            let body = json!({ "Address": format!("192.0.2.{number}") });
            let response = self.send(Method::POST, &target, body).await;
            if !response.is(200) && !response.is(204) {
                return false;
            }
        }
        true
    }

    /// Changes a cluster setting. Returns false on failure.
    pub(super) async fn set(&self, name: &str, value: &str) -> bool {
        let body = json!({ name: value });
        let set = self.send(Method::POST, "/flotilla/v1/settings", body);
        set.await.is(200)
    }

    /// Confirms that a node is powered off.
    pub(super) async fn confirm_lost(&self, node: &str) -> Reply {
        let is_running = self.world.host(node).is_some_and(|host| host.runs());
        let target = format!("/flotilla/v1/nodes/{node}/confirm-lost");
        let response = self.send(Method::POST, &target, Value::Null).await;
        if is_running && !response.is(409) {
            self.world.record_false_confirmation();
        }
        response
    }

    /// Changes a node's endpoint.
    pub(super) async fn set_endpoint(&self, node: &str, endpoint: &str) -> Reply {
        let target = format!("/flotilla/v1/nodes/{node}/endpoint");
        let body = json!({ "Endpoint": endpoint });
        self.send(Method::POST, &target, body).await
    }

    /// Adds an engine to the cluster.
    pub(super) async fn add_node(&self, endpoint: &str) -> Reply {
        let body = json!({ "Endpoint": endpoint });
        self.send(Method::POST, "/flotilla/v1/nodes", body).await
    }

    /// Lists the IDs and names of all containers.
    pub(super) async fn list(&self) -> Option<Vec<(String, String)>> {
        let response = self.send(Method::GET, "/containers/json?all=1", Value::Null);
        let Reply::Received(StatusCode::OK, body) = response.await else {
            return None;
        };
        let items: Value = serde_json::from_slice(&body).ok()?;
        let read = |item: &Value| {
            let name = item["Names"][0].as_str()?.trim_start_matches('/');
            Some((item["Id"].as_str()?.to_owned(), name.to_owned()))
        };
        items.as_array()?.iter().map(read).collect()
    }

    /// Resolves a container reference to its ID.
    pub(super) async fn find(&self, reference: &str) -> Option<String> {
        match self.inspect(reference).await {
            Reply::Received(StatusCode::OK, body) => id(&body),
            _ => None,
        }
    }

    pub(super) async fn inspect(&self, reference: &str) -> Reply {
        let target = format!("/containers/{reference}/json");
        self.send(Method::GET, &target, Value::Null).await
    }

    /// Inspects a container by name and records the result in the history.
    pub(super) async fn look_up(&self, name: &str) {
        let action = Action::LookUp {
            name: name.to_owned(),
            may_be_stale: self.world.managers() > 1,
        };
        let index = self.world.history.begin(action);
        let response = self.inspect(name).await;
        let words = response.summary();
        self.world.history.end(index, response.found(name));
        self.world
            .steps
            .print(format!("{}: look at {name}: {words}", self.name));
    }

    /// Waits until a container is removed.
    pub(super) async fn wait_removed(&self, reference: &str) -> Reply {
        let target = format!("/containers/{reference}/wait?condition=removed");
        self.send(Method::POST, &target, Value::Null).await
    }

    async fn act(
        &self,
        action: Action,
        what: &str,
        method: Method,
        target: &str,
        body: Value,
    ) -> Reply {
        let history = &self.world.history;
        let takes_over = matches!(action, Action::Start { .. } | Action::Rename { .. });
        let request = match action {
            Action::Create { .. } => String::new(),
            _ => format!("{target} {body}"),
        };
        let was_retained = self.world.targets_retained(&request, takes_over);
        let index = history.begin(action);
        self.world.steps.take(format!("{} asks: {what}", self.name));
        let response = self.send(method, target, body).await;
        // A response about a retained container does not apply to its replacement.
        let outcome = match self.world.targets_retained(&request, takes_over) || was_retained {
            true => Outcome::Unknown,
            false => response.outcome(),
        };
        history.end(index, outcome);
        let words = response.summary();
        self.world
            .steps
            .print(format!("{}: {what}: {words}", self.name));
        response
    }

    /// Posts a request, and writes it to the trace but not to the history.
    pub(super) async fn post(&self, target: &str, body: Value) -> Reply {
        let response = self.send(Method::POST, target, body.clone()).await;
        let what = format!("{}: {target} {body}: {}", self.name, response.summary());
        self.world.steps.print(what);
        response
    }

    /// Sends a request without recording it in the history.
    pub(super) async fn send(&self, method: Method, target: &str, body: Value) -> Reply {
        let body = match body {
            Value::Null => Bytes::new(),
            body => Bytes::from(body.to_string()),
        };
        let response = self.send_bytes(method, target, body.clone(), None).await;
        self.check_revealed(target, &body, &response);
        response
    }

    /// Records a violation if a response to a team has the name or the ID of another owner's object.
    fn check_revealed(&self, target: &str, body: &[u8], response: &Reply) {
        let (Some(team), Reply::Received(_, text)) =
            (self.name.strip_prefix(CLIENT_PREFIX), response)
        else {
            return;
        };
        let request = format!("{target} {}", String::from_utf8_lossy(body));
        let text = String::from_utf8_lossy(text);
        let revealed = self.world.ledger.revealed(team, &request, &text);
        if !revealed.is_empty() {
            let text = text.trim_end();
            let what = format!("{request} reveals {revealed:?} to team {team}: {text:.400}");
            self.world.steps.record_violation(what);
        }
    }

    /// Sends a request with any body, and optionally a report about the client's files.
    pub(super) async fn send_bytes(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
        report: Option<&Report>,
    ) -> Reply {
        let header = report.map(|report| (HEADER, report.to_header()));
        self.send_with_header(method, target, body, header).await
    }

    async fn send_with_header(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
        header: Option<(&'static str, String)>,
    ) -> Reply {
        let Some(end) = self.world.connect(&self.name) else {
            return Reply::NoManager;
        };
        let response = async {
            let io = TokioIo::new(end);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.ok()?;
            self.world.spawn(async move {
                // Connection errors also surface in the response future.
                let _ = connection.await;
            });
            let mut request = Request::new(Full::new(body));
            *request.method_mut() = method;
            let version = match target.starts_with("/flotilla/") {
                true => "",
                false => "/v1.51",
            };
            *request.uri_mut() = format!("{version}{target}").parse().ok()?;
            let headers = request.headers_mut();
            headers.insert(http::header::HOST, http::HeaderValue::from_static("docker"));
            let json = http::HeaderValue::from_static("application/json");
            headers.insert(http::header::CONTENT_TYPE, json);
            if let Some((name, value)) = header {
                headers.insert(name, value.try_into().ok()?);
            }
            let reply = sender.send_request(request).await.ok()?;
            let status = reply.status();
            let body = reply.into_body().collect().await.ok()?;
            Some(Reply::Received(status, body.to_bytes()))
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
            Ok(response) => response.unwrap_or(Reply::Broken),
            Err(_) => {
                let what = format!("{} got no response: {target}", self.name);
                self.world.steps.record_violation(what);
                Reply::Broken
            }
        }
    }
}

/// Returns the query parameter for one filter. `value` must need no percent-encoding.
pub(super) fn filter(key: &str, value: &str) -> String {
    format!("filters=%7B%22{key}%22%3A%5B%22{value}%22%5D%7D")
}

/// Returns the variable that makes a container print its release.
fn release_variable(release: u64) -> String {
    format!("PRINT=release {release}")
}

pub(super) fn nanos(cpus: f64) -> u64 {
    (cpus * 1e9) as u64
}

fn short(reference: &str) -> &str {
    reference.get(..12).unwrap_or(reference)
}

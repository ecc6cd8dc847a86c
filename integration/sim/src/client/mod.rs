//! A client of the simulated manager: asks over HTTP, as a command line does, and keeps what it was told.
//!
//! **Invariant**: a request is recorded before it is sent, and what was not answered is recorded as unknown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fake_engine::checker::{Action, Outcome, With};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};

use crate::world::World;

mod images;
mod networks;
mod services;
mod volumes;

pub(super) use services::{Kind, ServiceWanted};

/// A client that waits longer for an answer gives up: longer than a manager ever needs.
const PATIENCE: Duration = Duration::from_secs(400);

/// Begins the network mode of a container that has no network of its own.
const OF_ANOTHER: &str = "container:";

/// What was answered; nothing if the connection broke, or nobody serves.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    /// Nobody served, so nothing was sent.
    Nobody,
    /// It broke off before an answer was there.
    Broken,
    /// An answer.
    Given(StatusCode, Bytes),
}

impl Answer {
    pub(super) fn is(&self, wanted: u16) -> bool {
        matches!(self, Self::Given(status, _) if status.as_u16() == wanted)
    }

    /// In a few words: the status, and why if it failed.
    pub(super) fn in_words(&self) -> String {
        match self {
            Self::Nobody => "nobody serves".to_owned(),
            Self::Broken => "the connection broke".to_owned(),
            Self::Given(status, body) if status.as_u16() >= 400 => {
                format!("{} {}", status.as_u16(), without_ids(&message(body)))
            }
            Self::Given(status, _) => status.as_u16().to_string(),
        }
    }

    fn outcome(&self) -> Outcome {
        match self {
            Self::Nobody | Self::Broken => Outcome::Unknown,
            Self::Given(status, body) if status.as_u16() >= 400 => Outcome::Refused {
                status: status.as_u16(),
                message: message(body),
            },
            Self::Given(_, body) => Outcome::Done { made: id(body) },
        }
    }

    /// What came of looking for a name. If nobody has it, it may be the beginning of an id.
    fn found(&self, name: &str) -> Outcome {
        match self {
            Self::Given(StatusCode::OK, body) if !has_name(body, name) => Outcome::Refused {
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

/// Leaves out whole ids, which tell readers nothing.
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

/// A container as a client wants it.
#[derive(Debug, Clone, Default)]
pub(super) struct Wanted {
    pub(super) name: Option<String>,
    /// How long it runs once started.
    pub(super) seconds: f64,
    pub(super) auto_remove: bool,
    /// It starts again with its engine, and elsewhere if its node is lost.
    pub(super) restarts: bool,
    /// It must not run twice.
    pub(super) exclusive: bool,
    /// It leaves a lost node even if it has data there.
    pub(super) leaves_data: bool,
    pub(super) cpus: f64,
    /// So much memory is claimed, on the first node.
    pub(super) memory_gib: u64,
    /// So many GPUs are claimed.
    pub(super) gpus: u64,
    /// What it is made of; busybox if nothing is said.
    pub(super) image: Option<String>,
    /// The networks that it joins, the default one if there are none. `container:web` is the one of another container.
    pub(super) networks: Vec<String>,
    /// The volumes that it mounts.
    pub(super) volumes: Vec<String>,
    /// The ports of its host that it has; 0 is any.
    pub(super) ports: Vec<u16>,
}

impl Wanted {
    /// As the body of a request.
    fn body(&self) -> Value {
        let mut labels = json!({});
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
        let restart = if self.restarts {
            "unless-stopped"
        } else {
            "no"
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
        body
    }

    /// The networks of its own.
    fn joined(&self) -> impl Iterator<Item = &String> {
        let networks = self.networks.iter();
        networks.filter(|name| !name.starts_with(OF_ANOTHER))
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
    /// Creates a container; its id if it was made.
    pub(super) async fn create(&self, wanted: &Wanted) -> (Answer, Option<String>) {
        let action = Action::Create {
            name: wanted.name.clone(),
            auto_remove: wanted.auto_remove,
            with: With {
                networks: wanted.joined().cloned().collect(),
                needs: wanted
                    .networks
                    .iter()
                    .find_map(|name| name.strip_prefix(OF_ANOTHER).map(str::to_owned)),
                volumes: wanted.volumes.clone(),
                image: wanted.image().to_owned(),
                restarts: wanted.restarts,
                memory_gib: wanted.memory_gib,
            },
        };
        let query = wanted.name.as_ref().map(|name| format!("?name={name}"));
        let target = format!("/containers/create{}", query.unwrap_or_default());
        let body = wanted.body();
        let shown = wanted.name.as_deref().unwrap_or("(any)");
        let what = format!("create {shown}");
        let answer = self.act(action, &what, Method::POST, &target, body).await;
        let made = match &answer {
            Answer::Given(status, body) if status.is_success() => id(body),
            _ => None,
        };
        (answer, made)
    }

    /// Starts (`start`), stops … a container: whatever needs no more than a verb. `id` is what it is known by in the history.
    pub(super) async fn verb(&self, verb: &str, reference: &str, id: &str) -> Answer {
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

    /// Removes a container; `id` is what it is known by in the history.
    pub(super) async fn remove(&self, reference: &str, id: &str, force: bool) -> Answer {
        let action = Action::Remove {
            container: id.to_owned(),
        };
        let target = format!("/containers/{reference}?force={force}");
        let what = format!("remove {}", short(reference));
        self.act(action, &what, Method::DELETE, &target, Value::Null)
            .await
    }

    /// Renames a container; `id` is what it is known by in the history.
    pub(super) async fn rename(&self, reference: &str, id: &str, new_name: &str) -> Answer {
        let action = Action::Rename {
            container: id.to_owned(),
            new_name: new_name.to_owned(),
        };
        let target = format!("/containers/{reference}/rename?name={new_name}");
        let what = format!("rename {} {new_name}", short(reference));
        self.act(action, &what, Method::POST, &target, Value::Null)
            .await
    }

    /// Changes what a container may use.
    pub(super) async fn update(&self, reference: &str, cpus: f64) -> Answer {
        let target = format!("/containers/{reference}/update");
        let what = format!("update {}", short(reference));
        let body = json!({ "NanoCpus": nanos(cpus) });
        self.act(Action::Other, &what, Method::POST, &target, body)
            .await
    }

    /// Takes a node out of the cluster, whatever it has.
    pub(super) async fn remove_node(&self, node: &str) -> Answer {
        let target = format!("/flotilla/v1/nodes/{node}?force=1");
        self.ask(Method::DELETE, &target, Value::Null).await
    }

    /// Has a node take containers (`active`), or give them away (`drain`).
    pub(super) async fn set_availability(&self, node: &str, availability: &str) -> Answer {
        let target = format!("/flotilla/v1/nodes/{node}/update");
        let body = json!({ "Availability": availability });
        self.ask(Method::POST, &target, body).await
    }

    /// Has new networks cross hosts, and says by which addresses these reach each other. False if the manager does not take it.
    pub(super) async fn cross_hosts(&self) -> bool {
        for (host, number) in self.world.hosts.iter().zip(1..) {
            let target = format!("/flotilla/v1/nodes/{}/update", host.name);
            let body = json!({ "Address": format!("192.0.2.{number}") });
            let said = self.ask(Method::POST, &target, body).await;
            if !said.is(200) && !said.is(204) {
                return false;
            }
        }
        self.set("default-network-driver", "overlay").await
    }

    /// Changes a setting of the cluster. False if the manager does not take it.
    pub(super) async fn set(&self, name: &str, value: &str) -> bool {
        let body = json!({ name: value });
        let set = self.ask(Method::POST, "/flotilla/v1/settings", body);
        set.await.is(200)
    }

    /// Says that a node's machine is off.
    pub(super) async fn confirm_lost(&self, node: &str) -> Answer {
        let lives = self.world.host(node).is_some_and(|host| host.runs());
        let target = format!("/flotilla/v1/nodes/{node}/confirm-lost");
        let answer = self.ask(Method::POST, &target, Value::Null).await;
        if lives && !answer.is(409) {
            self.world.note_misled();
        }
        answer
    }

    /// Gives a node another endpoint.
    pub(super) async fn set_endpoint(&self, node: &str, endpoint: &str) -> Answer {
        let target = format!("/flotilla/v1/nodes/{node}/endpoint");
        let body = json!({ "Endpoint": endpoint });
        self.ask(Method::POST, &target, body).await
    }

    /// Takes an engine into the cluster.
    pub(super) async fn add_node(&self, endpoint: &str) -> Answer {
        let body = json!({ "Endpoint": endpoint });
        self.ask(Method::POST, "/flotilla/v1/nodes", body).await
    }

    /// All containers as the manager lists them: ids and names.
    pub(super) async fn list(&self) -> Option<Vec<(String, String)>> {
        let answer = self.ask(Method::GET, "/containers/json?all=1", Value::Null);
        let Answer::Given(StatusCode::OK, body) = answer.await else {
            return None;
        };
        let items: Value = serde_json::from_slice(&body).ok()?;
        let read = |item: &Value| {
            let name = item["Names"][0].as_str()?.trim_start_matches('/');
            Some((item["Id"].as_str()?.to_owned(), name.to_owned()))
        };
        items.as_array()?.iter().map(read).collect()
    }

    /// The id of the container that this name or id means, if the manager knows one.
    pub(super) async fn find(&self, reference: &str) -> Option<String> {
        match self.inspect(reference).await {
            Answer::Given(StatusCode::OK, body) => id(&body),
            _ => None,
        }
    }

    pub(super) async fn inspect(&self, reference: &str) -> Answer {
        let target = format!("/containers/{reference}/json");
        self.ask(Method::GET, &target, Value::Null).await
    }

    /// Looks at the container that has a name.
    pub(super) async fn look_up(&self, name: &str) {
        let action = Action::LookUp {
            name: name.to_owned(),
            may_be_late: self.world.managers() > 1,
        };
        let place = self.world.history.begin(action);
        let answer = self.inspect(name).await;
        let words = answer.in_words();
        self.world.history.end(place, answer.found(name));
        self.world
            .steps
            .tell(format!("{}: look at {name}: {words}", self.name));
    }

    /// Waits until a container is gone.
    pub(super) async fn wait_removed(&self, reference: &str) -> Answer {
        let target = format!("/containers/{reference}/wait?condition=removed");
        self.ask(Method::POST, &target, Value::Null).await
    }

    async fn act(
        &self,
        action: Action,
        what: &str,
        method: Method,
        target: &str,
        body: Value,
    ) -> Answer {
        let history = &self.world.history;
        let takes_over = matches!(action, Action::Start { .. } | Action::Rename { .. });
        let request = match action {
            Action::Create { .. } => String::new(),
            _ => format!("{target} {body}"),
        };
        let was_kept = self.world.reaches_kept(&request, takes_over);
        let place = history.begin(action);
        self.world.steps.take(format!("{} asks: {what}", self.name));
        let answer = self.ask(method, target, body).await;
        // An answer about a kept container says nothing about its replacement.
        let outcome = match self.world.reaches_kept(&request, takes_over) || was_kept {
            true => Outcome::Unknown,
            false => answer.outcome(),
        };
        history.end(place, outcome);
        let words = answer.in_words();
        self.world
            .steps
            .tell(format!("{}: {what}: {words}", self.name));
        answer
    }

    /// Sends any request. What it does is not in the history that the checker reads.
    pub(super) async fn ask(&self, method: Method, target: &str, body: Value) -> Answer {
        let Some(end) = self.world.enter(&self.name) else {
            return Answer::Nobody;
        };
        let answer = async {
            let io = TokioIo::new(end);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.ok()?;
            self.world.spawn(async move {
                // What breaks is seen by whoever waits for the answer.
                let _ = connection.await;
            });
            let body = match body {
                Value::Null => Bytes::new(),
                body => Bytes::from(body.to_string()),
            };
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
            let reply = sender.send_request(request).await.ok()?;
            let status = reply.status();
            let body = reply.into_body().collect().await.ok()?;
            Some(Answer::Given(status, body.to_bytes()))
        };
        match tokio::time::timeout(PATIENCE, answer).await {
            Ok(answer) => answer.unwrap_or(Answer::Broken),
            Err(_) => {
                let what = format!("{} was not answered: {target}", self.name);
                self.world.steps.break_off(what);
                Answer::Broken
            }
        }
    }
}

fn nanos(cpus: f64) -> u64 {
    (cpus * 1e9) as u64
}

fn short(reference: &str) -> &str {
    reference.get(..12).unwrap_or(reference)
}

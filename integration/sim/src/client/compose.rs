//! The requests of `docker compose up -d` and `down` for a project with a site, and perhaps a worker.

use std::time::Duration;

use api_compat::extensions::labels;
use http::Method;
use serde_json::{Value, json};

use super::{Client, Reply, filter, nanos, release_variable};

/// The project's name. Other clients leave containers with its prefix alone.
pub(crate) const COMPOSE_PROJECT: &str = "ops-app";
/// The ingress port of its service.
pub(crate) const COMPOSE_PORT: u16 = 8443;
/// The time in which a distant client opens a connection.
const CONNECT_TIME: Duration = Duration::from_secs(3);
const NUMBER: &str = "com.docker.compose.container-number";

/// One version of the project.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Release {
    pub(crate) version: u64,
    pub(crate) replicas: usize,
    pub(crate) behaviour: Behaviour,
    /// A writable volume makes the old containers stop first.
    pub(crate) has_volume: bool,
    pub(crate) cpus: f64,
    /// The containers write their version to their logs.
    pub(crate) prints: bool,
    /// The name of the service with the route.
    pub(crate) site: &'static str,
    /// A second service of one replica. It has no label, so it stops first.
    pub(crate) worker: Option<Behaviour>,
    /// Each container is started before the next is created, and the project is listed only once.
    pub(crate) is_mixed: bool,
    /// Orphans are stopped at once, and the first create needs seconds for its connection.
    pub(crate) is_slow: bool,
    /// The containers join the network `front`.
    pub(crate) has_network: bool,
}

/// What the containers of a release do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Healthy,
    /// They run, but have no health check.
    Unchecked,
    Unhealthy,
    Exits,
}

/// What happens to the client after this many requests.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Interruption {
    Killed(u64),
    Stalled(u64, Duration),
}

/// One run of Compose.
pub(crate) struct Compose<'a> {
    client: &'a Client,
    interruption: Option<Interruption>,
    sent: u64,
}

impl<'a> Compose<'a> {
    pub(crate) const fn new(client: &'a Client, interruption: Option<Interruption>) -> Self {
        Self {
            client,
            interruption,
            sent: 0,
        }
    }

    /// Creates or replaces the containers, removes all others, and starts the new ones.
    pub(crate) async fn up(&mut self, release: Release) -> Result<(), String> {
        let mut before = self.list(labels::COMPOSE_CONFIG).await?;
        let mut orphans = Vec::new();
        if release.is_slow {
            let own = filter(
                "label",
                &format!("{}={COMPOSE_PROJECT}", labels::COMPOSE_PROJECT),
            );
            let (target, body) = (format!("/volumes?{own}"), String::new());
            (self.client)
                .send_with_header(Method::GET, &target, body.into(), agent())
                .await;
            let is_orphan = |it: &mut Value| {
                ![release.site, "worker"]
                    .map(Value::from)
                    .contains(&it["Labels"][labels::COMPOSE_SERVICE])
            };
            orphans.extend(before.extract_if(.., is_orphan));
        }
        let mut other_connection = Self::new(self.client, None);
        let removals = async {
            for orphan in &orphans {
                other_connection.remove(orphan).await?;
            }
            Ok(())
        };
        tokio::try_join!(biased; removals, self.converge(release, before))?;
        if !release.is_mixed {
            for container in &self.list(labels::COMPOSE_ONE_OFF).await? {
                self.start(container).await?;
            }
        }
        Ok(())
    }

    /// Creates or replaces the containers, and removes the others of those that were listed.
    async fn converge(&mut self, release: Release, mut before: Vec<Value>) -> Result<(), String> {
        if release.is_slow {
            tokio::time::sleep(CONNECT_TIME).await;
        }
        for (name, mut body) in release.containers() {
            let is_same = |listed: &mut Value| {
                let mut keys = [NUMBER, labels::COMPOSE_SERVICE].into_iter();
                keys.all(|key| listed["Labels"][key] == body["Labels"][key])
            };
            let hash = |it: &Value| it["Labels"][labels::COMPOSE_CONFIG].clone();
            let new = match &Vec::from_iter(before.extract_if(.., is_same))[..] {
                [] => self.post(&format!("create?name={name}"), body).await?,
                [old] if hash(old) == hash(&body) => old.clone(),
                [old] => {
                    body["Labels"][labels::COMPOSE_REPLACE] = name.as_str().into();
                    let create = format!("create?name={:.12}_{name}", id(old));
                    let new = self.post(&create, body).await?;
                    self.remove(old).await?;
                    self.post(&format!("{}/rename?name={name}", id(&new)), Value::Null)
                        .await?;
                    new
                }
                _ => return Err(format!("{name} is listed twice")),
            };
            if release.is_mixed {
                self.start(&new).await?;
            }
        }
        for surplus in &before {
            self.remove(surplus).await?;
        }
        Ok(())
    }

    async fn start(&mut self, container: &Value) -> Result<(), String> {
        if container["State"] != "running" {
            self.post(&format!("{}/start", id(container)), Value::Null)
                .await?;
        }
        Ok(())
    }

    /// Stops and removes the containers.
    pub(crate) async fn down(&mut self) -> Result<(), String> {
        let all = self.list(labels::COMPOSE_CONFIG).await?;
        for container in &all {
            self.remove(container).await?;
        }
        Ok(())
    }

    /// Lists the project's containers that have this label.
    async fn list(&mut self, label: &str) -> Result<Vec<Value>, String> {
        let filter = filter(
            "label",
            &format!(
                "{}={COMPOSE_PROJECT}%22,%22{label}",
                labels::COMPOSE_PROJECT
            ),
        );
        let listed = self
            .send(Method::GET, &format!("json?all=1&{filter}"), Value::Null)
            .await?;
        Ok(listed.as_array().cloned().unwrap_or_default())
    }

    async fn remove(&mut self, container: &Value) -> Result<Value, String> {
        self.post(&format!("{}/stop", id(container)), Value::Null)
            .await?;
        self.send(
            Method::DELETE,
            &format!("{}?force=1", id(container)),
            Value::Null,
        )
        .await
    }

    async fn post(&mut self, path: &str, body: Value) -> Result<Value, String> {
        self.send(Method::POST, path, body).await
    }

    async fn send(&mut self, method: Method, path: &str, body: Value) -> Result<Value, String> {
        let sent = self.sent;
        self.sent += 1;
        match self.interruption {
            Some(Interruption::Killed(after)) if after == sent => return Err("killed".to_owned()),
            Some(Interruption::Stalled(after, time)) if after == sent => {
                tokio::time::sleep(time).await
            }
            _ => {}
        }
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let target = format!("/containers/{path}");
        let response = (self.client)
            .send_with_header(method.clone(), &target, body.into(), agent())
            .await;
        self.client
            .world
            .steps
            .note(format!("compose: {method} {path}: {}", response.summary()));
        match &response {
            Reply::Received(status, body) if status.as_u16() < 400 => {
                Ok(serde_json::from_slice(body).unwrap_or_default())
            }
            _ => Err(response.summary()),
        }
    }
}

impl Release {
    /// Returns a healthy release with two replicas.
    pub(crate) const fn new(version: u64) -> Self {
        Self {
            version,
            replicas: 2,
            behaviour: Behaviour::Healthy,
            has_volume: false,
            cpus: 0.0,
            prints: false,
            site: "site",
            worker: None,
            is_mixed: false,
            is_slow: false,
            has_network: false,
        }
    }

    /// Returns the name and the create body of each container.
    fn containers(self) -> Vec<(String, Value)> {
        let name = |service, number| format!("{COMPOSE_PROJECT}-{service}-{number}");
        let site = (1..=self.replicas).map(|number| (name(self.site, number), self.body(number)));
        let worker = self.worker.map(|behaviour| {
            let mut body = Self {
                behaviour,
                prints: false,
                ..self
            }
            .body(1);
            body["Labels"][labels::COMPOSE_SERVICE] = "worker".into();
            let all = body["Labels"].as_object_mut().expect("labels");
            all.remove(labels::ROUTE);
            body["HostConfig"] = json!({"RestartPolicy": {"Name": "unless-stopped"}});
            (name("worker", 1), body)
        });
        site.chain(worker).collect()
    }

    fn body(self, number: usize) -> Value {
        let check = |result: &str| json!({"Test": ["CMD", result], "Interval": 1_000_000_000});
        let (seconds, check) = match self.behaviour {
            Behaviour::Healthy => ("100000", check("true")),
            Behaviour::Unchecked => ("100000", Value::Null),
            Behaviour::Unhealthy => ("100000", check("false")),
            Behaviour::Exits => ("0.5", check("false")),
        };
        let mut body = json!({
            "Image": "busybox",
            "Cmd": ["sleep", seconds],
            "Healthcheck": check,
            "Labels": {
                labels::COMPOSE_PROJECT: COMPOSE_PROJECT,
                labels::COMPOSE_SERVICE: self.site,
                labels::COMPOSE_ONE_OFF: "False",
                labels::COMPOSE_CONFIG: self.version.to_string(),
                NUMBER: number.to_string(),
                labels::ROUTE: "app.test",
            },
            "HostConfig": {
                "NanoCpus": nanos(self.cpus),
                "RestartPolicy": {"Name": "unless-stopped"},
                "PortBindings": {"80/tcp": [{"HostPort": COMPOSE_PORT.to_string()}]},
                "Binds": Vec::from_iter(self.has_volume.then(|| format!("{COMPOSE_PROJECT}-data:/data"))),
            },
        });
        if self.has_network {
            body["HostConfig"]["NetworkMode"] = "front".into();
            body["NetworkingConfig"] =
                json!({"EndpointsConfig": {"front": {"Aliases": [self.site]}}});
        }
        if self.prints {
            body["Env"] = json!([release_variable(self.version)]);
        }
        body
    }
}

fn agent() -> Option<(&'static str, String)> {
    Some(("user-agent", "compose/v5".to_owned()))
}

fn id(container: &Value) -> &str {
    container["Id"].as_str().unwrap_or_default()
}

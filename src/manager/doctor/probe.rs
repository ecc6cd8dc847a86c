//! The temporary objects on one host.
//!
//! One container uses the host's network. Without encryption, another publishes a port, since firewalls treat forwarded
//! traffic differently. Names are unique to the run and nothing is labelled as a switch, so a running manager neither
//! uses nor collects them.
//!
//! **Invariant**: an object is recorded before it is created.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::query::Query;
use flotilla_engine::{Error, Host, Removal, StartOutcome};
use flotilla_model::ContainerId;
use flotilla_planner::overlay::SwitchImage;
use flotilla_protocol::port_check::{COMMAND, Request, Response, Setup};
use serde_json::{Value, json};

use crate::report::Finding;

/// Timeout for one step on a host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);
/// How often a removal is repeated after its connection broke, and the delay before each time.
const REMOVAL_RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The container in the host's network.
pub(crate) const HOST: &str = "host";
const BRIDGE: &str = "bridge";
const EXECUTABLE: &str = "/flotilla-switch";

/// The probe of one host.
pub(crate) struct Probe {
    host: Arc<Host>,
    setup: Setup,
    /// What may exist on the host, oldest first.
    objects: RefCell<Vec<(Kind, String)>>,
}

/// The kinds of objects, in the order of their removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Container,
    Network,
    Volume,
    Image,
}

impl Probe {
    pub(crate) const fn new(host: Arc<Host>, setup: Setup) -> Self {
        Self {
            host,
            setup,
            objects: RefCell::new(Vec::new()),
        }
    }

    /// Imports a program as the image with this name.
    pub(crate) async fn import(&self, name: String, program: &SwitchImage) -> Result<(), Error> {
        let mut query = Query::default();
        query.set("fromSrc", "-");
        query.set("repo", &name);
        self.record(Kind::Image, name);
        let target = format!("/images/create?{}", query.encode());
        let import = self.host.import_image(target, program.archive().into());
        self.host.within(TIMEOUT, import).await.map(drop)
    }

    /// Starts the container in the host's network, and waits until it listens.
    pub(crate) async fn listen(&self) -> Result<Response, Error> {
        self.start(HOST, self.body(HOST, &self.setup)).await?;
        self.send(HOST, &json!(Request::default()), Response::read)
            .await
    }

    /// Starts the container with a published port, and returns that port once it listens.
    pub(crate) async fn publish(&self) -> Result<u16, Error> {
        const PORT: u16 = 80;
        let setup = Setup {
            tcp_ports: vec![PORT],
            ..Setup::default()
        };
        let port = format!("{PORT}/tcp");
        let mut body = self.body(BRIDGE, &setup);
        body["ExposedPorts"] = json!({&port: {}});
        body["HostConfig"]["PublishAllPorts"] = json!(true);
        self.start(BRIDGE, body).await?;
        self.send(BRIDGE, &json!(Request::default()), Response::read)
            .await?;
        let container = self.inspect(BRIDGE).await?;
        let port = container["NetworkSettings"]["Ports"][&port][0]["HostPort"].as_str();
        port.and_then(|port| port.parse().ok())
            .ok_or_else(|| self.host.client.invalid_response("no port was published"))
    }

    /// Returns the create body of a container that tests paths.
    pub(crate) fn body(&self, network: &str, setup: &Setup) -> Value {
        json!({
            "Image": self.image(),
            "Cmd": [COMMAND, json!(setup).to_string()],
            "OpenStdin": true,
            "HostConfig": {
                "NetworkMode": network,
                // Engines with user namespaces would keep it out of the host's network otherwise.
                "UsernsMode": "host",
                "CapDrop": ["ALL"],
                "CapAdd": ["NET_BIND_SERVICE"],
                "SecurityOpt": ["no-new-privileges"],
            },
        })
    }

    /// Starts a container that ends with the one in the host's network. That one exits by itself if the doctor is killed.
    pub(crate) async fn start_beside(&self, name: &str, mut body: Value) -> Result<(), Error> {
        body["HostConfig"]["PidMode"] = json!(format!("container:{}", self.object(HOST)));
        self.start(name, body).await
    }

    pub(crate) async fn create_network(&self, name: &str, mut body: Value) -> Result<(), Error> {
        body["Name"] = json!(self.object(name));
        self.record(Kind::Network, self.object(name));
        let create = self.host.create_network(body.to_string().into());
        let created = self.host.within(TIMEOUT, create).await?;
        created.error_for_status(&self.host.info.name).map(drop)
    }

    /// Returns a bind of the run's volume, which the engine creates with its first container.
    pub(crate) fn volume_at(&self, path: &str) -> String {
        let name = self.object("shared");
        self.record(Kind::Volume, name.clone());
        format!("{name}:{path}")
    }

    /// Sends a line to a container, and returns what `read` finds in its output.
    pub(crate) async fn send<T>(
        &self,
        name: &str,
        request: &Value,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let id = self.inspect(name).await?["Id"].take();
        let id: ContainerId =
            serde_json::from_value(id).map_err(|why| self.host.client.invalid_response(why))?;
        let line = format!("{request}\n");
        let mut attachment = self.host.attach(id, TIMEOUT).await?;
        attachment.exchange(&line, read).await
    }

    /// Removes whatever exists of its objects.
    pub(crate) async fn remove(&self) -> Result<(), Finding> {
        let mut objects = self.objects.take();
        // The newest container goes first, because it may depend on an older one.
        objects.reverse();
        objects.sort_by_key(|(kind, _)| *kind);
        for (done, (kind, name)) in objects.iter().enumerate() {
            if let Err(error) = self.remove_object(*kind, name).await {
                let commands: Vec<_> = objects[done..].iter().map(removal_command).collect();
                let fix = format!("on this host: `{}`", commands.join("; "));
                return Err(Finding::new("cleanup", error.to_string()).failure(fix));
            }
        }
        Ok(())
    }

    /// Removes one object, also if a connection breaks meanwhile.
    async fn remove_object(&self, kind: Kind, name: &str) -> Result<(), Error> {
        let mut retries = 0;
        loop {
            let removal = match kind {
                Kind::Container => self.host.remove_container(&name, Removal::Force),
                Kind::Network => self.host.remove_network(&name),
                Kind::Volume => self.host.remove_volume(&name),
                Kind::Image => self.host.remove_image(&name),
            };
            let error = match self.host.within(TIMEOUT, removal).await {
                Err(error) if !error.is_not_found() => error,
                _ => return Ok(()),
            };
            let is_broken = matches!(&error, Error::Unreachable { source, .. } if source.kind() != ErrorKind::TimedOut);
            // The engine may still be working on the request whose response was lost.
            let is_in_progress = retries > 0
                && matches!(&error, Error::Refused { status, .. } if status.as_u16() == 409);
            if retries == REMOVAL_RETRIES || !(is_broken || is_in_progress) {
                return Err(error);
            }
            retries += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn start(&self, name: &str, mut body: Value) -> Result<(), Error> {
        body["Entrypoint"] = json!([EXECUTABLE]);
        body["Labels"] = json!({});
        let host = &mut body["HostConfig"];
        host["AutoRemove"] = json!(true);
        host["RestartPolicy"] = json!({"Name": "no"});
        host["LogConfig"] = json!({"Type": "none"});
        let name = self.object(name);
        let node = &self.host.info.name;
        self.record(Kind::Container, name.clone());
        let create = self
            .host
            .create_container(Some(&name), body.to_string().into());
        self.host
            .within(TIMEOUT, create)
            .await?
            .error_for_status(node)?;
        let start = self.host.start_container(&name);
        match self.host.within(TIMEOUT, start).await? {
            StartOutcome::Started | StartOutcome::AlreadyRunning => Ok(()),
            StartOutcome::Refused(error) => Err(Error::Refused {
                node: node.clone(),
                status: error.status,
                message: error.message,
            }),
        }
    }

    async fn inspect(&self, name: &str) -> Result<Value, Error> {
        let inspect = self.host.inspect_container(&self.object(name));
        let body = self.host.within(TIMEOUT, inspect).await?;
        serde_json::from_slice(&body).map_err(|why| self.host.client.invalid_response(why))
    }

    fn record(&self, kind: Kind, name: String) {
        let mut objects = self.objects.borrow_mut();
        let object = (kind, name);
        if !objects.contains(&object) {
            objects.push(object);
        }
    }

    /// Returns the ID of the run.
    pub(crate) fn run(&self) -> String {
        format!("{:08x}", self.setup.run)
    }

    /// Returns the name of the switch's image.
    pub(crate) fn image(&self) -> String {
        format!("flotilla-doctor:{}", self.run())
    }

    pub(crate) fn agents_image(&self) -> String {
        format!("{}-agents", self.image())
    }

    /// Returns the engine's name of a container, network or volume.
    pub(crate) fn object(&self, name: &str) -> String {
        format!("flotilla-doctor-{}-{name}", self.run())
    }
}

fn removal_command((kind, name): &(Kind, String)) -> String {
    let command = match kind {
        Kind::Container => "rm -f",
        Kind::Network => "network rm",
        Kind::Volume => "volume rm",
        Kind::Image => "rmi",
    };
    format!("docker {command} {name}")
}

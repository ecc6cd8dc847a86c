//! The temporary image and containers on one host.
//!
//! One container uses the host's network. The other publishes a port, since firewalls treat forwarded traffic
//! differently. Names are unique to the run and the image is not labelled as a switch, so a running manager neither
//! uses nor collects them.

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::query::Query;
use flotilla_engine::{Error, Host, Removal, StartOutcome};
use flotilla_model::ContainerId;
use flotilla_planner::overlay::SwitchImage;
use flotilla_switch_protocol::port_check::{COMMAND, Request, Response, Setup};
use serde_json::{Value, json};

use crate::report::Finding;

/// Timeout for one step on a host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);
const NETWORKS: [&str; 2] = ["host", "bridge"];

/// The probe of one host.
pub(crate) struct Probe {
    pub(crate) host: Arc<Host>,
    pub(crate) setup: Setup,
}

impl Probe {
    pub(crate) async fn import(&self, program: &SwitchImage) -> Result<(), Error> {
        let mut query = Query::default();
        query.set("fromSrc", "-");
        query.set("repo", &self.image());
        let target = format!("/images/create?{}", query.encode());
        let import = self.host.import_image(target, program.archive().into());
        self.host.within(TIMEOUT, import).await.map(drop)
    }

    /// Starts the container in the host's network, and waits until it listens.
    pub(crate) async fn listen(&self) -> Result<Response, Error> {
        self.host
            .within(TIMEOUT, self.start("host", json!({})))
            .await?;
        self.send(&Request::default()).await
    }

    /// Starts the container with a published port, and returns that port once it listens.
    pub(crate) async fn publish(&self) -> Result<u16, Error> {
        let publishing = async {
            let port = format!("{}/tcp", self.setup.tcp_port);
            self.start("bridge", json!({&port: {}})).await?;
            self.exchange("bridge", &Request::default()).await?;
            let container = self.inspect("bridge").await?;
            let port = container["NetworkSettings"]["Ports"][&port][0]["HostPort"].as_str();
            port.and_then(|port| port.parse().ok())
                .ok_or_else(|| self.host.client.invalid_response("no port was published"))
        };
        self.host.within(TIMEOUT, publishing).await
    }

    /// Sends a request to the container in the host's network.
    pub(crate) async fn send(&self, request: &Request) -> Result<Response, Error> {
        self.host
            .within(TIMEOUT, self.exchange("host", request))
            .await
    }

    /// Removes whatever exists of the containers and the image.
    pub(crate) async fn remove(&self) -> Result<(), Finding> {
        let (containers, image) = (NETWORKS.map(|it| self.container(it)), self.image());
        let removal = async {
            for name in &containers {
                self.host.remove_container(name, Removal::Force).await?;
            }
            self.host.remove_image(&image).await
        };
        match self.host.within(TIMEOUT, removal).await {
            Err(error) if !error.is_not_found() => Err(Finding::new("cleanup", error.to_string())
                .failure(format!(
                    "on this host: `docker rm -f {}; docker rmi {image}`",
                    containers.join(" ")
                ))),
            _ => Ok(()),
        }
    }

    async fn start(&self, network: &str, ports: Value) -> Result<(), Error> {
        let body = json!({
            "Image": self.image(),
            "Cmd": ["/flotilla-switch", COMMAND, json!(self.setup).to_string()],
            "OpenStdin": true,
            "ExposedPorts": ports,
            "HostConfig": {
                "NetworkMode": network,
                "PublishAllPorts": true,
                // The program exits by itself if the doctor is killed.
                "AutoRemove": true,
                // Engines with user namespaces would keep it out of the host's network otherwise.
                "UsernsMode": "host",
                "CapDrop": ["ALL"],
                "CapAdd": ["NET_BIND_SERVICE"],
                "SecurityOpt": ["no-new-privileges"],
                "LogConfig": {"Type": "none"},
            },
        });
        let (name, node) = (self.container(network), &self.host.info.name);
        let create = self
            .host
            .create_container(Some(&name), body.to_string().into());
        create.await?.error_for_status(node)?;
        match self.host.start_container(&name).await? {
            StartOutcome::Started | StartOutcome::AlreadyRunning => Ok(()),
            StartOutcome::Refused(error) => Err(Error::Refused {
                node: node.clone(),
                status: error.status,
                message: error.message,
            }),
        }
    }

    async fn exchange(&self, network: &str, request: &Request) -> Result<Response, Error> {
        let id = self.inspect(network).await?["Id"].clone();
        let id: ContainerId =
            serde_json::from_value(id).map_err(|why| self.host.client.invalid_response(why))?;
        let line = format!("{}\n", json!(request));
        self.host.attach_and_send(id, &line, read_response).await
    }

    async fn inspect(&self, network: &str) -> Result<Value, Error> {
        let body = self
            .host
            .inspect_container(&self.container(network))
            .await?;
        serde_json::from_slice(&body).map_err(|why| self.host.client.invalid_response(why))
    }

    fn image(&self) -> String {
        format!("flotilla-doctor:{:08x}", self.setup.run)
    }

    fn container(&self, network: &str) -> String {
        format!("flotilla-doctor-{:08x}-{network}", self.setup.run)
    }
}

/// Parses a complete response. It is short and written at once, so it arrives in one stream frame.
fn read_response(output: &[u8]) -> Option<Response> {
    const FRAME_HEADER_BYTES: usize = 8;
    serde_json::from_slice(output.get(FRAME_HEADER_BYTES..)?).ok()
}

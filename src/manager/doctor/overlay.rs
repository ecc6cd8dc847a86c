//! Runs a trial overlay network between the hosts, with the programs that a cluster uses.
//!
//! Each host gets a bridge, a switch and a container, and a tunnel if the network is encrypted. They share the processes of
//! the host's probe, and so end with it.

use std::collections::BTreeMap;
use std::time::Duration;

use api_compat::protocol::stream::HEADER_LENGTH;
use flotilla_engine::Error;
use flotilla_model::inventory::AgentId;
use flotilla_planner::agents::create_body;
use flotilla_planner::overlay::{Switch, SwitchStatus};
use flotilla_protocol::agent::{self, Desired, Keys, Kind, Secret};
use flotilla_protocol::port_check::{Request, Response};
use flotilla_protocol::{SwitchRequest, tunnel};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::overlay_plan::{NAME, TrialNetwork};
use crate::paths::Peer;
use crate::probe::Probe;
use crate::report::Finding;

/// A switch needs a moment for its device, and a tunnel for its handshakes.
const ATTEMPTS: usize = 6;
const PAUSE: Duration = Duration::from_millis(500);
const SWITCH: &str = "switch";
const TUNNEL: &str = "tunnel";

/// A trial network, and the hosts that still take part in it.
pub(crate) struct Trial<'a> {
    plan: TrialNetwork,
    probes: BTreeMap<usize, &'a Probe>,
    /// Their observations are those of the containers in the network.
    peers: Vec<Peer>,
    findings: Vec<(usize, Finding)>,
}

impl<'a> Trial<'a> {
    pub(crate) fn new(plan: TrialNetwork, hosts: Vec<(Peer, &'a Probe)>) -> Self {
        Self {
            plan,
            probes: hosts
                .iter()
                .map(|(peer, probe)| (peer.number, *probe))
                .collect(),
            peers: hosts.into_iter().map(|(peer, _)| peer).collect(),
            findings: Vec::new(),
        }
    }

    /// Creates the network on all hosts. It must not be cancelled, since an engine would complete a create after the cleanup.
    pub(crate) async fn start(&mut self) {
        let plan = self.plan;
        if plan.has_tunnels(&self.peers) {
            let keys = self.on_each(async |probe, own, _| {
                start_tunnel(probe).await?;
                configure_tunnel(probe, 1, plan.tunnel(own, &[], &BTreeMap::new())).await
            });
            let keys = keys.await;
            self.on_each(async |probe, own, all| {
                configure_tunnel(probe, 2, plan.tunnel(own, all, &keys)).await
            })
            .await;
        }
        self.on_each(async |probe, own, all| {
            probe
                .create_network(NAME, bridge(&plan, own.number))
                .await?;
            start_switch(probe, &plan, own, all).await?;
            start_container(probe, &plan, own.number).await?;
            until_connected(probe).await
        })
        .await;
    }

    /// Passes traffic, and returns the findings with the numbers of their hosts.
    pub(crate) async fn finish(mut self) -> Vec<(usize, Finding)> {
        let plan = self.plan;
        for _ in 0..ATTEMPTS {
            self.exchange(|own, all| plan.request(own, all)).await;
            self.exchange(|_, _| Request::default()).await;
            let all = &self.peers;
            if all.iter().all(|it| plan.cut_off(it, all).is_none()) {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let verdicts = self.peers.iter();
        let verdicts = verdicts.map(|it| (it.number, plan.finding(it, &self.peers)));
        self.findings.extend(verdicts);
        self.findings
    }

    async fn exchange(&mut self, request: impl Fn(&Peer, &[Peer]) -> Request) {
        let responses = self.on_each(async |probe, own, all| {
            Ok(probe
                .send(NAME, &json!(request(own, all)), Response::read)
                .await?)
        });
        let mut responses = responses.await;
        for peer in &mut self.peers {
            peer.observed = responses.remove(&peer.number).unwrap_or_default();
        }
    }

    /// Runs a step on all hosts at once. A host where it fails gets a finding, and takes no further part.
    async fn on_each<T>(
        &mut self,
        step: impl AsyncFn(&Probe, &Peer, &[Peer]) -> Result<T, NetworkFailure>,
    ) -> BTreeMap<usize, T> {
        let all = &self.peers;
        let steps = all.iter().map(|it| step(self.probes[&it.number], it, all));
        let mut results = BTreeMap::new();
        for (peer, result) in all.iter().zip(join_all(steps).await) {
            match result {
                Ok(value) => drop(results.insert(peer.number, value)),
                Err(NetworkFailure(why)) => {
                    let fix = "compare this host with the requirements in docs/start/hosts.md";
                    self.findings
                        .push((peer.number, self.plan.problem(why, fix)));
                }
            }
        }
        self.peers.retain(|it| results.contains_key(&it.number));
        results
    }
}

/// Why the network does not work on a host.
struct NetworkFailure(String);

impl From<Error> for NetworkFailure {
    fn from(error: Error) -> Self {
        Self(format!("cannot create a test network: {error}"))
    }
}

fn bridge(plan: &TrialNetwork, host: usize) -> Value {
    let block = plan.block(host);
    json!({
        "Driver": "bridge",
        "IPAM": {"Config": [{"Subnet": plan.subnet(), "IPRange": block, "Gateway": block.gateway()}]},
        "Options": {"com.docker.network.driver.mtu": plan.mtu.to_string()},
    })
}

async fn start_tunnel(probe: &Probe) -> Result<(), Error> {
    let agent = AgentId {
        kind: Kind::Tunnel,
        generation: 1,
    };
    let mut body = create_body(&probe.run(), &probe.agents_image(), agent);
    body["HostConfig"]["Binds"] = json!([probe.volume_at(tunnel::DIRECTORY)]);
    probe.start_beside(TUNNEL, body).await
}

/// Returns the tunnel's keys.
async fn configure_tunnel(
    probe: &Probe,
    revision: u64,
    configuration: tunnel::Configuration,
) -> Result<Keys, NetworkFailure> {
    let request = agent::Request::Configure(Desired {
        revision,
        token: Secret(probe.run()),
        configuration,
    });
    let report = probe.send(TUNNEL, &json!(request), read_report).await?;
    let failed = |why: String| NetworkFailure(format!("the tunnel has failed: {why}"));
    let status = report
        .status
        .ok_or_else(|| failed(report.error.unwrap_or_default()))?;
    status
        .problem
        .map_or(Ok(status.keys), |why| Err(failed(why)))
}

/// Parses the first report in a tunnel's output.
fn read_report(output: &[u8]) -> Option<agent::Report<tunnel::Status>> {
    let reports = serde_json::Deserializer::from_slice(output.get(HEADER_LENGTH..)?);
    reports.into_iter().next()?.ok()
}

async fn start_switch(
    probe: &Probe,
    plan: &TrialNetwork,
    own: &Peer,
    all: &[Peer],
) -> Result<(), Error> {
    let switch = Switch {
        image: &probe.image(),
        network: &probe.object(NAME),
        id: "",
        cluster: "",
        configuration: &plan.switch(own, all),
    };
    let mut body = switch.body();
    // The tunnel's usual directory would stay on the host.
    body["HostConfig"]["Binds"] = json!([probe.volume_at(tunnel::DIRECTORY)]);
    probe.start_beside(SWITCH, body).await
}

async fn start_container(probe: &Probe, plan: &TrialNetwork, host: usize) -> Result<(), Error> {
    let network = probe.object(NAME);
    let mut body = probe.body(&network, &plan.setup(host));
    let endpoint = json!({"IPAMConfig": {"IPv4Address": plan.container(host)}});
    body["NetworkingConfig"] = json!({"EndpointsConfig": {network: endpoint}});
    probe.start_beside(NAME, body).await
}

async fn until_connected(probe: &Probe) -> Result<(), NetworkFailure> {
    let request = json!(SwitchRequest::Report);
    let mut problem = String::new();
    for _ in 0..ATTEMPTS {
        let status = probe.send(SWITCH, &request, SwitchStatus::read).await?;
        if status.connected {
            return Ok(());
        }
        problem = status.problem;
        tokio::time::sleep(PAUSE).await;
    }
    Err(NetworkFailure(format!(
        "the switch is not connected: {problem}"
    )))
}

//! Runs the checks. Each step runs on all hosts at once, and ends everywhere before the next begins.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Error, Fleet};
use flotilla_model::inventory::{Facts, NodeInfo};
use flotilla_model::{ClusterId, NodeId};
use flotilla_planner::overlay::{Program, SwitchImage};
use flotilla_planner::requests::nodes::admission::{DesiredNode, provisional_name};
use flotilla_protocol::port_check::{Request, Response, Setup};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_transport::Transports;
use futures_util::future::join_all;
use serde_json::json;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::hosts;
use crate::overlay::Trial;
use crate::overlay_plan::TrialNetwork;
use crate::paths::Peer;
use crate::ports::{self, Port};
use crate::probe::{self, Probe};
use crate::report::{Finding, Report};

/// Timeout for a name lookup or a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Several rounds tolerate packet loss.
const ROUNDS: usize = 3;

/// The hosts and settings to check.
#[derive(Debug)]
pub struct Survey {
    /// The engines.
    pub members: Vec<DesiredNode>,
    /// The node programs for each architecture.
    pub images: Vec<SwitchImage>,
    /// The setting `encryption`, which decides what the hosts need.
    pub is_encrypted: bool,
    /// The MTU that overlay networks will have without encryption.
    pub mtu: u16,
    /// The TCP port on which managers reach each other.
    pub manager_port: u16,
    /// The TCP port of the nodes' health URL.
    pub health_port: u16,
    /// The address of the manager that this machine will join.
    pub join: Option<String>,
}

/// A host and what is known about it so far.
struct Subject<'a> {
    member: &'a DesiredNode,
    /// `None` if its engine is unusable.
    facts: Option<Facts>,
    address: Option<Ipv4Addr>,
    /// Set before anything is created on the host.
    probe: Option<Probe>,
    findings: Vec<Finding>,
}

impl Survey {
    /// Runs all checks. After SIGINT, SIGTERM or SIGHUP, it cleans up and reports a failure.
    pub fn run(&self) -> io::Result<Report> {
        flotilla_runtime::fd_budget::raise_limit();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(Box::pin(self.check()))
    }

    async fn check(&self) -> io::Result<Report> {
        let fleet = Fleet::new(
            Arc::new(Transports::default().with_ssh_forwarding()),
            Tasks::new(),
        );
        // Nothing is rescheduled here, so a slow host gets all the time that its steps have.
        fleet.set_node_timeout(probe::TIMEOUT);
        let mut subjects =
            join_all(self.members.iter().map(|it| Subject::contact(it, &fleet))).await;
        reject_duplicates(&mut subjects);
        derive_addresses(&mut subjects, &fleet);

        let mut interrupted = pin!(interruption()?);
        let run = u32::from_be_bytes(clock::random_bytes());
        let starts = subjects.iter_mut().enumerate().map(|(host, subject)| {
            let setup = Setup {
                run,
                host,
                udp_ports: ports::numbers(&self.ports(), true),
                tcp_ports: ports::numbers(&self.ports(), false),
            };
            subject.start_probe(self, &fleet, setup)
        });
        // Not interruptible: an engine could complete an abandoned create after the cleanup.
        let peers = join_all(starts).await.into_iter().flatten().collect();
        let checking = async {
            let peers = unless(&mut interrupted, self.check_paths(&mut subjects, peers)).await?;
            let plan = TrialNetwork::new(run, self.is_encrypted, self.mtu);
            let members = self.prepare_trial(&plan, &mut subjects, &peers).await;
            let members =
                members.filter_map(|it| Some((it.clone(), subjects[it.number].probe.as_ref()?)));
            let mut trial = Trial::new(plan, members.collect());
            trial.start().await;
            for (number, finding) in unless(&mut interrupted, trial.finish()).await? {
                subjects[number].findings.push(finding);
            }
            Some(())
        };
        let is_interrupted = checking.await.is_none();
        let mut sections = join_all(subjects.into_iter().map(Subject::finish)).await;

        if is_interrupted {
            let finding = Finding::new("network", "interrupted").failure("run the check again");
            sections.push(("all hosts".to_owned(), vec![finding]));
        } else if let Some(address) = &self.join {
            sections.push((
                format!("manager {address}"),
                vec![hosts::join(accepts(address).await)],
            ));
        }
        Ok(Report { sections })
    }

    fn ports(&self) -> [Port; 4] {
        ports::all(self.is_encrypted, self.manager_port, self.health_port)
    }

    /// Returns the hosts whose probes have worked, with what they have observed.
    async fn check_paths(&self, subjects: &mut [Subject<'_>], mut peers: Vec<Peer>) -> Vec<Peer> {
        let ports = self.ports();
        for _ in 0..ROUNDS {
            peers = exchange(subjects, &peers, |peer| {
                peer.request(&peers, &ports, self.mtu)
            })
            .await;
        }
        let release = Request {
            releases_udp: true,
            ..Request::default()
        };
        let peers = exchange(subjects, &peers, |_| release.clone()).await;
        for peer in &peers {
            let findings = peer.findings(&peers, &ports, self.mtu);
            subjects[peer.number].findings.extend(findings);
        }
        peers
    }

    /// Returns the hosts that take part in the trial network. Those with a known fault do not, so that it is reported once.
    async fn prepare_trial<'a>(
        &self,
        plan: &TrialNetwork,
        subjects: &mut [Subject<'_>],
        peers: &'a [Peer],
    ) -> impl Iterator<Item = &'a Peer> + use<'a> {
        let members = subjects
            .iter_mut()
            .enumerate()
            .map(async |(number, subject)| {
                let peer = peers.iter().find(|peer| peer.number == number)?;
                if subject.findings.iter().any(Finding::is_failure) {
                    return None;
                }
                // Plain networks share their port, but a tunnel needs its own.
                if plan.has_tunnels(peers) {
                    peer.observed.udp_in_use.is_empty().then_some(())?;
                    subject.import_agents(self, plan).await?;
                }
                Some(peer)
            });
        join_all(members).await.into_iter().flatten()
    }
}

impl<'a> Subject<'a> {
    async fn contact(member: &'a DesiredNode, fleet: &Fleet) -> Self {
        let endpoint = &member.endpoint;
        let sent = clock::now();
        let facts = fleet.contact(endpoint, &provisional_name(member)).await;
        let findings = match &facts {
            Ok(facts) => {
                let clock = hosts::clock(sent, facts.system_time, clock::now());
                let all = [
                    Some(hosts::engine(facts)),
                    hosts::kernel(facts),
                    Some(clock),
                ];
                all.into_iter().flatten().collect()
            }
            Err(error) => vec![hosts::unusable(error)],
        };
        let resolved = match member.address.as_deref().or(endpoint.published_address()) {
            Some(name) => timeout(CONNECT_TIMEOUT, fleet.resolve(endpoint, name))
                .await
                .unwrap_or_default(),
            None => Vec::new(),
        };
        Self {
            member,
            facts: facts.ok(),
            address: hosts::address(&resolved),
            probe: None,
            findings,
        }
    }

    /// Checks the path from this machine to the host's backends. Returns the host as a peer if its paths can be probed.
    async fn start_probe(&mut self, survey: &Survey, fleet: &Fleet, setup: Setup) -> Option<Peer> {
        let facts = self.facts.clone()?;
        let program = hosts::program(&facts, &survey.images, survey.is_encrypted);
        let program = program.map_err(|it| self.findings.push(it)).ok()?;
        let Some(address) = self.address else {
            let has_peers = survey.members.len() > 1;
            self.findings.extend(has_peers.then(hosts::no_address));
            return None;
        };
        let info = NodeInfo::new(
            NodeId::from_bytes(clock::random_bytes()),
            provisional_name(self.member),
            Some(address.to_string()),
            self.member.endpoint.clone(),
            ClusterId::from_bytes(clock::random_bytes()),
            false,
        );
        let host = fleet.add(info, facts, None);
        let number = setup.host;
        let probe = self.probe.insert(Probe::new(host, setup));
        if let Err(error) = probe.import(probe.image(), program).await {
            self.findings.push(hosts::probe_failed(&error));
            return None;
        }
        let mut published = None;
        if !survey.is_encrypted {
            self.findings.push(match probe.publish().await {
                Ok(port) => {
                    published = accepts((address, port)).await.then_some(port);
                    hosts::published_port(port, published.is_some())
                }
                Err(error) => hosts::probe_failed(&error),
            });
        }
        let observed = probe.listen().await;
        let observed = self.record(observed)?;
        if survey.is_encrypted {
            let is_open = accepts((address, ports::RELAY.number)).await;
            self.findings.push(hosts::relay(is_open));
        }
        Some(Peer {
            number,
            address,
            published,
            observed,
        })
    }

    /// Gives the host the program of the tunnel.
    async fn import_agents(&mut self, survey: &Survey, plan: &TrialNetwork) -> Option<()> {
        let arch = &self.facts.as_ref()?.arch;
        let probe = self.probe.as_ref()?;
        let Some(program) = SwitchImage::for_node(&survey.images, Program::Agents, arch) else {
            let why = format!("not checked: this build has no agents for {arch}");
            let fix = "build them and set `switch-image`; see docs/start/install.md";
            self.findings.push(plan.problem(why, fix));
            return None;
        };
        let imported = probe.import(probe.agents_image(), program).await;
        self.record(imported)
    }

    /// Turns the failure of a probe into a finding.
    fn record<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        result
            .map_err(|error| self.findings.push(hosts::probe_failed(&error)))
            .ok()
    }

    /// Cleans up, and returns the host's section of the report.
    async fn finish(mut self) -> (String, Vec<Finding>) {
        if let Some(probe) = &self.probe {
            self.findings.extend(probe.remove().await.err());
        }
        (self.member.endpoint.shown(), self.findings)
    }
}

fn reject_duplicates(subjects: &mut [Subject<'_>]) {
    let mut seen = BTreeMap::new();
    for subject in subjects {
        if let Some(facts) = &subject.facts
            && let Some(other) =
                seen.insert(facts.engine_id.clone(), subject.member.endpoint.shown())
        {
            subject.findings = vec![hosts::duplicate(&other)];
            subject.facts = None;
        }
    }
}

/// Gives the local engine the address that a manager would.
fn derive_addresses(subjects: &mut [Subject<'_>], fleet: &Fleet) {
    let others = subjects.iter().filter_map(|it| it.address.map(IpAddr::V4));
    let others: Vec<_> = others.collect();
    for subject in subjects {
        let DesiredNode {
            address, endpoint, ..
        } = subject.member;
        if let Some(facts) = &subject.facts
            && address.is_none()
            && endpoint.published_address().is_none()
        {
            subject.address = hosts::address(fleet.derive_address(facts, &others).as_slice());
        }
    }
}

/// Runs `work` unless it is interrupted.
async fn unless<T>(
    interrupted: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = interrupted => None,
        done = work => Some(done),
    }
}

/// Sends a request to each peer. Returns those that respond, with their new observations.
async fn exchange(
    subjects: &mut [Subject<'_>],
    peers: &[Peer],
    request: impl Fn(&Peer) -> Request,
) -> Vec<Peer> {
    let request = &request;
    let exchanges = subjects
        .iter_mut()
        .enumerate()
        .map(|(number, subject)| async move {
            let peer = peers.iter().find(|peer| peer.number == number)?;
            let observed = subject
                .probe
                .as_ref()?
                .send(probe::HOST, &json!(request(peer)), Response::read)
                .await;
            Some(Peer {
                observed: subject.record(observed)?,
                ..*peer
            })
        });
    join_all(exchanges).await.into_iter().flatten().collect()
}

async fn accepts(address: impl ToSocketAddrs) -> bool {
    matches!(
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await,
        Ok(Ok(_))
    )
}

/// Catches termination signals from now on. The future completes after the first.
fn interruption() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

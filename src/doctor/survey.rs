//! Runs the checks. Each step runs on all hosts at once, and ends everywhere before the next begins.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Error, Fleet};
use flotilla_model::inventory::{Facts, NodeInfo};
use flotilla_model::{ClusterId, NodeId};
use flotilla_planner::overlay::SwitchImage;
use flotilla_planner::requests::nodes::admission::{Member, provisional_name};
use flotilla_planner::view::NETWORK_PORT;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_switch_protocol::port_check::{Request, Setup};
use flotilla_transport::Transports;
use futures_util::future::join_all;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::hosts;
use crate::paths::Peer;
use crate::probe::{self, Probe};
use crate::report::{Finding, Report};

/// Timeout for a name lookup or a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Several rounds tolerate packet loss, and stateful firewalls that open only once both sides have sent.
const ROUNDS: usize = 3;

/// The hosts and settings to check.
#[derive(Debug)]
pub struct Survey {
    /// The engines.
    pub members: Vec<Member>,
    /// The switch for each architecture.
    pub images: Vec<SwitchImage>,
    /// The MTU that overlay networks will have.
    pub mtu: u16,
    /// The TCP port on which managers reach each other.
    pub manager_port: u16,
    /// The address of the manager that this machine will join.
    pub join: Option<String>,
}

/// A host and what is known about it so far.
struct Subject<'a> {
    member: &'a Member,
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
        let fleet = Fleet::new(Arc::new(Transports::default()), Tasks::new());
        // Nothing is rescheduled here, so a slow host gets all the time that its steps have.
        fleet.set_node_timeout(probe::TIMEOUT);
        let mut subjects =
            join_all(self.members.iter().map(|it| Subject::contact(it, &fleet))).await;
        reject_duplicates(&mut subjects);

        let interrupted = interruption()?;
        let run = u32::from_be_bytes(clock::random_bytes());
        let starts = subjects.iter_mut().enumerate().map(|(host, subject)| {
            let setup = Setup {
                run,
                host,
                udp_port: NETWORK_PORT,
                tcp_port: self.manager_port,
            };
            subject.start_probe(self, &fleet, setup)
        });
        // Not interruptible: an engine could complete an abandoned create after the cleanup.
        let peers = join_all(starts).await.into_iter().flatten().collect();
        let is_interrupted = tokio::select! {
            biased;
            () = interrupted => true,
            () = self.check_paths(&mut subjects, peers) => false,
        };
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

    async fn check_paths(&self, subjects: &mut [Subject<'_>], mut peers: Vec<Peer>) {
        for _ in 0..ROUNDS {
            peers = exchange(subjects, &peers, |peer| peer.request(&peers, self.mtu)).await;
        }
        let peers = exchange(subjects, &peers, |_| Request::default()).await;
        for peer in &peers {
            let findings = peer.findings(&peers, self.mtu, self.manager_port);
            subjects[peer.number].findings.extend(findings);
        }
    }
}

impl<'a> Subject<'a> {
    async fn contact(member: &'a Member, fleet: &Fleet) -> Self {
        let (endpoint, sent) = (&member.endpoint, clock::now());
        let facts = fleet.contact(endpoint, &provisional_name(member)).await;
        let findings = match &facts {
            Ok(facts) => vec![
                hosts::engine(facts),
                hosts::clock(sent, facts.system_time, clock::now()),
            ],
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

    /// Checks published ports. Returns the host as a peer if its paths can be probed.
    async fn start_probe(&mut self, survey: &Survey, fleet: &Fleet, setup: Setup) -> Option<Peer> {
        let facts = self.facts.clone()?;
        let program = hosts::program(&facts, &survey.images);
        let program = program.map_err(|it| self.findings.push(it)).ok()?;
        let has_peers = survey.members.len() > 1;
        let Some(address) = self.address else {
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
        let probe = self.probe.insert(Probe { host, setup });
        if let Err(error) = probe.import(program).await {
            self.findings.push(hosts::probe_failed(&error));
            return None;
        }
        self.findings.push(match probe.publish().await {
            Ok(port) => hosts::published_port(port, accepts((address, port)).await),
            Err(error) => hosts::probe_failed(&error),
        });
        if !has_peers {
            return None;
        }
        let observed = probe.listen().await;
        Some(Peer {
            number: setup.host,
            address,
            observed: self.record(observed)?,
        })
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
            let observed = subject.probe.as_ref()?.send(&request(peer)).await;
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

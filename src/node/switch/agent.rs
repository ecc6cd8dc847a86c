//! The switch as an [`Agent`]. It serves DNS and probes on the main thread, and reconciles the kernel's state in between.
//!
//! Its messages are those of [`crate::configuration`], not those of the other agents, because switches and managers of
//! different releases must understand each other.
//!
//! **Invariant**: the main thread waits neither for a manager nor for the disk, so they cannot stall DNS.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::{Duration, Instant};

use flotilla_agent::{Agent, Durability, Inheritance, Input, Notifier, line};
use flotilla_protocol::agent::{self, Desired, Kind, Secret};

use crate::configuration::{Unsupported, VARIABLE};
use crate::data_plane::{ApplyError, DataPlane};
use crate::names::Names;
use crate::prober::Prober;
use crate::resolver::Resolver;
use crate::retry::{self, Cause};
use crate::{Configuration, Problem, Report, Subnet, SwitchRequest, owners};

/// How often the kernel's state is reconciled with the configuration.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the switch until it receives SIGTERM. Its first configuration is in the container's environment.
pub fn run() -> io::Result<()> {
    flotilla_agent::run_configured::<Switch>(|| {
        let text = std::env::var(VARIABLE);
        let text =
            text.map_err(|_| io::Error::other(format!("the variable {VARIABLE} is not set")))?;
        let configuration = serde_json::from_slice::<Configuration>(text.as_bytes());
        let configuration =
            configuration.map_err(|error| io::Error::other(format!("{VARIABLE}: {error}")))?;
        configuration.check().map_err(io::Error::other)?;
        Ok(desired(configuration))
    })
}

struct Switch {
    started: Instant,
    configuration: Configuration,
    data_plane: DataPlane,
    resolver: Resolver,
    prober: Prober,
    notifier: Notifier,
    /// The blocks of the peers that service addresses avoid.
    silent: Vec<Subnet>,
    /// The addresses that have changed hands, and the configuration without them if there are any.
    outdated: Vec<Ipv4Addr>,
    corrected: Option<Configuration>,
    is_connected: bool,
    /// When the current failure began.
    failing_since: Option<Duration>,
    /// The error to report about it.
    problem: Option<Report>,
    /// When to reconcile next.
    next_reconcile: Duration,
}

impl Agent for Switch {
    /// A successor needs the same address on the bridge, so the two cannot run at once.
    const KIND: Option<Kind> = None;
    const DURABILITY: Durability = Durability::Cached;
    const MAX_REQUEST_BYTES: usize = 4 << 20;
    type Configuration = Configuration;
    type Status = Vec<Report>;

    fn start(
        configuration: &Configuration,
        _: Inheritance,
        notifier: Notifier,
    ) -> io::Result<Self> {
        let own = configuration.block.switch();
        let failed =
            |what: &str, error: io::Error| io::Error::other(format!("cannot {what}: {error}"));
        let not_bound =
            |what: &str, error| failed(&format!("bind the socket for {what} to {own}"), error);
        let mut switch = Self {
            started: now(),
            configuration: configuration.clone(),
            data_plane: DataPlane::open()
                .map_err(|error| failed("open the netlink socket", error))?,
            resolver: Resolver::open(own).map_err(|error| not_bound("DNS", error))?,
            prober: Prober::open(own).map_err(|error| not_bound("probes", error))?,
            notifier,
            silent: Vec::new(),
            outdated: Vec::new(),
            corrected: None,
            is_connected: false,
            failing_since: None,
            problem: None,
            next_reconcile: Duration::ZERO,
        };
        switch.update_names();
        switch.reconcile();
        switch.notifier.notify();
        Ok(switch)
    }

    fn configure(&mut self, configuration: &Configuration) {
        self.configuration.clone_from(configuration);
        self.update_names();
        self.reconcile();
    }

    fn status(&self) -> Vec<Report> {
        let paths = self.prober.paths(self.now()).into_iter().map(Report::Path);
        let state = Report::State {
            revision: self.configuration.revision,
            connected: self.is_connected,
            can_encrypt: self.data_plane.has_tun,
        };
        paths.chain(self.problem.clone()).chain([state]).collect()
    }

    fn inheritance(&self) -> io::Result<Inheritance> {
        Ok(Inheritance::default())
    }

    fn retire(&mut self) {}

    fn terminate(&mut self) {
        self.data_plane.remove();
    }

    /// The probe socket, then the connection to the tunnel if there is one, and then the resolver's sockets.
    fn sources(&self) -> Vec<BorrowedFd<'_>> {
        let own = [self.prober.as_fd()]
            .into_iter()
            .chain(self.data_plane.attachment());
        own.chain(self.resolver.sockets()).collect()
    }

    fn timeout(&self) -> Option<Duration> {
        let due = self
            .next_reconcile
            .min(self.prober.due())
            .min(self.resolver.due());
        Some(due.saturating_sub(self.now()))
    }

    fn serve(&mut self, readable: &[bool]) {
        let own = 1 + usize::from(self.data_plane.attachment().is_some());
        let Some(([has_probes, tunnel @ ..], of_resolver)) = readable.split_at_checked(own) else {
            return;
        };
        if tunnel.contains(&true) {
            self.next_reconcile = Duration::ZERO;
        }
        self.resolver.serve(of_resolver, self.now());
        if *has_probes
            && self.prober.receive(self.now())
            && self.prober.outdated(&self.configuration) != self.outdated
        {
            self.update_names();
        }
        let now = self.now();
        self.prober.send(now);
        let mut has_changed = self.prober.note_conditions(now);
        let silent = self.prober.silent_blocks();
        if silent != self.silent {
            self.silent = silent;
            self.next_reconcile = Duration::ZERO;
        }
        if now >= self.next_reconcile {
            has_changed |= self.reconcile();
        }
        if has_changed {
            self.notifier.notify();
        }
    }

    fn decode(request: &[u8], current: Option<&Configuration>) -> Input<Configuration> {
        let reject = |message: String| {
            let problem = Problem::BadRequest;
            Input::Rejected(line(&Report::Problem { problem, message }))
        };
        match serde_json::from_slice(request) {
            Ok(SwitchRequest::Configure(new)) => match check_change(current, &new) {
                Ok(()) => Input::Configure(desired(*new)),
                Err(unsupported) => reject(unsupported.to_string()),
            },
            Ok(SwitchRequest::Report) => Input::Report,
            Err(error) => reject(format!("invalid request: {error}")),
        }
    }

    fn encode(report: agent::Report<Vec<Report>>) -> String {
        report.status.iter().flatten().map(line).collect()
    }
}

impl Switch {
    fn now(&self) -> Duration {
        now().saturating_duration_since(self.started)
    }

    /// Reconciles the data plane. Returns true if that has changed the status.
    fn reconcile(&mut self) -> bool {
        let now = self.now();
        let before = (self.is_connected, self.problem.clone());
        let applied = self.data_plane.apply(&self.configuration);
        let current = self.corrected.as_ref().unwrap_or(&self.configuration);
        let services = self.data_plane.apply_services(current, &self.silent);
        let is_applied = applied.is_ok();
        let has_peers = !self.configuration.peers.is_empty();
        let connected = applied.and_then(|()| self.data_plane.connect(has_peers));
        self.is_connected = connected.is_ok();
        match connected.and(services) {
            Ok(()) => {
                self.failing_since = None;
                self.problem = None;
                self.next_reconcile = now + RECONCILE_INTERVAL;
            }
            Err(error) => self.record_failure(error, is_applied && !self.is_connected, now),
        }
        (self.is_connected, &self.problem) != (before.0, &before.1)
    }

    fn record_failure(&mut self, error: ApplyError, lacks_tunnel: bool, now: Duration) {
        let ApplyError { problem, message } = error;
        let cause = match problem {
            Problem::VniInUse(_) => Cause::VniInUse,
            _ if lacks_tunnel => Cause::NoTunnel,
            _ => Cause::Other,
        };
        let failing_for = now.saturating_sub(*self.failing_since.get_or_insert(now));
        self.next_reconcile = now + retry::delay(cause, failing_for);
        // The VNI is expected to stay in use for a moment after a restart.
        if cause != Cause::VniInUse || failing_for >= retry::USUAL_WAIT {
            self.problem = Some(Report::Problem { problem, message });
        }
    }

    /// Gives the prober and the resolver the configuration, without the addresses that have changed hands.
    fn update_names(&mut self) {
        let now = self.now();
        self.prober.configure(&self.configuration);
        self.outdated = self.prober.outdated(&self.configuration);
        self.corrected = (!self.outdated.is_empty()).then(|| {
            let mut corrected = self.configuration.clone();
            owners::remove(&mut corrected, &self.outdated);
            corrected
        });
        let current = self.corrected.as_ref().unwrap_or(&self.configuration);
        self.resolver.configure(Names::new(current), now);
        self.next_reconcile = Duration::ZERO;
    }
}

/// Fails if a switch cannot go from one configuration to another. An outdated one is ignored later.
fn check_change(current: Option<&Configuration>, new: &Configuration) -> Result<(), Unsupported> {
    new.check()?;
    let current = current.filter(|current| current.revision <= new.revision);
    if current.is_some_and(|current| current.encryption.is_some() && new.encryption.is_none()) {
        return Err(Unsupported::EncryptionRemoved);
    }
    Ok(())
}

/// A switch hands nothing over, so it needs no token.
fn desired(configuration: Configuration) -> Desired<Configuration> {
    Desired {
        revision: configuration.revision,
        token: Secret::default(),
        configuration,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the switch is a separate process and is never simulated"
)]
fn now() -> Instant {
    Instant::now()
}

//! An agent's event loop: applies requests, takes over from a predecessor, and hands over to a successor.
//!
//! **Invariant**: a restarted agent resumes with its last configuration, unless it has retired.

use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use flotilla_protocol::agent::{Desired, Kind, Partial as _, Phase, Report};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::SocketAddrUnix;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::handover::{self, Channel, Message, is_same};
use crate::streams::{Lines, Output};
use crate::{Agent, Durability, Inheritance, Input, Notifier, storage};

const CONFIGURATION: &str = "configuration.json";
/// Marks an agent that has a successor. It must not exit, because its engine would restart it.
const RETIRED: &str = "retired.json";
/// The delay before a failed start is retried.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs an agent until it receives SIGTERM. It starts once it has a configuration. The arguments are the cluster's ID and
/// the agent's generation.
pub fn run<A: Agent>(mut arguments: impl Iterator<Item = String>) -> io::Result<()> {
    let cluster = arguments.next();
    let generation = arguments.next().and_then(|text| text.parse().ok());
    let (Some(kind), Some(cluster), Some(generation)) = (A::KIND, cluster, generation) else {
        let command = A::KIND.map(Kind::name).unwrap_or_default();
        return Err(io::Error::other(format!(
            "usage: {command} CLUSTER GENERATION"
        )));
    };
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    let _ = setrlimit(Resource::Nofile, limits);
    let mut daemon = Daemon::<A>::open()?;
    daemon.succession = Some(Succession {
        address: handover::address(kind, &cluster)?,
        generation,
    });
    daemon.run();
    Ok(())
}

/// Runs an agent that has no predecessor, until it receives SIGTERM. It starts at once, with its stored configuration or
/// else with `first`, and fails if it cannot.
pub fn run_configured<A: Agent>(
    first: impl FnOnce() -> io::Result<Desired<A::Configuration>>,
) -> io::Result<()> {
    let mut daemon = Daemon::<A>::open()?;
    if daemon.desired.is_none() {
        daemon.desired = Some(first()?);
    }
    daemon.start()?;
    daemon.run();
    Ok(())
}

struct Daemon<A: Agent> {
    succession: Option<Succession>,
    desired: Option<Desired<A::Configuration>>,
    is_retired: bool,
    agent: Option<A>,
    /// The handover listener, while the agent is active.
    listener: Option<OwnedFd>,
    error: Option<String>,
    /// Becomes readable on SIGTERM.
    terminated: UnixStream,
    /// Becomes readable when the agent writes to `notifier`.
    notified: UnixStream,
    notifier: UnixStream,
    output: Output,
}

/// How an agent finds its predecessor and its successor.
struct Succession {
    address: SocketAddrUnix,
    generation: u32,
}

impl<A: Agent> Daemon<A> {
    fn open() -> io::Result<Self> {
        let (terminated, signal) = UnixStream::pair()?;
        signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, signal)?;
        let (notified, notifier) = UnixStream::pair()?;
        notifier.set_nonblocking(true)?;
        let mut desired: Option<Desired<A::Configuration>> = storage::load(CONFIGURATION);
        if let Some(stored) = &mut desired {
            A::restore(&mut stored.configuration);
        }
        Ok(Self {
            succession: None,
            desired,
            is_retired: storage::load(RETIRED) == Some(true),
            agent: None,
            listener: None,
            error: None,
            terminated,
            notified,
            notifier,
            output: Output::open()?,
        })
    }

    fn run(mut self) {
        let input = io::stdin();
        let mut lines = Lines::default();
        let mut is_open = true;
        let mut buffer = vec![0; 64 << 10];
        loop {
            self.ensure_started();
            let own = [
                Some(self.terminated.as_fd()),
                // A closed input is always readable.
                is_open.then(|| input.as_fd()),
                Some(self.notified.as_fd()),
                self.listener.as_ref().map(OwnedFd::as_fd),
            ];
            let sources = self.agent.as_ref().map(A::sources).unwrap_or_default();
            let ([is_terminated, has_input, is_notified, has_peer], readable) =
                wait(own, &sources, self.timeout());
            if is_terminated {
                break;
            }
            if let Some(agent) = &mut self.agent {
                agent.serve(&readable);
            }
            // One report responds to everything that has arrived together.
            let mut is_report_due = is_notified && (&self.notified).read(&mut buffer).is_ok();
            if has_input {
                match rustix::io::read(&input, &mut buffer[..]) {
                    Err(Errno::INTR | Errno::AGAIN) => {}
                    Ok(0) | Err(_) => is_open = false,
                    Ok(length) => {
                        for line in lines.push(&buffer[..length], A::MAX_REQUEST_BYTES) {
                            is_report_due |= self.handle(&line);
                        }
                    }
                }
            }
            if is_report_due {
                self.report();
            }
            if has_peer {
                // The other process retries, and reports the failure.
                let _ = self.serve_peer();
            }
        }
        self.agent.iter_mut().for_each(A::terminate);
        // Dropping the agent could wait for its connections.
        std::mem::forget(self);
    }

    fn timeout(&self) -> Option<Duration> {
        match &self.agent {
            Some(agent) => agent.timeout(),
            None => (self.phase() == Phase::Starting).then_some(RETRY_DELAY),
        }
    }

    /// Carries out a request. Returns true if a report is its response.
    fn handle(&mut self, line: &[u8]) -> bool {
        let current = self.desired.as_ref().map(|desired| &desired.configuration);
        match A::decode(line, current) {
            Input::Configure(new) if new.revision >= self.revision() => self.configure(new),
            Input::Configure(_) | Input::Report => {}
            Input::Rejected(response) => {
                self.output.send(response);
                return false;
            }
        }
        true
    }

    fn configure(&mut self, mut new: Desired<A::Configuration>) {
        if let Some(previous) = &self.desired {
            new.configuration.fill_from(&previous.configuration);
        }
        let mut saved = Ok(());
        if A::DURABILITY == Durability::Binding {
            saved = storage::save_or_remove(CONFIGURATION, &new);
        }
        if let Some(agent) = &mut self.agent {
            agent.configure(&new.configuration);
        }
        match A::DURABILITY {
            Durability::Cached => saved = storage::save_cached(CONFIGURATION, &new),
            Durability::Synced => saved = storage::save(CONFIGURATION, &new),
            Durability::Binding => {}
        }
        self.error = saved
            .err()
            .map(|error| format!("cannot save its configuration: {error}"));
        self.desired = Some(new);
        self.ensure_started();
    }

    /// Returns `None` for an agent without a kind. The compiler then leaves the handover out of its program.
    fn succession(&self) -> Option<&Succession> {
        A::KIND.and(self.succession.as_ref())
    }

    fn ensure_started(&mut self) {
        if self.phase() == Phase::Starting {
            self.error = self
                .start()
                .err()
                .map(|error| format!("cannot start: {error}"));
        }
    }

    fn start(&mut self) -> io::Result<()> {
        let Some(desired) = &self.desired else {
            return Ok(());
        };
        let notifier = Notifier(self.notifier.try_clone()?);
        let mut inherited = Inheritance::default();
        let Some(succession) = self.succession() else {
            self.agent = Some(A::start(&desired.configuration, inherited, notifier)?);
            return Ok(());
        };
        let mut listener = handover::listen(&succession.address).ok();
        // A foreign process that occupies the address must not keep the agent from serving.
        let predecessor = listener
            .is_none()
            .then(|| Channel::to_predecessor(&succession.address).ok())
            .flatten();
        if let Some(predecessor) = &predecessor {
            let Some(taken) =
                predecessor.take_over(desired.token.clone(), succession.generation)?
            else {
                self.retire();
                return Ok(());
            };
            inherited = taken.0;
            listener = Some(taken.1);
        }
        self.agent = Some(A::start(&desired.configuration, inherited, notifier)?);
        self.listener = listener;
        if let Some(predecessor) = predecessor {
            // If it misses this, it stays active, and the leader removes it.
            let _ = predecessor.send(&Message::Accepted, None);
        }
        Ok(())
    }

    fn serve_peer(&mut self) -> io::Result<()> {
        let own_generation = self.succession().map(|succession| succession.generation);
        let (Some(own_generation), Some(listener), Some(agent), Some(desired)) = (
            own_generation,
            &self.listener,
            &mut self.agent,
            &self.desired,
        ) else {
            return Ok(());
        };
        let channel = Channel::accept(listener)?;
        match channel.receive()? {
            (Message::TakeOver { token, generation }, _) if is_same(&token, &desired.token) => {
                if generation <= own_generation {
                    return channel.send(&Message::Refused, None);
                }
                channel.hand_over(agent.inheritance()?, listener)?;
                self.retire();
                Ok(())
            }
            (Message::Offer { token }, Some(socket)) if is_same(&token, &desired.token) => {
                let response = if agent.adopt(socket) {
                    Message::Accepted
                } else {
                    Message::Refused
                };
                channel.send(&response, None)
            }
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn retire(&mut self) {
        self.is_retired = true;
        self.listener = None;
        // Without the file, the generations decide again after a restart.
        let _ = storage::save(RETIRED, &true);
        if let Some(agent) = &mut self.agent {
            agent.retire();
        }
    }

    fn report(&self) {
        self.output.send(A::encode(Report {
            revision: self.revision(),
            phase: self.phase(),
            error: self.error.clone(),
            status: self.agent.as_ref().map(A::status),
        }));
    }

    fn revision(&self) -> u64 {
        self.desired.as_ref().map_or(0, |desired| desired.revision)
    }

    fn phase(&self) -> Phase {
        match (&self.agent, self.is_retired) {
            (None, false) => Phase::Starting,
            (Some(_), false) => Phase::Active,
            (Some(agent), true) if !agent.is_drained() => Phase::Draining,
            (_, true) => Phase::Retired,
        }
    }
}

/// Waits for input. Returns which of the daemon's own sources have some, and which of the agent's.
fn wait<const N: usize>(
    own: [Option<BorrowedFd<'_>>; N],
    of_agent: &[BorrowedFd<'_>],
    timeout: Option<Duration>,
) -> ([bool; N], Vec<bool>) {
    let open = own.iter().flatten().chain(of_agent);
    let mut polled: Vec<_> = open
        .map(|source| PollFd::new(source, PollFlags::IN))
        .collect();
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    // If a signal interrupts the call, nothing is ready.
    let _ = poll(&mut polled, timeout.as_ref());
    let mut ready = polled.iter().map(|source| !source.revents().is_empty());
    let own = own.map(|source| source.is_some() && ready.next() == Some(true));
    (own, ready.collect())
}

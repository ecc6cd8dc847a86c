//! An agent's event loop: applies requests, takes over from a predecessor, and hands over to a successor.
//!
//! **Invariant**: a restarted agent resumes with its last configuration, unless it has retired.

use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use flotilla_protocol::agent::{Desired, Partial as _, Phase, Report, Request};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::SocketAddrUnix;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::handover::{self, Channel, Message, is_same};
use crate::streams::{Lines, Output};
use crate::{Agent, Inheritance, Notifier, storage};

const CONFIGURATION: &str = "configuration.json";
/// Marks an agent that has a successor. It must not exit, because its engine would restart it.
const RETIRED: &str = "retired.json";
/// The delay before a failed start is retried.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs an agent until it receives SIGTERM. The arguments are the cluster's ID and the agent's generation.
pub fn run<A: Agent>(mut arguments: impl Iterator<Item = String>) -> io::Result<()> {
    let given = arguments
        .next()
        .zip(arguments.next().and_then(|it| it.parse().ok()));
    let (cluster, generation) =
        given.ok_or_else(|| io::Error::other(format!("usage: {} CLUSTER GENERATION", A::KIND)))?;
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    let _ = setrlimit(Resource::Nofile, limits);
    let (terminated, signal) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, signal)?;
    let (notified, notifier) = UnixStream::pair()?;
    notifier.set_nonblocking(true)?;
    let mut daemon = Daemon::<A> {
        address: handover::address(A::KIND, &cluster)?,
        generation,
        desired: storage::load(CONFIGURATION),
        is_retired: storage::load(RETIRED) == Some(true),
        agent: None,
        listener: None,
        error: None,
        notifier,
        output: Output::open()?,
    };
    (daemon.desired.iter_mut()).for_each(|it| A::restore(&mut it.configuration));
    daemon.run(&terminated, &notified);
    daemon.agent.iter_mut().for_each(A::terminate);
    // Dropping the agent could wait for its connections.
    std::mem::forget(daemon);
    Ok(())
}

struct Daemon<A: Agent> {
    address: SocketAddrUnix,
    generation: u32,
    desired: Option<Desired<A::Configuration>>,
    is_retired: bool,
    agent: Option<A>,
    /// The handover listener, while the agent is active.
    listener: Option<OwnedFd>,
    error: Option<String>,
    notifier: UnixStream,
    output: Output,
}

impl<A: Agent> Daemon<A> {
    fn run(&mut self, terminated: &UnixStream, mut notified: &UnixStream) {
        let (input, mut lines, mut is_open) = (io::stdin(), Lines::default(), true);
        let mut buffer = vec![0; 64 << 10];
        loop {
            self.ensure_started();
            let sources = [
                Some(terminated.as_fd()),
                is_open.then(|| input.as_fd()),
                Some(notified.as_fd()),
                self.listener.as_ref().map(OwnedFd::as_fd),
            ];
            let timeout = (self.phase() == Phase::Starting).then_some(RETRY_DELAY);
            let [is_terminated, has_input, is_notified, has_peer] = wait(sources, timeout);
            if is_terminated {
                return;
            }
            if has_input {
                match rustix::io::read(&input, &mut buffer[..]) {
                    Err(Errno::INTR | Errno::AGAIN) => {}
                    Ok(0) | Err(_) => is_open = false,
                    Ok(length) => lines
                        .push(&buffer[..length])
                        .iter()
                        .for_each(|it| self.handle(it)),
                }
            }
            if is_notified && notified.read(&mut buffer).is_ok() {
                self.report();
            }
            if has_peer {
                // The other process retries, and reports the failure.
                let _ = self.serve_peer();
            }
        }
    }

    fn handle(&mut self, line: &[u8]) {
        // An invalid line is the remainder of a broken connection. The report shows that it had no effect.
        if let Ok(Request::<A::Configuration>::Configure(mut new)) = serde_json::from_slice(line)
            && new.revision >= self.revision()
        {
            if let Some(previous) = &self.desired {
                new.configuration.fill_from(&previous.configuration);
            }
            let saved =
                A::IS_CONFIGURATION_BINDING.then(|| storage::save_or_remove(CONFIGURATION, &new));
            if let Some(agent) = &mut self.agent {
                agent.configure(&new.configuration);
            }
            let error = saved
                .unwrap_or_else(|| storage::save(CONFIGURATION, &new))
                .err();
            self.error = error.map(|error| format!("cannot save its configuration: {error}"));
            self.desired = Some(new);
            self.ensure_started();
        }
        self.report();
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
        let (mut listener, mut inherited) =
            (handover::listen(&self.address).ok(), Inheritance::default());
        // A foreign process that occupies the address must not keep the agent from serving.
        let predecessor = listener
            .is_none()
            .then(|| Channel::to_predecessor(&self.address).ok())
            .flatten();
        if let Some(predecessor) = &predecessor {
            let Some(taken) = predecessor.take_over(desired.token.clone(), self.generation)? else {
                self.retire();
                return Ok(());
            };
            (inherited, listener) = (taken.0, Some(taken.1));
        }
        let notifier = Notifier(self.notifier.try_clone()?);
        self.agent = Some(A::start(&desired.configuration, inherited, notifier)?);
        self.listener = listener;
        if let Some(predecessor) = predecessor {
            // If it misses this, it stays active, and the leader removes it.
            let _ = predecessor.send(&Message::Accepted, None);
        }
        Ok(())
    }

    fn serve_peer(&mut self) -> io::Result<()> {
        let (Some(listener), Some(agent), Some(desired)) =
            (&self.listener, &mut self.agent, &self.desired)
        else {
            return Ok(());
        };
        let channel = Channel::accept(listener)?;
        match channel.receive()? {
            (Message::TakeOver { token, generation }, _) if is_same(&token, &desired.token) => {
                if generation <= self.generation {
                    return channel.send(&Message::Refused, None);
                }
                channel.hand_over(agent.inheritance()?, listener)?;
                self.retire();
                Ok(())
            }
            (Message::Offer { token }, Some(socket)) if is_same(&token, &desired.token) => {
                match agent.adopt(socket) {
                    true => channel.send(&Message::Accepted, None),
                    false => channel.send(&Message::Refused, None),
                }
            }
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn retire(&mut self) {
        (self.is_retired, self.listener) = (true, None);
        // Without the file, the generations decide again after a restart.
        let _ = storage::save(RETIRED, &true);
        if let Some(agent) = &mut self.agent {
            agent.retire();
        }
    }

    fn report(&self) {
        self.output.send(&Report {
            revision: self.revision(),
            phase: self.phase(),
            error: self.error.clone(),
            status: self.agent.as_ref().map(A::status),
        });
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

/// Waits for input, and returns which sources have some.
fn wait<const N: usize>(
    sources: [Option<BorrowedFd<'_>>; N],
    timeout: Option<Duration>,
) -> [bool; N] {
    let open = sources.iter().flatten();
    let mut polled: Vec<_> = open.map(|it| PollFd::new(it, PollFlags::IN)).collect();
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    // If a signal interrupts the call, nothing is ready.
    let _ = poll(&mut polled, timeout.as_ref());
    let mut ready = polled.iter().map(|it| !it.revents().is_empty());
    sources.map(|source| source.is_some() && ready.next() == Some(true))
}

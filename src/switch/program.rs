//! The loop of the switch: orders come in, the parts follow, changes are told.
//!
//! The last configuration is kept in the container's own file system. So a switch that restarts works as before, also while no
//! manager is there to tell it anything.
//!
//! **Invariant**: nothing here waits for a reader or writer. A manager that hangs does not stop replies to names.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use crate::configuration::VARIABLE;
use crate::names::Names;
use crate::plane::{Plane, Problem};
use crate::prober::Prober;
use crate::resolver::Resolver;
use crate::{Configuration, Order, Report, Trouble};

/// The last configuration, which outlives a restart.
const KEPT: &str = "/configuration.json";
/// The longest line that is read.
const LINE: usize = 4 << 20;
/// How often the kernel's state is compared with the configuration.
const LOOK: Duration = Duration::from_secs(5);
/// After an error: the first attempts come quickly, since the device of a killed predecessor is gone soon.
const SOON: Duration = Duration::from_millis(50);
/// The time for which attempts come quickly.
const QUICK: Duration = Duration::from_secs(5);
/// The pause between later attempts.
const LATER: Duration = Duration::from_secs(1);

/// Runs the switch until it is told to end.
pub fn run() -> Result<(), String> {
    let configuration = first_configuration()?;
    let own = configuration.block.switch();
    let failed = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
    let (terminated, signal) = UnixStream::pair().map_err(failed("no pipe for signals"))?;
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, signal)
        .map_err(failed("cannot wait for signals"))?;
    let output = io::stdout();
    do_not_wait(output.as_fd()).map_err(failed("cannot prepare the standard output"))?;
    do_not_wait(io::stdin().as_fd()).map_err(failed("cannot prepare the standard input"))?;
    let at_address = |what: &str| format!("no socket for {what} at {own}");
    let mut switch = Switch {
        begun: now(),
        plane: Plane::open().map_err(failed("no way to the kernel"))?,
        resolver: Resolver::open(own)
            .map_err(|error| format!("{}: {error}", at_address("names")))?,
        prober: Prober::open(own).map_err(|error| format!("{}: {error}", at_address("probes")))?,
        configuration,
        orders: Some(Vec::new()),
        told: None,
        trouble: None,
        look: Duration::ZERO,
    };
    switch.follow();
    switch.run(&terminated);
    switch.plane.remove();
    Ok(())
}

struct Switch {
    begun: Instant,
    configuration: Configuration,
    plane: Plane,
    resolver: Resolver,
    prober: Prober,
    /// The beginning of a line. `None` once there can be no more.
    orders: Option<Vec<u8>>,
    /// Revision and connection as last told.
    told: Option<(u64, bool)>,
    /// Since when the network is not connected, and why as last told.
    trouble: Option<(Duration, Option<Report>)>,
    /// When to compare the kernel's state again.
    look: Duration,
}

impl Switch {
    fn run(&mut self, terminated: &UnixStream) {
        loop {
            let now = self.now();
            if now >= self.look {
                self.apply(now);
            }
            self.prober.send(now);
            for path in self.prober.tell(now, false) {
                tell(&Report::Path(path));
            }
            let due = self.look.min(self.prober.due()).min(self.resolver.due());
            let (ready, of_resolver) = self.wait(terminated, due.saturating_sub(self.now()));
            let [is_over, probes, orders] = ready;
            if is_over {
                return;
            }
            if probes {
                let now = self.now();
                self.prober.receive(now);
            }
            let now = self.now();
            self.resolver.serve(&of_resolver, now);
            if orders {
                self.read_orders();
            }
        }
    }

    fn now(&self) -> Duration {
        now().saturating_duration_since(self.begun)
    }

    /// Waits until something can be read. Returns which of signals, probes and orders can, and which of the resolver's sockets.
    fn wait(&self, terminated: &UnixStream, pause: Duration) -> ([bool; 3], Vec<bool>) {
        let input = io::stdin();
        // A closed input is always ready, so it is left out.
        let orders = self.orders.is_some().then(|| input.as_fd());
        let own = [terminated.as_fd(), self.prober.as_fd()];
        let own: Vec<_> = own.into_iter().chain(orders).collect();
        let all = own.iter().copied().chain(self.resolver.sockets());
        let mut sources: Vec<_> = all
            .map(|source| PollFd::from_borrowed_fd(source, PollFlags::IN))
            .collect();
        let pause = Timespec::try_from(pause).ok();
        // A signal can interrupt it. Then nothing is ready, and the loop comes back.
        let outcome = poll(&mut sources, pause.as_ref());
        let is_ready = |source: &PollFd<'_>| outcome.is_ok() && !source.revents().is_empty();
        let (own, of_resolver) = sources.split_at(own.len());
        (
            std::array::from_fn(|index| own.get(index).is_some_and(is_ready)),
            of_resolver.iter().map(is_ready).collect(),
        )
    }

    /// Has the kernel follow, and tells what came of it.
    fn apply(&mut self, now: Duration) {
        let applied = self.plane.apply(&self.configuration);
        let state = (self.configuration.revision, applied.is_ok());
        match applied.and_then(|()| self.plane.serve(&self.configuration)) {
            Ok(()) => {
                self.trouble = None;
                self.look = now + LOOK;
            }
            Err(problem) => self.note(problem, now),
        }
        if self.told.replace(state) != Some(state) {
            let (revision, connected) = state;
            tell(&Report::State {
                revision,
                connected,
            });
        }
    }

    fn note(&mut self, problem: Problem, now: Duration) {
        let Problem { trouble, message } = problem;
        let report = Report::Trouble { trouble, message };
        let (since, told) = self.trouble.take().unwrap_or((now, None));
        let is_quick = now.saturating_sub(since) < QUICK;
        self.look = now + if is_quick { SOON } else { LATER };
        // A number that is still taken right after a restart is no news.
        let is_taken = matches!(trouble, Trouble::VniInUse(_));
        let is_known = told.as_ref() == Some(&report) || (is_quick && is_taken);
        if !is_known {
            tell(&report);
        }
        self.trouble = Some((since, if is_known { told } else { Some(report) }));
    }

    fn follow(&mut self) {
        let now = self.now();
        self.resolver.follow(Names::new(&self.configuration), now);
        self.prober.follow(&self.configuration);
        self.look = Duration::ZERO;
    }

    fn read_orders(&mut self) {
        let Some(mut line) = self.orders.take() else {
            return;
        };
        let mut buffer = [0; 4096];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Ok(0) => return,
                Ok(length) => {
                    for part in buffer[..length].split_inclusive(|byte| *byte == b'\n') {
                        line.extend_from_slice(part);
                        if part.ends_with(b"\n") {
                            self.obey(&line);
                            line.clear();
                        }
                    }
                    // The rest of such a line is no order either.
                    if line.len() > LINE {
                        line.clear();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
        self.orders = Some(line);
    }

    fn obey(&mut self, line: &[u8]) {
        let bad = |message: String| {
            tell(&Report::Trouble {
                trouble: Trouble::BadOrder,
                message,
            });
        };
        // A manager ends whatever another one may have left unfinished.
        if line.trim_ascii().is_empty() {
            return;
        }
        match serde_json::from_slice(line) {
            Ok(Order::Configure(new)) => match new.check() {
                Ok(()) if new.revision < self.configuration.revision => self.tell_all(),
                Ok(()) => {
                    keep(&new);
                    self.configuration = *new;
                    self.follow();
                }
                Err(message) => bad(message),
            },
            Ok(Order::Report) => self.tell_all(),
            Err(error) => bad(format!("this is no order: {error}")),
        }
    }

    fn tell_all(&mut self) {
        let now = self.now();
        for path in self.prober.tell(now, true) {
            tell(&Report::Path(path));
        }
        if let Some((_, Some(trouble))) = &self.trouble {
            tell(trouble);
        }
        if let Some((revision, connected)) = self.told {
            tell(&Report::State {
                revision,
                connected,
            });
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this program has a clock of its own, and nobody simulates it"
)]
fn now() -> Instant {
    Instant::now()
}

/// The configuration that was kept, or the one that the container was made with.
fn first_configuration() -> Result<Configuration, String> {
    let kept = std::fs::read(KEPT).ok();
    let kept = kept.and_then(|text| serde_json::from_slice::<Configuration>(&text).ok());
    if let Some(kept) = kept.filter(|kept| kept.check().is_ok()) {
        return Ok(kept);
    }
    let text = std::env::var(VARIABLE)
        .map_err(|_| format!("the variable {VARIABLE} has no configuration"))?;
    let configuration: Configuration =
        serde_json::from_str(&text).map_err(|error| format!("{VARIABLE}: {error}"))?;
    configuration.check()?;
    Ok(configuration)
}

/// Keeps a configuration for the next start. Without it, that start begins with an older one.
fn keep(configuration: &Configuration) {
    let new = Path::new(KEPT).with_extension("new");
    if let Ok(text) = serde_json::to_vec(configuration)
        && std::fs::write(&new, text).is_ok()
    {
        drop(std::fs::rename(&new, KEPT));
    }
}

/// Says something, if somebody listens. A short line is written as a whole or not at all.
fn tell(report: &Report) {
    if let Ok(mut line) = serde_json::to_vec(report) {
        line.push(b'\n');
        let mut output = io::stdout().lock();
        drop(output.write_all(&line).and_then(|()| output.flush()));
    }
}

fn do_not_wait(stream: BorrowedFd<'_>) -> io::Result<()> {
    let flags = fcntl_getfl(stream)?;
    Ok(fcntl_setfl(stream, flags | OFlags::NONBLOCK)?)
}

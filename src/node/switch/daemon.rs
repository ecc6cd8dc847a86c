//! The switch's event loop: reads requests, applies configurations and reports changes.
//!
//! The latest configuration is saved in the container's file system, so a restarted switch resumes without a manager.
//!
//! **Invariant**: standard input and output never block. A hung manager does not stall DNS.

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use crate::configuration::VARIABLE;
use crate::data_plane::{ApplyError, DataPlane};
use crate::names::Names;
use crate::prober::Prober;
use crate::resolver::Resolver;
use crate::retry::{self, Cause};
use crate::{Configuration, Problem, Report, Subnet, SwitchRequest, owners};

/// The file in which the configuration survives a restart.
const CONFIGURATION_PATH: &str = "/configuration.json";
/// The maximum length of a request line.
const MAX_LINE_BYTES: usize = 4 << 20;
/// How often the kernel's state is reconciled with the configuration.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the switch until it receives SIGTERM.
pub fn run() -> Result<(), String> {
    let configuration = initial_configuration()?;
    let own = configuration.block.switch();
    let failed = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
    let (terminated, signal) =
        UnixStream::pair().map_err(failed("cannot create the signal pipe"))?;
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGTERM, signal)
        .map_err(failed("cannot register the signal handler"))?;
    let output = io::stdout();
    set_nonblocking(output.as_fd()).map_err(failed("cannot prepare the standard output"))?;
    set_nonblocking(io::stdin().as_fd()).map_err(failed("cannot prepare the standard input"))?;
    let bind_error = |what: &str| format!("cannot bind the socket for {what} to {own}");
    let mut switch = Switch {
        started: now(),
        data_plane: DataPlane::open().map_err(failed("cannot open the netlink socket"))?,
        resolver: Resolver::open(own).map_err(|error| format!("{}: {error}", bind_error("DNS")))?,
        prober: Prober::open(own).map_err(|error| format!("{}: {error}", bind_error("probes")))?,
        configuration,
        silent: Vec::new(),
        outdated: Vec::new(),
        corrected: None,
        requests: Some(Vec::new()),
        reported: None,
        problem: None,
        next_reconcile: Duration::ZERO,
    };
    switch.configure();
    switch.run(&terminated);
    switch.data_plane.remove();
    Ok(())
}

struct Switch {
    started: Instant,
    configuration: Configuration,
    data_plane: DataPlane,
    resolver: Resolver,
    prober: Prober,
    /// The blocks of the peers that service addresses avoid.
    silent: Vec<Subnet>,
    /// The addresses that have changed hands, and the configuration without them if there are any.
    outdated: Vec<Ipv4Addr>,
    corrected: Option<Configuration>,
    /// The incomplete line read so far, or `None` once standard input is closed.
    requests: Option<Vec<u8>>,
    /// The revision and connection state that were last reported.
    reported: Option<(u64, bool)>,
    /// When the current failure began, and the error that was last reported.
    problem: Option<(Duration, Option<Report>)>,
    /// When to reconcile next.
    next_reconcile: Duration,
}

impl Switch {
    fn run(&mut self, terminated: &UnixStream) {
        loop {
            let now = self.now();
            if now >= self.next_reconcile {
                self.apply(now);
            }
            self.prober.send(now);
            for path in self.prober.report(now, false) {
                send_report(&Report::Path(path));
            }
            let silent = self.prober.silent_blocks();
            if silent != self.silent {
                (self.silent, self.next_reconcile) = (silent, Duration::ZERO);
            }
            let due = self
                .next_reconcile
                .min(self.prober.due())
                .min(self.resolver.due());
            let (ready, resolver_ready) = self.wait(terminated, due.saturating_sub(self.now()));
            let [is_terminated, probes, requests, tunnel] = ready;
            if is_terminated {
                return;
            }
            if tunnel {
                self.next_reconcile = Duration::ZERO;
            }
            if probes {
                let now = self.now();
                if self.prober.receive(now)
                    && self.prober.outdated(&self.configuration) != self.outdated
                {
                    self.configure();
                }
            }
            let now = self.now();
            self.resolver.serve(&resolver_ready, now);
            if requests {
                self.read_requests();
            }
        }
    }

    fn now(&self) -> Duration {
        now().saturating_duration_since(self.started)
    }

    /// Polls for input. Returns the readiness of the signal pipe, the probe socket, standard input and the connection
    /// to the tunnel, and that of the resolver's sockets.
    fn wait(&self, terminated: &UnixStream, timeout: Duration) -> ([bool; 4], Vec<bool>) {
        let input = io::stdin();
        // A closed input is always readable, so it is not polled.
        let requests = self.requests.is_some().then(|| input.as_fd());
        let own = [
            Some(terminated.as_fd()),
            Some(self.prober.as_fd()),
            requests,
            self.data_plane.attachment(),
        ];
        let all = own.into_iter().flatten().chain(self.resolver.sockets());
        let mut sources: Vec<_> = all
            .map(|source| PollFd::from_borrowed_fd(source, PollFlags::IN))
            .collect();
        let timeout = Timespec::try_from(timeout).ok();
        // If a signal interrupts the call, nothing counts as ready and the loop polls again.
        let outcome = poll(&mut sources, timeout.as_ref());
        let is_ready = |source: &PollFd<'_>| outcome.is_ok() && !source.revents().is_empty();
        let mut ready = sources.iter().map(is_ready);
        (
            own.map(|source| source.is_some() && ready.next() == Some(true)),
            ready.collect(),
        )
    }

    /// Reconciles the data plane and reports the result.
    fn apply(&mut self, now: Duration) {
        let applied = self.data_plane.apply(&self.configuration);
        let services = self.data_plane.apply_services(
            self.corrected.as_ref().unwrap_or(&self.configuration),
            &self.silent,
        );
        let is_applied = applied.is_ok();
        let connected = applied.and_then(|()| self.data_plane.connect());
        let lacks_tunnel = is_applied && connected.is_err();
        let state = (self.configuration.revision, connected.is_ok());
        match connected.and(services) {
            Ok(()) => {
                self.problem = None;
                self.next_reconcile = now + RECONCILE_INTERVAL;
            }
            Err(problem) => self.record_failure(problem, lacks_tunnel, now),
        }
        if self.reported.replace(state) != Some(state) {
            let (revision, connected) = state;
            send_report(&Report::State {
                revision,
                connected,
            });
        }
    }

    fn record_failure(&mut self, problem: ApplyError, lacks_tunnel: bool, now: Duration) {
        let ApplyError { problem, message } = problem;
        let report = Report::Problem { problem, message };
        let (since, reported) = self.problem.take().unwrap_or((now, None));
        let cause = match problem {
            Problem::VniInUse(_) => Cause::VniInUse,
            _ if lacks_tunnel => Cause::NoTunnel,
            _ => Cause::Other,
        };
        let failing_for = now.saturating_sub(since);
        self.next_reconcile = now + retry::delay(cause, failing_for);
        // The VNI is expected to stay in use for a moment after a restart.
        let is_expected = cause == Cause::VniInUse && failing_for < retry::USUAL_WAIT;
        let is_suppressed = reported.as_ref() == Some(&report) || is_expected;
        if !is_suppressed {
            send_report(&report);
        }
        self.problem = Some((
            since,
            if is_suppressed {
                reported
            } else {
                Some(report)
            },
        ));
    }

    fn configure(&mut self) {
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

    fn read_requests(&mut self) {
        let Some(mut line) = self.requests.take() else {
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
                            self.handle_request(&line);
                            line.clear();
                        }
                    }
                    // The remainder of an overlong line will fail to parse.
                    if line.len() > MAX_LINE_BYTES {
                        line.clear();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
        self.requests = Some(line);
    }

    fn handle_request(&mut self, line: &[u8]) {
        let reject = |message: String| {
            send_report(&Report::Problem {
                problem: Problem::BadRequest,
                message,
            });
        };
        // A manager sends an empty line to terminate any partial line from its predecessor.
        if line.trim_ascii().is_empty() {
            return;
        }
        match serde_json::from_slice(line) {
            Ok(SwitchRequest::Configure(new)) => match new.check() {
                Ok(()) if new.revision < self.configuration.revision => self.report_status(),
                Ok(()) if new.encryption.is_some() != self.configuration.encryption.is_some() => {
                    reject("encryption cannot be turned on or off: recreate the switch".to_owned());
                }
                Ok(()) => {
                    save(&new);
                    self.configuration = *new;
                    self.configure();
                }
                Err(message) => reject(message),
            },
            Ok(SwitchRequest::Report) => self.report_status(),
            Err(error) => reject(format!("invalid request: {error}")),
        }
    }

    fn report_status(&mut self) {
        let now = self.now();
        for path in self.prober.report(now, true) {
            send_report(&Report::Path(path));
        }
        if let Some((_, Some(problem))) = &self.problem {
            send_report(problem);
        }
        if let Some((revision, connected)) = self.reported {
            send_report(&Report::State {
                revision,
                connected,
            });
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the switch is a separate process and is never simulated"
)]
fn now() -> Instant {
    Instant::now()
}

/// Returns the saved configuration, or else the one that the container was created with.
fn initial_configuration() -> Result<Configuration, String> {
    let saved = std::fs::read(CONFIGURATION_PATH).ok();
    let saved = saved.and_then(|text| serde_json::from_slice::<Configuration>(&text).ok());
    if let Some(saved) = saved.filter(|saved| saved.check().is_ok()) {
        return Ok(saved);
    }
    let text =
        std::env::var(VARIABLE).map_err(|_| format!("the variable {VARIABLE} is not set"))?;
    let configuration: Configuration =
        serde_json::from_str(&text).map_err(|error| format!("{VARIABLE}: {error}"))?;
    configuration.check()?;
    Ok(configuration)
}

/// Saves a configuration for the next start. If this fails, that start uses an older one.
fn save(configuration: &Configuration) {
    let new = Path::new(CONFIGURATION_PATH).with_extension("new");
    if let Ok(text) = serde_json::to_vec(configuration)
        && std::fs::write(&new, text).is_ok()
    {
        drop(std::fs::rename(&new, CONFIGURATION_PATH));
    }
}

/// Writes a report to standard output, ignoring errors. Short lines are written atomically.
fn send_report(report: &Report) {
    if let Ok(mut line) = serde_json::to_vec(report) {
        line.push(b'\n');
        let mut output = io::stdout().lock();
        drop(output.write_all(&line).and_then(|()| output.flush()));
    }
}

fn set_nonblocking(stream: BorrowedFd<'_>) -> io::Result<()> {
    let flags = fcntl_getfl(stream)?;
    Ok(fcntl_setfl(stream, flags | OFlags::NONBLOCK)?)
}

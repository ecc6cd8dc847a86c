//! The packet loop. One thread owns the router and all sockets, so packets stay in order and need no locks.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddrV4;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use flotilla_agent::Notifier;
use flotilla_protocol::Subnet;
use flotilla_protocol::tunnel::{Configuration, Link};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::AddressFamily;
use rustix::net::sockopt::socket_domain;

use crate::attachment;
use crate::devices::Devices;
use crate::keys::Keyring;
use crate::packet::Header;
use crate::router::{Router, Sink, TICK};
use crate::segmentation::Offload;
use crate::udp::Udp;

/// The number of reads and bytes after which the other sources are served.
const BATCH_READS: usize = 64;
const BATCH_BYTES: usize = 256 << 10;
/// How often the sockets are repaired and changes of the status are reported.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a predecessor gets to stop reading. It would otherwise consume the first handshake responses.
const HANDOVER_DELAY: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUED_CALLS: usize = 16;

type Call = Box<dyn FnOnce(&mut Worker) + Send>;
/// The problem and the links of a status.
type Health = (Option<String>, BTreeMap<String, Link>);

/// Controls the worker's thread, which ends when this is dropped.
pub(crate) struct Handle {
    calls: SyncSender<Call>,
    waker: UnixStream,
}

pub(crate) struct Worker {
    pub(crate) router: Router,
    sockets: Sockets,
    port: u16,
    problem: Option<String>,
    started: Instant,
    next_tick: Duration,
    next_check: Duration,
}

#[derive(Default)]
struct Sockets {
    udp: Option<Udp>,
    listener: Option<OwnedFd>,
    devices: Devices,
}

#[derive(Clone, Copy)]
enum Source {
    Calls,
    Udp,
    Listener,
    Switch(usize),
    Device(usize),
}

impl Handle {
    /// Runs a function on the worker's thread.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        function: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> io::Result<T> {
        let unresponsive = || io::Error::other("the packet loop does not respond");
        let (sender, result) = sync_channel(1);
        let call: Call = Box::new(move |worker| drop(sender.send(function(worker))));
        self.calls.try_send(call).map_err(|_| unresponsive())?;
        (&self.waker).write_all(&[0])?;
        result
            .recv_timeout(CALL_TIMEOUT)
            .map_err(|_| unresponsive())
    }
}

impl Worker {
    pub(crate) fn spawn(
        router: Router,
        port: u16,
        inherited: Vec<OwnedFd>,
        notifier: Notifier,
    ) -> io::Result<Handle> {
        let mut sockets = Sockets::default();
        for socket in inherited {
            match socket_domain(&socket) {
                Ok(AddressFamily::INET) => sockets.udp = Some(Udp::new(socket.into())?),
                Ok(AddressFamily::UNIX) => sockets.listener = Some(socket),
                _ => {}
            }
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "the tunnel is a separate process and is never simulated"
        )]
        let started = Instant::now();
        let worker = Self {
            router,
            sockets,
            port,
            problem: None,
            started,
            next_tick: Duration::ZERO,
            next_check: Duration::ZERO,
        };
        let (calls, received) = sync_channel(QUEUED_CALLS);
        let (waker, woken) = UnixStream::pair()?;
        std::thread::Builder::new().spawn(move || worker.run(&received, &woken, &notifier))?;
        Ok(Handle { calls, waker })
    }

    pub(crate) fn configure(&mut self, configuration: &Configuration, keys: &Keyring) {
        self.router.configure(configuration, keys);
        self.port = configuration.port;
        self.next_tick = Duration::ZERO;
        self.next_check = Duration::ZERO;
    }

    pub(crate) fn health(&self) -> Health {
        (
            self.problem.clone(),
            self.router.links(self.started.elapsed()),
        )
    }

    /// Returns copies of the sockets that a successor needs. Switches attach to it by themselves.
    pub(crate) fn share_sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let udp = self
            .sockets
            .udp
            .iter()
            .map(|udp| udp.as_fd().try_clone_to_owned());
        udp.chain(self.sockets.listener.iter().map(OwnedFd::try_clone))
            .collect()
    }

    fn run(mut self, calls: &Receiver<Call>, mut woken: &UnixStream, notifier: &Notifier) {
        if self.sockets.udp.is_some() {
            std::thread::sleep(HANDOVER_DELAY);
        }
        let mut buffer = vec![0; Offload::LENGTH + (64 << 10)];
        let mut reported = Health::default();
        loop {
            self.run_timers(&mut reported, notifier);
            for source in self.wait(woken) {
                let Sockets {
                    udp,
                    listener,
                    devices,
                } = &mut self.sockets;
                match source {
                    Source::Calls if matches!(woken.read(&mut buffer), Ok(0)) => return,
                    Source::Calls => calls.try_iter().for_each(|call| call(&mut self)),
                    Source::Listener => listener.iter().for_each(|it| devices.accept(it)),
                    Source::Switch(index) => {
                        udp.iter().for_each(|it| devices.serve(index, it.as_fd()))
                    }
                    Source::Udp => self.batch(|worker, now| worker.read_udp(&mut buffer, now)),
                    Source::Device(index) => {
                        self.batch(|worker, now| worker.read_device(index, &mut buffer, now))
                    }
                }
            }
            self.sockets.devices.remove_detached();
        }
    }

    fn run_timers(&mut self, reported: &mut Health, notifier: &Notifier) {
        let now = self.started.elapsed();
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            self.problem = self
                .sockets
                .open(self.port)
                .err()
                .map(|error| error.to_string());
            if std::mem::replace(reported, self.health()) != *reported {
                notifier.notify();
            }
        }
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            if let Some(mtu) = self.sockets.devices.largest_mtu() {
                self.router.set_largest_mtu(mtu);
            }
            self.router.tick(now, &mut self.sockets);
            self.sockets.end_batch();
        }
    }

    /// Waits for input or the next tick.
    fn wait(&self, woken: &UnixStream) -> Vec<Source> {
        let Sockets {
            udp,
            listener,
            devices,
        } = &self.sockets;
        let mut sources = vec![(Source::Calls, woken.as_fd())];
        sources.extend(listener.iter().map(|it| (Source::Listener, it.as_fd())));
        sources.extend(udp.iter().map(|it| (Source::Udp, it.as_fd())));
        for (index, (connection, device)) in devices.files().enumerate() {
            sources.push((Source::Switch(index), connection));
            sources.extend(device.map(|it| (Source::Device(index), it)));
        }
        let mut polled: Vec<_> = sources
            .iter()
            .map(|(_, it)| PollFd::new(it, PollFlags::IN))
            .collect();
        let timeout = Timespec::try_from(self.next_tick.saturating_sub(self.started.elapsed()));
        // If a signal interrupts the call, nothing is ready.
        let _ = poll(&mut polled, timeout.ok().as_ref());
        let ready = sources
            .iter()
            .zip(&polled)
            .filter(|(_, it)| !it.revents().is_empty());
        ready.map(|((source, _), _)| *source).collect()
    }

    /// Repeats `read`, which returns a number of bytes, and flushes the output.
    fn batch(&mut self, mut read: impl FnMut(&mut Self, Duration) -> Option<usize>) {
        let now = self.started.elapsed();
        let mut total = 0;
        for _ in 0..BATCH_READS {
            match read(self, now) {
                Some(bytes) if total + bytes < BATCH_BYTES => total += bytes,
                _ => break,
            }
        }
        self.sockets.devices.flush();
        self.sockets.end_batch();
    }

    fn read_udp(&mut self, buffer: &mut [u8], now: Duration) -> Option<usize> {
        let (from, datagrams) = self.sockets.udp.as_mut()?.receive(buffer)?;
        let mut bytes = 0;
        for datagram in datagrams {
            self.router.receive(from, datagram, now, &mut self.sockets);
            bytes += datagram.len();
        }
        Some(bytes)
    }

    fn read_device(&mut self, index: usize, buffer: &mut [u8], now: Duration) -> Option<usize> {
        let (network, frame) = self.sockets.devices.read(index, buffer)?;
        self.router.forward(network, frame, now, &mut self.sockets);
        Some(frame.len())
    }
}

/// The reason why the tunnel's sockets are not open.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("UDP port {0} is already in use on this host")]
    PortInUse(u16),
    #[error("cannot bind UDP port {0}: {1}")]
    Bind(u16, io::Error),
    #[error("cannot listen for switches: {0}")]
    Listen(io::Error),
}

impl Sockets {
    /// Opens what is missing. Without the UDP port, no switch can attach and consider itself connected.
    fn open(&mut self, port: u16) -> Result<(), OpenError> {
        if !self.udp.as_ref().is_some_and(|udp| udp.has_port(port)) {
            *self = Self::default();
            self.udp = Some(Udp::bind(port).map_err(|error| match error.kind() {
                io::ErrorKind::AddrInUse => OpenError::PortInUse(port),
                _ => OpenError::Bind(port, error),
            })?);
        }
        if self.listener.is_none() || !attachment::path().exists() {
            self.listener = None;
            self.listener = Some(attachment::listen().map_err(OpenError::Listen)?);
        }
        Ok(())
    }
}

impl Sink for Sockets {
    fn send(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        if let Some(udp) = &mut self.udp {
            udp.send(to, datagram);
        }
    }

    fn end_batch(&mut self) {
        if let Some(udp) = &mut self.udp {
            udp.flush();
        }
    }

    fn deliver(&mut self, network: Subnet, header: Header, packet: &[u8]) {
        self.devices.deliver(network, header, packet);
    }
}

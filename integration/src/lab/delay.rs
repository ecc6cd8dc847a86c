//! Latency on kernels without netem: the firewall holds packets in a netfilter queue, and a thread releases each one
//! later.
//!
//! The packets stay in the kernel. Only their IDs cross the netlink socket (see `linux/netfilter/nfnetlink_queue.h`).
//!
//! **Invariant**: packets are released in the order in which they arrived.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NFQNL_MSG_PACKET: u16 = 0x300;
const NFQNL_MSG_VERDICT: u16 = 0x301;
const NFQNL_MSG_CONFIG: u16 = 0x302;
const NFQA_VERDICT_HDR: u16 = 2;
const NFQA_CFG_CMD: u16 = 1;
const NFQA_CFG_PARAMS: u16 = 2;
const NFQNL_CFG_CMD_BIND: u8 = 1;
const NFQNL_COPY_META: u8 = 1;
const NF_ACCEPT: u32 = 1;
/// The length of the netlink header.
const HEADER: usize = 16;
/// The offset of the first attribute's value: after the netlink, netfilter and attribute headers.
const VALUE: usize = HEADER + 4 + 4;
/// How often an idle queue checks whether it is to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reader of one netfilter queue. Dropping it waits until all packets are released.
#[derive(Debug)]
pub(super) struct DelayQueue {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DelayQueue {
    /// Binds the queue with this number in the network namespace of the calling thread.
    pub(super) fn start(number: u16, delay: Duration) -> Result<Self> {
        let queue = Queue::bind(number).context("latency needs a kernel with NFQUEUE")?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            if let Err(error) = queue.serve(delay, &stopped) {
                eprintln!("lab: cannot delay packets: {error:#}");
            }
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for DelayQueue {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

struct Queue {
    socket: OwnedFd,
    number: u16,
}

impl Queue {
    fn bind(number: u16) -> Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(netlink::NETFILTER),
        )?;
        let queue = Self { socket, number };
        queue.configure(NFQA_CFG_CMD, &[NFQNL_CFG_CMD_BIND, 0, 0, 0])?;
        queue.configure(NFQA_CFG_PARAMS, &[0, 0, 0, 0, NFQNL_COPY_META])?;
        Ok(queue)
    }

    fn configure(&self, attribute: u16, value: &[u8]) -> Result<()> {
        self.request(NFQNL_MSG_CONFIG, NLM_F_ACK, attribute, value)?;
        let mut response = [0; 256];
        recv(&self.socket, &mut response, RecvFlags::empty())?;
        let error = &response[HEADER..HEADER + 4];
        let error = i32::from_ne_bytes(error.try_into()?);
        ensure!(error == 0, "{}", std::io::Error::from_raw_os_error(-error));
        Ok(())
    }

    fn serve(&self, delay: Duration, stop: &AtomicBool) -> Result<()> {
        let mut held = VecDeque::<(Instant, [u8; 4])>::new();
        loop {
            let now = Instant::now();
            while let Some((_, id)) = held.pop_front_if(|(due, _)| *due <= now) {
                let verdict = [NF_ACCEPT.to_be_bytes(), id].concat();
                self.request(NFQNL_MSG_VERDICT, 0, NFQA_VERDICT_HDR, &verdict)?;
            }
            let timeout = held.front().map_or(POLL_INTERVAL, |(due, _)| *due - now);
            match self.next_packet(timeout)? {
                Some(id) => held.push_back((Instant::now() + delay, id)),
                None if held.is_empty() && stop.load(Ordering::Relaxed) => return Ok(()),
                None => {}
            }
        }
    }

    /// Returns the ID of the next packet; `None` if none arrives in time.
    fn next_packet(&self, timeout: Duration) -> Result<Option<[u8; 4]>> {
        set_socket_timeout(&self.socket, Timeout::Recv, Some(timeout))?;
        let mut message = [0; 512];
        match recv(&self.socket, &mut message, RecvFlags::empty()) {
            Ok(_) if message[4..6] == NFQNL_MSG_PACKET.to_ne_bytes() => {
                Ok(Some(message[VALUE..VALUE + 4].try_into()?))
            }
            // After an overflow the kernel has dropped packets, as a full router would.
            Ok(_) | Err(Errno::AGAIN | Errno::INTR | Errno::NOBUFS) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a message with one attribute.
    fn request(&self, kind: u16, flags: u16, attribute: u16, value: &[u8]) -> Result<()> {
        let length = (VALUE + value.len()).next_multiple_of(4);
        let mut message = Vec::with_capacity(length);
        message.extend(u32::try_from(length)?.to_ne_bytes());
        message.extend(kind.to_ne_bytes());
        message.extend((NLM_F_REQUEST | flags).to_ne_bytes());
        // Sequence number, port ID, address family and version.
        message.extend([0; 10]);
        message.extend(self.number.to_be_bytes());
        message.extend(u16::try_from(4 + value.len())?.to_ne_bytes());
        message.extend(attribute.to_ne_bytes());
        message.extend(value);
        message.resize(length, 0);
        send(&self.socket, &message, SendFlags::empty())?;
        Ok(())
    }
}

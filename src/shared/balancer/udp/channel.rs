//! The backend's side of a UDP flow.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{Mutex, mpsc};

use super::DATAGRAM_BYTES;
use crate::relay::{Destination, Relay, read_frame, write_frame};
use crate::runtime::Task;

/// The number of datagrams that may wait for the relay. More are dropped, as by a full socket.
const QUEUE_CAPACITY: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Carries datagrams to one backend and back.
#[derive(Debug)]
pub(super) enum Channel {
    Plain(UdpSocket),
    Relayed {
        requests: mpsc::Sender<Vec<u8>>,
        replies: Mutex<mpsc::Receiver<Vec<u8>>>,
        _task: Task,
    },
}

impl Channel {
    /// Connects in the background, so that the port's other clients do not wait.
    pub(super) fn relayed(relay: Arc<Relay>, to: Destination) -> Self {
        let (requests, queued) = mpsc::channel(QUEUE_CAPACITY);
        let (received, replies) = mpsc::channel(1);
        let task = Task::spawn(async move {
            let _ = transfer(&relay, to, queued, received).await;
        });
        Self::Relayed {
            requests,
            replies: Mutex::new(replies),
            _task: task,
        }
    }

    pub(super) async fn send(&self, datagram: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket) => send(socket, datagram).await,
            Self::Relayed { requests, .. } => match requests.try_send(datagram.to_vec()) {
                Err(mpsc::error::TrySendError::Closed(_)) => Err(io::ErrorKind::BrokenPipe.into()),
                _ => Ok(()),
            },
        }
    }

    /// Receives a reply. Cancelling it loses none.
    pub(super) async fn receive(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::Plain(socket) => receive(socket).await,
            Self::Relayed { replies, .. } => Ok(replies
                .lock()
                .await
                .recv()
                .await
                .ok_or(io::ErrorKind::BrokenPipe)?),
        }
    }
}

async fn transfer(
    relay: &Relay,
    to: Destination,
    mut queued: mpsc::Receiver<Vec<u8>>,
    received: mpsc::Sender<Vec<u8>>,
) -> io::Result<()> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(relay.connect(to))).await??;
    let (mut from_task, mut to_task) = tokio::io::split(stream.io);
    let requests = async {
        while let Some(datagram) = queued.recv().await {
            write_frame(&mut to_task, &datagram).await?;
        }
        Ok(())
    };
    let replies = async {
        while received
            .send(read_frame(&mut from_task).await?)
            .await
            .is_ok()
        {}
        Ok(())
    };
    tokio::select! {
        biased;
        ended = replies => ended,
        ended = requests => ended,
    }
}

pub(crate) async fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(to).await?;
    Ok(socket)
}

pub(crate) async fn send(socket: &UdpSocket, datagram: &[u8]) -> io::Result<()> {
    match socket.send(datagram).await {
        Err(error) if !is_too_large(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Receives a datagram. An idle flow holds no buffer.
pub(crate) async fn receive(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        socket.ready(Interest::READABLE).await?;
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES);
        match socket.try_recv_buf(&mut datagram) {
            Ok(_) => return Ok(datagram),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock || is_too_large(&error) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns true if one datagram did not fit the path to the node. That says nothing about the container.
fn is_too_large(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EMSGSIZE)
}

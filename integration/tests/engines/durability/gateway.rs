//! A relay in front of the S3 server, which makes requests fail.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::Result;

const METHODS: [&[u8]; 5] = [b"GET /", b"HEAD /", b"PUT /", b"POST /", b"DELETE /"];
const UNAVAILABLE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// How the server behaves.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Mode {
    #[default]
    Healthy,
    /// Every third request fails, in each way in turn.
    Flaky,
    /// The next upload is cut off, and the server is then down.
    Dying,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Failure {
    Unavailable,
    TruncatedRequest,
    /// The server has carried the request out.
    TruncatedResponse,
}

pub(super) struct Gateway {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    mode: Mode,
    requests: usize,
    failures: usize,
    has_ended: bool,
}

impl Gateway {
    /// Listens on another port of the server's address.
    pub(super) fn start(server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((server.ip(), 0))?;
        let gateway = Self {
            address: listener.local_addr()?,
            state: Arc::default(),
        };
        let state = Arc::clone(&gateway.state);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !lock(&state).has_ended
            {
                let state = Arc::clone(&state);
                thread::spawn(move || relay(&client, &TcpStream::connect(server)?, &state));
            }
        });
        Ok(gateway)
    }

    /// Changes the mode. Returns the number of requests that have failed in the former one.
    pub(super) fn set(&self, mode: Mode) -> usize {
        let mut state = lock(&self.state);
        state.mode = mode;
        std::mem::take(&mut state.failures)
    }

    pub(super) fn failures(&self) -> usize {
        lock(&self.state).failures
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        lock(&self.state).has_ended = true;
        // This only wakes the listener.
        drop(TcpStream::connect(self.address));
    }
}

impl State {
    fn failure_of(&mut self, request: &[u8]) -> Option<Failure> {
        self.requests += 1;
        let turns = [
            Failure::Unavailable,
            Failure::TruncatedRequest,
            Failure::TruncatedResponse,
        ];
        let failure = match self.mode {
            Mode::Flaky if self.requests.is_multiple_of(3) => {
                turns[self.requests / 3 % turns.len()]
            }
            Mode::Dying if request.starts_with(b"PUT") => {
                self.mode = Mode::Down;
                Failure::TruncatedRequest
            }
            Mode::Down => Failure::Unavailable,
            _ => return None,
        };
        self.failures += 1;
        Some(failure)
    }
}

fn relay(client: &TcpStream, server: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let truncates_response = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            copy(server, client, |_| {
                truncates_response.load(Ordering::SeqCst)
            })
        });
        // Clients wait for each response, so a request begins with a new read.
        copy(client, server, |bytes| {
            let is_request = METHODS.iter().any(|it| bytes.starts_with(it));
            match is_request.then(|| lock(state).failure_of(bytes)).flatten() {
                None => false,
                Some(Failure::TruncatedRequest) => true,
                Some(Failure::Unavailable) => {
                    // The client may be gone.
                    drop((&mut &*client).write_all(UNAVAILABLE));
                    true
                }
                Some(Failure::TruncatedResponse) => {
                    truncates_response.store(true, Ordering::SeqCst);
                    false
                }
            }
        });
    });
    Ok(())
}

/// Copies until a read `is_last`, whose final byte it drops. Then closes both connections.
fn copy(mut from: &TcpStream, mut to: &TcpStream, is_last: impl Fn(&[u8]) -> bool) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let is_last = is_last(&buffer[..count]);
        if to
            .write_all(&buffer[..count - usize::from(is_last)])
            .is_err()
            || is_last
        {
            break;
        }
    }
    // Either may be closed already.
    drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

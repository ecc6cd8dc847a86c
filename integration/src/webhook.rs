//! A webhook that records Slack-compatible messages.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::wait;

/// A running webhook. It stops when it is dropped.
#[derive(Debug)]
pub struct Webhook {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    accepted: Mutex<Vec<String>>,
    is_failing: AtomicBool,
    refused: AtomicUsize,
}

impl Webhook {
    /// Starts it on this address of the machine.
    pub fn start(ip: &str) -> Result<Self> {
        let listener = TcpListener::bind((ip, 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::<Shared>::default();
        let weak = Arc::downgrade(&shared);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(shared) = weak.upgrade() else { return };
                // A sender may be killed in the middle of a request.
                drop(shared.serve(&stream));
            }
        });
        Ok(Self { address, shared })
    }

    /// Returns its URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/secret-path", self.address)
    }

    /// Makes it respond with 503, or accept messages again.
    pub fn set_failing(&self, is_failing: bool) {
        self.shared.is_failing.store(is_failing, Ordering::SeqCst);
    }

    /// Returns the number of messages that it has refused.
    #[must_use]
    pub fn refused(&self) -> usize {
        self.shared.refused.load(Ordering::SeqCst)
    }

    /// Returns the accepted messages, oldest first.
    #[must_use]
    pub fn messages(&self) -> Vec<String> {
        let all = self.shared.accepted.lock();
        all.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the first word of each accepted message that contains this text.
    #[must_use]
    pub fn states(&self, about: &str) -> Vec<String> {
        let all = self.messages();
        let matching = all.iter().filter(|it| it.contains(about));
        matching
            .filter_map(|it| it.split(' ').next().map(str::to_owned))
            .collect()
    }

    /// Waits until [`Self::states`] returns exactly these.
    pub fn expect(&self, about: &str, states: &[&str]) -> Result<()> {
        wait::until_true(about, Duration::from_secs(90), || {
            Ok(self.states(about) == states)
        })
        .with_context(|| format!("expected {states:?}: {:?}", self.shared.accepted))
    }
}

impl Shared {
    fn serve(&self, mut stream: &TcpStream) -> Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut reader = BufReader::new(stream);
        let mut length = 0;
        for line in reader.by_ref().lines() {
            match line?.to_ascii_lowercase().split_once(": ") {
                Some(("content-length", value)) => length = value.parse()?,
                None if length > 0 => break,
                _ => {}
            }
        }
        let body: serde_json::Value = serde_json::from_reader(reader.take(length))?;
        let text = body["text"].as_str().context("no text")?.to_owned();
        let status = if self.is_failing.load(Ordering::SeqCst) {
            self.refused.fetch_add(1, Ordering::SeqCst);
            "503 Service Unavailable"
        } else {
            let accepted = self.accepted.lock();
            accepted.unwrap_or_else(PoisonError::into_inner).push(text);
            "200 OK"
        };
        Ok(write!(
            stream,
            "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n"
        )?)
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        // The thread ends at its next connection.
        self.shared = Arc::default();
        drop(TcpStream::connect(self.address));
    }
}

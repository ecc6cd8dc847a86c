//! A proxy in front of an engine that records the requests. It forwards every byte at once, and lets a test intervene
//! in the middle of a request.
//!
//! **Invariant**: it parses only as much HTTP/1.1 as it needs to find the next request, and changes nothing.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::lab::is_of_disk_check;

/// The arguments of a manager whose requests are counted. Sampling for graphs would add some at arbitrary times.
pub const WITHOUT_SAMPLING: &[&str] = &["--sample-interval", "off"];

/// A stage of a proxied request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The request has arrived here, but not at the engine.
    Arrived,
    /// The engine has received it.
    Passed,
    /// The response has arrived here, but not at the client.
    Responded,
    /// The client has received the response.
    Returned,
}

/// Called for each moment of each request (`POST /containers/create`). If it returns false, the connection is cut
/// there.
pub type Watcher = Arc<dyn Fn(Moment, &str) -> bool + Send + Sync>;

/// A listener in front of one engine.
#[derive(Debug)]
pub struct Counter {
    address: String,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Counter {
    /// Starts a proxy for `tcp://address:port` that runs until this process exits.
    pub fn before(engine: &str) -> Result<Self> {
        Self::watched(engine, Arc::new(|_, _| true))
    }

    /// Like [`Self::before`], but holds back the response to a change, so that the change's events arrive first. An engine sends
    /// them first, but on another connection, and one that arrives late rightly costs another read.
    pub fn events_first(engine: &str) -> Result<Self> {
        let hold = |moment, request: &str| {
            let is_read = request.starts_with("GET ") || request.starts_with("HEAD ");
            if moment == Moment::Responded && !is_read {
                thread::sleep(Duration::from_millis(150));
            }
            true
        };
        Self::watched(engine, Arc::new(hold))
    }

    /// Like [`Self::before`], and calls the watcher for each request on its way.
    pub fn watched(engine: &str, watcher: Watcher) -> Result<Self> {
        let engine = engine
            .strip_prefix("tcp://")
            .with_context(|| format!("`{engine}` is not tcp://"))?
            .to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").context("no port to count at")?;
        let address = listener.local_addr()?.to_string();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let counted = Arc::clone(&seen);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let engine = engine.clone();
                let counted = Arc::clone(&counted);
                let watcher = Arc::clone(&watcher);
                thread::spawn(move || {
                    // A broken connection is detected at both ends.
                    drop(pass(client, &engine, &counted, &watcher));
                });
            }
        });
        Ok(Self { address, seen })
    }

    /// Returns its address: `tcp://127.0.0.1:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("tcp://{}", self.address)
    }

    /// Returns the requests since the last call, as `GET /path`, without version and query. Probes are left out.
    #[must_use]
    pub fn take(&self) -> Vec<String> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *seen)
            .into_iter()
            .filter(|request| !request.ends_with(" /_ping"))
            .collect()
    }
}

fn pass(
    mut client: TcpStream,
    engine: &str,
    seen: &Mutex<Vec<String>>,
    watcher: &Watcher,
) -> Result<()> {
    let mut engine = TcpStream::connect(engine)?;
    client.set_nodelay(true)?;
    engine.set_nodelay(true)?;
    let pending: Arc<Mutex<Option<String>>> = Arc::default();
    let answering = {
        let responses = engine.try_clone()?;
        let back = client.try_clone()?;
        let pending = Arc::clone(&pending);
        let watcher = Arc::clone(watcher);
        thread::spawn(move || {
            // A broken connection is detected at both ends.
            drop(pass_back(responses, back, &pending, &watcher));
        })
    };
    let mut reader = Reader::default();
    let mut buffer = [0; 64 << 10];
    while let Ok(count @ 1..) = client.read(&mut buffer) {
        let requests = reader.read(&buffer[..count])?;
        // Record before forwarding, so that a client with a response finds its request recorded.
        for request in &requests {
            lock(seen).push(request.clone());
            *lock(&pending) = Some(request.clone());
            if !watcher(Moment::Arrived, request) {
                cut(&client, &engine);
            }
        }
        engine.write_all(&buffer[..count])?;
        for request in &requests {
            if !watcher(Moment::Passed, request) {
                cut(&client, &engine);
            }
        }
    }
    engine.shutdown(Shutdown::Write)?;
    drop(answering.join());
    Ok(())
}

fn pass_back(
    mut responses: TcpStream,
    mut back: TcpStream,
    pending: &Mutex<Option<String>>,
    watcher: &Watcher,
) -> Result<()> {
    let mut buffer = [0; 64 << 10];
    while let Ok(count @ 1..) = responses.read(&mut buffer) {
        // Requests are sequential, so the first bytes belong to the response to the latest one.
        let request = lock(pending).take();
        let tell = |moment| {
            request
                .as_ref()
                .is_none_or(|request| watcher(moment, request))
        };
        if !tell(Moment::Responded) {
            cut(&back, &responses);
        }
        back.write_all(&buffer[..count])?;
        if !tell(Moment::Returned) {
            cut(&back, &responses);
        }
    }
    back.shutdown(Shutdown::Write)?;
    Ok(())
}

/// Closes both directions. Ignores an end that is closed already.
fn cut(one: &TcpStream, other: &TcpStream) {
    drop(one.shutdown(Shutdown::Both));
    drop(other.shutdown(Shutdown::Both));
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Finds the requests in a client's data. It skips those of disk checks, which come at arbitrary times.
#[derive(Debug, Default)]
struct Reader {
    pending: Vec<u8>,
    inside: Inside,
}

/// The part of a request that the next byte belongs to.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Inside {
    #[default]
    Head,
    /// A body with this many bytes left.
    Body(usize),
    /// The line with the size of the next chunk.
    ChunkSize,
    /// A chunk and its line end, with this many bytes left.
    Chunk(usize),
    /// The lines after the last chunk, up to an empty one.
    Trailer,
    /// A hijacked connection, which is no longer HTTP.
    Stream,
}

impl Reader {
    fn read(&mut self, bytes: &[u8]) -> Result<Vec<String>> {
        self.pending.extend_from_slice(bytes);
        let mut requests = Vec::new();
        while !self.pending.is_empty() {
            match self.inside {
                Inside::Head => {
                    let Some(head) = self.up_to(b"\r\n\r\n") else {
                        break;
                    };
                    if !head.lines().next().is_some_and(is_of_disk_check) {
                        requests.push(target(&head)?);
                    }
                    self.inside = after(&head)?;
                }
                Inside::Body(left) => {
                    let left = self.skip(left);
                    self.inside = if left == 0 {
                        Inside::Head
                    } else {
                        Inside::Body(left)
                    };
                }
                Inside::ChunkSize => {
                    let Some(line) = self.up_to(b"\r\n") else {
                        break;
                    };
                    let size = usize::from_str_radix(line.trim(), 16)
                        .with_context(|| format!("`{line}` is no chunk size"))?;
                    self.inside = if size == 0 {
                        Inside::Trailer
                    } else {
                        Inside::Chunk(size + 2)
                    };
                }
                Inside::Chunk(left) => {
                    let left = self.skip(left);
                    self.inside = if left == 0 {
                        Inside::ChunkSize
                    } else {
                        Inside::Chunk(left)
                    };
                }
                Inside::Trailer => {
                    let Some(line) = self.up_to(b"\r\n") else {
                        break;
                    };
                    if line.trim().is_empty() {
                        self.inside = Inside::Head;
                    }
                }
                Inside::Stream => self.pending.clear(),
            }
        }
        Ok(requests)
    }

    fn up_to(&mut self, end: &[u8]) -> Option<String> {
        let at = self
            .pending
            .windows(end.len())
            .position(|window| window == end)?;
        let bytes: Vec<u8> = self.pending.drain(..at + end.len()).collect();
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Skips up to `count` bytes and returns how many are still to come.
    fn skip(&mut self, count: usize) -> usize {
        let there = count.min(self.pending.len());
        self.pending.drain(..there);
        count - there
    }
}

/// Turns `POST /v1.51/containers/X/start?t=1` into `POST /containers/X/start`.
fn target(head: &str) -> Result<String> {
    let mut words = head.split_whitespace();
    let (Some(method), Some(target)) = (words.next(), words.next()) else {
        bail!("no request: {head}")
    };
    let path = target.split('?').next().unwrap_or_default();
    let versioned = path
        .strip_prefix("/v")
        .filter(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    let path = versioned
        .and_then(|rest| rest.find('/').map(|at| &rest[at..]))
        .unwrap_or(path);
    Ok(format!("{method} {path}"))
}

fn after(head: &str) -> Result<Inside> {
    let mut inside = Inside::Head;
    for line in head.lines().skip(1) {
        let Some((name, value)) = line.split_once(':') else {
            continue;
        };
        match (name.to_lowercase().as_str(), value.trim()) {
            ("upgrade", _) => return Ok(Inside::Stream),
            ("content-length", length) => {
                let length = length.parse().context("a length that is no number")?;
                inside = if length == 0 {
                    Inside::Head
                } else {
                    Inside::Body(length)
                };
            }
            ("transfer-encoding", coding) => {
                ensure!(coding == "chunked", "unknown coding `{coding}`");
                inside = Inside::ChunkSize;
            }
            _ => {}
        }
    }
    Ok(inside)
}

#[cfg(test)]
mod tests {
    use super::Reader;

    #[test]
    fn requests_are_parsed_across_read_boundaries() {
        let bytes = b"POST /v1.51/containers/create?name=x HTTP/1.1\r\nContent-Length: 3\r\n\r\nGETPUT /a HTTP/1.1\r\n\
            Transfer-Encoding: chunked\r\n\r\n4\r\nGET \r\n0\r\n\r\nGET /volumes/x HTTP/1.1\r\n\r\nPOST /v1.51/exec/1/start \
            HTTP/1.1\r\nUpgrade: tcp\r\n\r\nGET /no HTTP/1.1\r\n\r\n";
        let expected = [
            "POST /containers/create",
            "PUT /a",
            "GET /volumes/x",
            "POST /exec/1/start",
        ];
        for size in [1, 2, 7, 1000] {
            let mut reader = Reader::default();
            let parts = bytes.chunks(size).map(|part| reader.read(part));
            let found: Vec<String> = parts.flat_map(|part| part.expect("requests")).collect();
            assert_eq!(found, expected, "in parts of {size}");
        }
    }
}

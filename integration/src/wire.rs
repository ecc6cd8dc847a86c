//! HTTP/1.1 as bytes: requests that no client library would send, and unprocessed responses.
//!
//! **Invariant**: nothing here waits forever. Each read has a deadline, and missing data is an error.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// Default timeout for a response.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to `tcp://address:port`.
#[derive(Debug)]
pub struct Wire {
    stream: TcpStream,
    /// Received bytes that were not consumed yet.
    ahead: Vec<u8>,
}

/// A response without its framing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawResponse {
    /// The status code.
    pub status: u16,
    /// The reason phrase of the status line: `OK`, `UPGRADED`.
    pub reason: String,
    /// Names in lower case, and values, in their original order.
    pub headers: Vec<(String, String)>,
    /// The body without its chunks.
    pub body: Vec<u8>,
}

impl RawResponse {
    /// Returns the first header of this name (in lower case).
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(key, _)| key == name);
        found.next().map(|(_, value)| value.as_str())
    }

    /// Returns the body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the body as JSON.
    pub fn json(&self) -> Result<serde_json::Value> {
        serde_json::from_slice(&self.body)
            .with_context(|| format!("{} and not JSON: {}", self.status, self.text()))
    }

    /// Returns the `message` of an error.
    pub fn message(&self) -> Result<String> {
        let body = self.json()?;
        let message = body["message"].as_str();
        message
            .map(str::to_owned)
            .with_context(|| format!("{} without a message: {body}", self.status))
    }
}

/// Sends one request on its own connection. A non-empty body must be JSON.
pub fn call(endpoint: &str, method: &str, path: &str, body: &[u8]) -> Result<RawResponse> {
    let kind: &[(&str, &str)] = if body.is_empty() {
        &[]
    } else {
        &[("Content-Type", "application/json")]
    };
    call_with(endpoint, method, path, kind, body)
}

/// Sends one request with these headers on its own connection.
pub fn call_with(
    endpoint: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<RawResponse> {
    let mut wire = Wire::open(endpoint)?;
    wire.request(method, path, headers, body)?;
    wire.answer(method == "HEAD")
        .with_context(|| format!("{method} {path} at {endpoint}"))
}

impl Wire {
    /// Connects.
    pub fn open(endpoint: &str) -> Result<Self> {
        let address = endpoint
            .strip_prefix("tcp://")
            .with_context(|| format!("`{endpoint}` is not tcp://"))?;
        let stream =
            TcpStream::connect(address).with_context(|| format!("cannot reach {address}"))?;
        stream.set_nodelay(true)?;
        let mut wire = Self {
            stream,
            ahead: Vec::new(),
        };
        wire.timeout(TIMEOUT)?;
        Ok(wire)
    }

    /// Sets the timeout for each read and write from now on.
    pub fn timeout(&mut self, limit: Duration) -> Result<()> {
        self.stream.set_read_timeout(Some(limit))?;
        self.stream
            .set_write_timeout(Some(limit))
            .context("no deadline can be set")
    }

    /// Sends these bytes.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).context("cannot send")
    }

    /// Sends a request with a `Content-Length`.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<()> {
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: docker\r\n");
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        if !body.is_empty() || method == "POST" || method == "PUT" {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        head += "\r\n";
        self.send(head.as_bytes())?;
        self.send(body)
    }

    /// Closes the sending side. Data from the other side still arrives.
    pub fn end(&self) -> Result<()> {
        self.stream
            .shutdown(Shutdown::Write)
            .context("cannot close the sending side")
    }

    /// Reads status line and headers.
    pub fn head(&mut self) -> Result<RawResponse> {
        let end = self.find(b"\r\n\r\n")?;
        let head: Vec<u8> = self.ahead.drain(..end + 4).collect();
        let head = String::from_utf8_lossy(&head[..end]).into_owned();
        let mut lines = head.split("\r\n");
        let status_line = lines.next().unwrap_or_default();
        let mut words = status_line.splitn(3, ' ');
        ensure!(
            words.next().is_some_and(|word| word.starts_with("HTTP/1.")),
            "invalid response: {head}"
        );
        let status = words
            .next()
            .and_then(|word| word.parse().ok())
            .with_context(|| format!("no status in `{status_line}`"))?;
        let headers = lines.filter_map(|line| line.split_once(':'));
        Ok(RawResponse {
            status,
            reason: words.next().unwrap_or_default().to_owned(),
            headers: headers
                .map(|(name, value)| (name.trim().to_lowercase(), value.trim().to_owned()))
                .collect(),
            body: Vec::new(),
        })
    }

    /// Reads a complete response. A response to `HEAD` has no body.
    pub fn answer(&mut self, to_head: bool) -> Result<RawResponse> {
        let mut response = self.head()?;
        if to_head || response.status < 200 || matches!(response.status, 204 | 304) {
            return Ok(response);
        }
        response.body = self.body(&response)?;
        Ok(response)
    }

    /// Reads the body that follows these headers. Without a length or chunked encoding, reads until the connection
    /// closes.
    pub fn body(&mut self, head: &RawResponse) -> Result<Vec<u8>> {
        if let Some(length) = head.header("content-length") {
            self.exactly(length.parse().context("a length that is no number")?)
        } else if head.header("transfer-encoding") == Some("chunked") {
            self.chunks()
        } else {
            self.rest()
        }
    }

    /// Reads until these bytes appear, and returns everything up to and including them.
    pub fn until(&mut self, expected: &[u8]) -> Result<Vec<u8>> {
        let at = self.find(expected)?;
        Ok(self.ahead.drain(..at + expected.len()).collect())
    }

    /// Reads one frame of a container's multiplexed output, and returns its payload.
    pub fn frame(&mut self) -> Result<Vec<u8>> {
        let header = self.exactly(8)?;
        let length = u32::from_be_bytes(header[4..].try_into()?);
        self.exactly(usize::try_from(length)?)
    }

    /// Reads to the end of the connection.
    pub fn rest(&mut self) -> Result<Vec<u8>> {
        while self.more()? {}
        Ok(std::mem::take(&mut self.ahead))
    }

    fn exactly(&mut self, length: usize) -> Result<Vec<u8>> {
        while self.ahead.len() < length {
            ensure!(
                self.more()?,
                "the connection ended after {} of {length} bytes",
                self.ahead.len()
            );
        }
        Ok(self.ahead.drain(..length).collect())
    }

    fn chunks(&mut self) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.until(b"\r\n")?;
            let size = String::from_utf8_lossy(&line);
            let size = usize::from_str_radix(size.trim(), 16)
                .with_context(|| format!("`{size}` is no chunk size"))?;
            body.extend(self.exactly(size)?);
            ensure!(self.exactly(2)? == b"\r\n", "a chunk without its end");
            if size == 0 {
                return Ok(body);
            }
        }
    }

    fn find(&mut self, expected: &[u8]) -> Result<usize> {
        loop {
            let mut windows = self.ahead.windows(expected.len());
            if let Some(at) = windows.position(|window| window == expected) {
                return Ok(at);
            }
            if !self.more()? {
                bail!(
                    "the connection ended without {:?} after {:?}",
                    String::from_utf8_lossy(expected),
                    String::from_utf8_lossy(&self.ahead)
                );
            }
        }
    }

    /// Reads once; false at the end of the connection.
    fn more(&mut self) -> Result<bool> {
        let mut buffer = [0; 64 << 10];
        let count = loop {
            match self.stream.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        let count = count.with_context(|| {
            let received = String::from_utf8_lossy(&self.ahead);
            format!("nothing more came after {received:?}")
        })?;
        self.ahead.extend_from_slice(&buffer[..count]);
        Ok(count > 0)
    }
}

/// Splits a multiplexed stream into frames: the number of the stream, and its text.
pub fn frames(mut bytes: &[u8]) -> Result<Vec<(u8, String)>> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        ensure!(bytes.len() >= 8, "half a frame's head: {bytes:?}");
        let (head, rest) = bytes.split_at(8);
        let length = u32::from_be_bytes([head[4], head[5], head[6], head[7]]) as usize;
        ensure!(rest.len() >= length, "half a frame: {rest:?}");
        frames.push((
            head[0],
            String::from_utf8_lossy(&rest[..length]).into_owned(),
        ));
        bytes = &rest[length..];
    }
    Ok(frames)
}

#[cfg(test)]
mod tests {
    use super::{Wire, frames};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    #[test]
    fn responses_are_read_with_any_framing() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("tcp://{}", listener.local_addr().expect("an address"));
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut request = [0; 512];
            assert!(stream.read(&mut request).expect("a request") > 0);
            let responses: [&[u8]; 3] = [
                b"HTTP/1.1 200 OK\r\nA: b\r\nContent-Length: 2\r\n\r\nhi",
                b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n1\r\n!\r\n0\r\n\r\n",
                b"HTTP/1.1 404 Not Found\r\n\r\nall the rest",
            ];
            for answer in responses {
                stream.write_all(answer).expect("a client that listens");
            }
        });
        let mut wire = Wire::open(&endpoint).expect("a connection");
        wire.request("GET", "/", &[], b"").expect("sent");
        let first = wire.answer(false).expect("the first");
        assert_eq!(
            (first.text().as_str(), first.header("a")),
            ("hi", Some("b"))
        );
        assert_eq!(wire.answer(false).expect("the second").text(), "hi!");
        let third = wire.answer(false).expect("the third");
        assert_eq!((third.status, third.text().as_str()), (404, "all the rest"));
        server.join().expect("the server ends");
    }

    #[test]
    fn a_multiplexed_stream_is_split_into_frames() {
        let bytes = b"\x01\0\0\0\0\0\0\x02hi\x02\0\0\0\0\0\0\x01!";
        let parts = frames(bytes).expect("whole frames");
        assert_eq!(parts, [(1, "hi".to_owned()), (2, "!".to_owned())]);
        assert!(frames(&bytes[..9]).is_err());
    }
}

//! The log of one container, line by line, from its engine.
//!
//! If the node is lost while a client follows, a line says so. The log goes on after its last line once the node is back, or ends
//! if the container is gone.
//!
//! **Invariant**: a line is never shown twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api_compat::query::Query;
use api_compat::route::Operation;
use api_compat::stream::{Decoder, Stream};
use api_compat::task_logs::Line;
use api_compat::version::ApiVersion;
use flotilla_engine::{Fleet, Host};
use flotilla_model::ContainerId;
use flotilla_runtime::clock;
use flotilla_transport::empty;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http::Request;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use jiff::{SignedDuration, Timestamp};

use crate::forward::with_query;

/// The pause before a log is asked for again that has broken off.
const RESUME: Duration = Duration::from_secs(1);
/// A longer line is cut into several. Engines cut theirs at 16 KiB.
const LINE_BYTES: usize = 1 << 20;

/// Largest error that is read from an engine.
const ERROR_BYTES: usize = 64 << 10;

/// The log of one container.
pub(crate) struct ContainerLog {
    fleet: Arc<Fleet>,
    container: ContainerId,
    /// The query for its engine.
    query: Query,
    follows: bool,
    has_terminal: bool,
    state: State,
    decoder: Decoder,
    /// The line that has begun to arrive.
    partial: Vec<u8>,
    ready: VecDeque<Line>,
    /// The time of the last line.
    last: Option<Timestamp>,
    /// A line has said that the stream is lost, and it has not been open since.
    is_loss_told: bool,
}

enum State {
    /// Its engine is to be asked.
    Closed,
    Open(Arc<Host>, Box<Incoming>),
    /// Its stream is over, and the container may still run.
    Interrupted,
    Ended,
}

impl ContainerLog {
    pub(crate) fn new(
        fleet: Arc<Fleet>,
        container: ContainerId,
        query: Query,
        follows: bool,
        has_terminal: bool,
    ) -> Self {
        Self {
            fleet,
            container,
            query,
            follows,
            has_terminal,
            state: State::Closed,
            decoder: Decoder::default(),
            partial: Vec::new(),
            ready: VecDeque::new(),
            last: None,
            is_loss_told: false,
        }
    }

    /// Its lines. They end with the log, or with the container if the client follows.
    pub(crate) fn lines(self) -> BoxStream<'static, Line> {
        stream::unfold(self, |mut log| async move {
            let line = log.next().await?;
            Some((line, log))
        })
        .boxed()
    }

    async fn next(&mut self) -> Option<Line> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Some(line);
            }
            match std::mem::replace(&mut self.state, State::Closed) {
                State::Ended => {
                    self.state = State::Ended;
                    return None;
                }
                State::Closed => self.open().await,
                State::Interrupted => self.resume_if_running().await,
                State::Open(host, body) => self.read(host, body).await,
            }
        }
    }

    async fn open(&mut self) {
        let container = self.fleet.inventory.get(&self.container);
        let host = container.and_then(|container| self.fleet.host(&container.host.id));
        let Some(host) = host else {
            self.state = State::Ended;
            return;
        };
        let path = Operation::ContainerLogs.target(&[&self.container.to_string()]);
        let target = with_query(path, &self.query.encode());
        let reply = host.send(ApiVersion::MAX, &target, Request::new(empty()));
        match reply.await {
            Ok(reply) if reply.status().is_success() => {
                self.is_loss_told = false;
                self.state = State::Open(host, Box::new(reply.into_body()));
            }
            Ok(reply) => {
                let body = Limited::new(reply.into_body(), ERROR_BYTES).collect().await;
                let body = body.map(|body| body.to_bytes()).unwrap_or_default();
                let why = api_compat::json_view::View::parse(&body);
                let why = why.map(|why| why.text_of("message").into_owned());
                self.notice(&host, &format!("no log: {}", why.unwrap_or_default()));
                self.state = State::Ended;
            }
            Err(_) if self.follows && !self.is_loss_told => self.tell_loss(&host),
            Err(error) if self.follows => {
                tracing::debug!(%error, "a log is asked for again");
                tokio::time::sleep(RESUME).await;
            }
            Err(error) => {
                self.notice(&host, &format!("no log: {error}"));
                self.state = State::Ended;
            }
        }
    }

    async fn read(&mut self, host: Arc<Host>, mut body: Box<Incoming>) {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            _ = host.lost() => None,
        };
        let is_broken = match frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.take(data);
                }
                self.state = State::Open(host, body);
                return;
            }
            Some(Err(_)) => true,
            None => !host.is_up(),
        };
        if is_broken {
            self.tell_loss(&host);
        }
        self.state = if self.follows {
            State::Interrupted
        } else {
            State::Ended
        };
    }

    async fn resume_if_running(&mut self) {
        self.state = State::Ended;
        // An engine ends the log before it says that the container has ended.
        tokio::time::sleep(RESUME).await;
        let container = self.fleet.inventory.get(&self.container);
        if container.is_some_and(|container| container.state.is_up()) {
            self.resume_after_last();
            self.state = State::Closed;
        }
    }

    /// Has the next request begin after the last line.
    fn resume_after_last(&mut self) {
        self.decoder = Decoder::default();
        self.partial.clear();
        if let Some(last) = self.last {
            let next = last.saturating_add(SignedDuration::from_nanos(1));
            let next = next.unwrap_or(last);
            let since = format!("{}.{:09}", next.as_second(), next.subsec_nanosecond());
            self.query.set("since", &since);
            self.query.remove("tail");
        }
    }

    fn tell_loss(&mut self, host: &Host) {
        let goes_on = if self.follows { ", resuming" } else { "" };
        self.notice(host, &format!("log stream lost{goes_on}"));
        self.is_loss_told = true;
    }

    /// Says something about the log in the log.
    fn notice(&mut self, host: &Host, text: &str) {
        let text = format!("[{}] {text}", host.info.name);
        self.ready.push_back(Line::notice(clock::now(), &text));
    }

    fn take(&mut self, mut data: &[u8]) {
        if self.has_terminal {
            return self.take_lines(data);
        }
        while let Ok(Some(chunk)) = self.decoder.next(&mut data) {
            self.partial.extend_from_slice(chunk.bytes);
            if chunk.ends_frame || self.partial.len() >= LINE_BYTES {
                self.finish(chunk.stream);
            }
        }
    }

    /// Takes the output of a terminal, which has no frames.
    fn take_lines(&mut self, data: &[u8]) {
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(part);
            if part.ends_with(b"\n") || self.partial.len() >= LINE_BYTES {
                self.finish(Stream::Stdout);
            }
        }
    }

    fn finish(&mut self, stream: Stream) {
        let line = Line::read(stream, std::mem::take(&mut self.partial));
        self.last = Some(line.at);
        self.ready.push_back(line);
    }
}

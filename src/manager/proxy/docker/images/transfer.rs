//! `POST /images/create` and `/images/load`: pulls or loads an image on the nodes that may need it.
//!
//! One task per node reports progress, which is merged into one stream. Down nodes are skipped and reported. An import
//! runs on one node only, since each node would assign a different ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_compat::images::progress::{self, Merger};
use api_compat::json::edit::quote;
use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use bytes::{Bytes, BytesMut};
use flotilla_control::Manager;
use flotilla_engine::{EngineReply, Error, Host, ListKind};
use flotilla_model::inventory::{Images, tag_name};
use flotilla_model::{Availability, Caller, Platform, RequestId};
use flotilla_planner::scheduler::{self, Receiver};
use flotilla_planner::view::moved;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, BoxError, empty};
use futures_util::future::join_all;
use futures_util::stream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::registry::{self, Follow};
use super::resolution;
use crate::Proxy;
use crate::forward::delayed_end::delay_last_frame;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{Part, Parts};
use crate::forward::reply::{self, Outcome, strip_hop_by_hop};
use crate::forward::{forward_progress, nodes, with_query};

/// Above this many nodes, pulls are throttled, because they share a registry and its network link.
const THROTTLE_THRESHOLD: usize = 16;
/// Number of concurrent pulls when throttled.
const THROTTLED_PULLS: usize = 8;
/// Capacity of the queue of reports.
const REPORT_QUEUE_SIZE: usize = 64;
/// Archive chunks queued per node. Hyper reads chunks of up to a few hundred kilobytes.
const CHUNK_QUEUE_SIZE: usize = 32;
/// Time after which a node that accepts no archive data is dropped from the load.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum length of a progress line.
const LINE_MAX_BYTES: usize = 1 << 20;
/// Maximum size of an error body.
const ERROR_MAX_BYTES: usize = 1 << 20;

/// Pulls an image, or imports one if no image is named.
pub(super) async fn create(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let target = with_query(Operation::ImageCreate.target(&[]), exchange.raw_query());
    if query.text("fromImage").is_empty() {
        let name = resolution::joined(query.text("repo"), query.text("tag"));
        let hosts = nodes::trusted_by(proxy, exchange.peer.caller.team.as_ref(), nodes::up(proxy));
        let host = nodes::choose(&hosts, &name).ok_or_else(|| nodes::no_node_error(proxy))?;
        // During an upload an engine sends nothing until the image exists, and some clients wait only for the headers.
        let starts = match query.text("fromSrc") {
            "-" => ResponseStart::Done,
            _ => ResponseStart::Progress,
        };
        return on_one(proxy, host, &target, &name, starts, exchange).await;
    }
    let name = resolution::joined(query.text("fromImage"), query.text("tag"));
    if proxy.fleet.hosts().len() <= 1 {
        return on_one(
            proxy,
            only(proxy)?,
            &target,
            &name,
            ResponseStart::Progress,
            exchange,
        )
        .await;
    }
    let node_request = NodeRequest {
        target,
        version: exchange.version,
        headers: headers(exchange.headers()),
        follow: None,
    };
    let auth = exchange.headers().get(&registry::REGISTRY_AUTH).cloned();
    let owner = exchange.peer.caller.team.clone();
    let found = registry::in_registry(proxy, &query, exchange.version, owner, auth).await;
    let requested = Platform::parse_requested(query.text("platform"));
    let platforms = match (&requested, &found) {
        (Some(requested), _) => std::slice::from_ref(requested),
        (None, Some(found)) => &found.platforms,
        (None, None) => &[],
    };
    let hosts = receivers(proxy, &exchange, &name, platforms);
    // The first node pulls the tag as the client named it. The others pull the digest that the tag has now, so all get
    // the same image.
    let follow = found.and_then(|found| found.follow(&query));
    let concurrency = concurrency(hosts.len());
    let permits = Arc::new(Semaphore::new(concurrency));
    let works = hosts.iter().enumerate().map(|(index, host)| {
        let node_request = match &follow {
            Some(follow) if index > 0 => NodeRequest {
                target: follow.target(host, &node_request.target),
                follow: Some(follow.clone()),
                ..node_request.clone()
            },
            _ => node_request.clone(),
        };
        Work::pull(node_request, &permits)
    });
    let works = works.collect();
    let names = hosts.iter().map(|host| host.info.name.to_string());
    let merger = Merger::pull(names, concurrency);
    let skipped = skipped(proxy, |name, why| {
        format!(
            "{{\"status\":{},\"id\":{}}}",
            quote(&format!("Skipped: {why}")),
            quote(name)
        )
    });
    let tag_commit = TagCommit::new(proxy, &hosts, &exchange, name.clone());
    drop(exchange);
    let pulled = on_all(proxy, hosts, works, merger, skipped, tag_commit).await;
    pulled.map_err(|failure| resolution::explain_pull_error(proxy, &name, failure))
}

/// Returns the number of concurrent pulls.
fn concurrency(nodes: usize) -> usize {
    if nodes > THROTTLE_THRESHOLD {
        THROTTLED_PULLS
    } else {
        nodes
    }
}

/// Streams an archive to all nodes at once, at the speed of the slowest.
pub(super) async fn load(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let target = with_query(Operation::ImageLoad.target(&[]), exchange.raw_query());
    if proxy.fleet.hosts().len() <= 1 {
        return on_one(
            proxy,
            only(proxy)?,
            &target,
            "",
            ResponseStart::Progress,
            exchange,
        )
        .await;
    }
    // The archive's content is not known yet. A random name spreads archives over the nodes.
    let name = RequestId::from_bytes(clock::random_bytes()).to_string();
    let hosts = receivers(proxy, &exchange, &name, &[]);
    let merger = Merger::load(hosts.iter().map(|host| host.info.name.to_string()));
    let node_request = NodeRequest {
        target,
        version: exchange.version,
        headers: headers(exchange.headers()),
        follow: None,
    };
    let skipped = skipped(proxy, |name, why| {
        format!(
            "{{\"stream\":{}}}",
            quote(&format!("Skipped {name}: {why}\n"))
        )
    });
    let mut works = Vec::with_capacity(hosts.len());
    let mut sinks = Vec::with_capacity(hosts.len());
    for _ in &hosts {
        let (parts, receiver) = mpsc::channel(CHUNK_QUEUE_SIZE);
        let (abort, aborted) = oneshot::channel();
        works.push(Work {
            node_request: node_request.clone(),
            body: streamed(receiver),
            abort: Some(aborted),
            permit: Permit::None,
        });
        sinks.push(ArchiveSink { parts, abort });
    }
    let tag_commit = TagCommit::new(proxy, &hosts, &exchange, String::new());
    let archive = exchange.request.into_body();
    spawn_detached(tracing::debug_span!("load"), broadcast(archive, sinks));
    on_all(proxy, hosts, works, merger, skipped, tag_commit).await
}

/// Returns the node of a single-node cluster.
fn only(proxy: &Proxy) -> Result<Arc<Host>, ApiError> {
    let up = nodes::up(proxy).into_iter().next();
    up.ok_or_else(|| nodes::no_node_error(proxy))
}

/// Returns the nodes that get an image, sorted by name.
fn receivers(
    proxy: &Proxy,
    exchange: &Exchange,
    name: &str,
    platforms: &[Platform],
) -> Vec<Arc<Host>> {
    let cluster = proxy.manager.cluster();
    // If a container needs the image on another node, it is copied.
    let owner = exchange.peer.caller.team.as_ref();
    let mut hosts = nodes::trusted_by(proxy, owner, nodes::up(proxy));
    let all: Vec<_> = hosts
        .iter()
        .map(|host| {
            let node = cluster.node(host.info.id);
            let facts = host.facts();
            Receiver {
                node: host.info.id,
                availability: node.map_or(Availability::Active, |node| node.availability),
                is_full: cluster.full_disk(host.info.id).is_some(),
                platform: Some(Platform {
                    os: facts.os.clone(),
                    arch: facts.arch.clone(),
                }),
            }
        })
        .collect();
    let chosen = scheduler::receivers(proxy.settings.pull_to, name, platforms, &all);
    hosts.retain(|host| chosen.contains(&host.info.id));
    hosts
}

/// When an engine starts its response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseStart {
    /// While it works.
    Progress,
    /// Once it is done.
    Done,
}

/// Runs the request on one node and streams its response.
async fn on_one(
    proxy: &Proxy,
    host: Arc<Host>,
    target: &str,
    name: &str,
    starts: ResponseStart,
    exchange: Exchange,
) -> Outcome {
    let guard = proxy.open.enter();
    let hosts = [Arc::clone(&host)];
    let tag_commit = TagCommit::new(proxy, &hosts, &exchange, name.to_owned());
    let reply = forward_progress(&host, target, exchange).await?;
    if !reply.status().is_success() {
        return Ok(reply);
    }
    let commit = async move {
        host.reread(ListKind::Images).await;
        tag_commit.commit_tags(&[]).await;
    };
    if starts == ResponseStart::Done {
        commit.await;
        return Ok(reply);
    }
    Ok(reply.map(|body| delay_last_frame(body, commit, guard).boxed_unsync()))
}

/// Commits the tags moved by a pull, import or load, which makes them cluster-wide.
struct TagCommit {
    manager: Arc<Manager>,
    caller: Caller,
    /// The requested name, or empty.
    name: String,
    /// Each node with its previous images. `None` for an unsynced node, all of whose tags would seem to have moved.
    before: Vec<(Arc<Host>, Option<Arc<Images>>)>,
}

impl TagCommit {
    fn new(proxy: &Proxy, hosts: &[Arc<Host>], exchange: &Exchange, name: String) -> Self {
        let known = |host: &Host| host.is_synced().then(|| host.images());
        let before = hosts.iter().map(|host| (Arc::clone(host), known(host)));
        Self {
            manager: Arc::clone(&proxy.manager),
            caller: exchange.peer.caller.clone(),
            name,
            before: before.collect(),
        }
    }

    /// Returns the tags that each node has got, with their images there. `succeeded` has the indexes of the nodes that are
    /// known to have completed the request.
    fn moves(&self, succeeded: &[usize]) -> Vec<BTreeMap<String, String>> {
        let moved_on = |(host, before): &(Arc<Host>, Option<Arc<Images>>)| {
            let moved = before.as_ref().map(|before| moved(before, &host.images()));
            moved.unwrap_or_default()
        };
        let mut moves: Vec<_> = self.before.iter().map(moved_on).collect();
        if !self.name.is_empty() {
            return moves;
        }
        // A node that already had an image of the archive shows no change, but may have another ID for it.
        let loaded: BTreeSet<_> = moves.iter().flat_map(BTreeMap::keys).cloned().collect();
        for (index, ((host, _), moves)) in self.before.iter().zip(&mut moves).enumerate() {
            if succeeded.contains(&index) {
                let images = host.images();
                let with_id = |tag: &String| Some((tag.clone(), images.named(tag)?.id.clone()));
                moves.extend(loaded.iter().filter_map(with_id));
            }
        }
        moves
    }

    async fn commit_tags(self, succeeded: &[usize]) {
        let moves = self.moves(succeeded);
        // If nodes disagree, the first wins.
        let mut tags: BTreeMap<_, _> = moves.iter().rev().flatten().collect();
        // An image that the node already had has not moved there. The cluster may still have used another image for the
        // tag.
        let named = self.before.iter().find_map(|(host, _)| {
            let tag = tag_name(&self.name)?;
            let id = host.images().named(&tag)?.id.clone();
            Some((tag, id))
        });
        tags.extend(named.iter().map(|(tag, id)| (tag, id)));
        for (tag, image) in tags {
            let mut pointed = self.manager.images.move_tag(tag, image, &self.caller).await;
            // One archive brings the same image to all nodes. A pulled image is recognised by its digest instead.
            if self.name.is_empty() && self.is_mixed() && pointed.is_ok() {
                let ids = moves.iter().filter_map(|moved| moved.get(tag).cloned());
                let ids: Vec<_> = ids.collect();
                pointed = self
                    .manager
                    .images
                    .add_alternate_ids(tag, &ids, &self.caller)
                    .await;
            }
            if let Err(error) = pointed {
                tracing::warn!(tag, %error, "failed to commit a moved tag");
            }
        }
    }

    /// Returns true if the nodes keep images in different kinds of stores.
    fn is_mixed(&self) -> bool {
        let in_containerd = |(host, _): &(Arc<Host>, _)| host.facts().images_in_containerd;
        let mut all = self.before.iter().map(in_containerd);
        let first = all.next();
        all.any(|other| Some(other) != first)
    }
}

fn headers(client: &HeaderMap) -> HeaderMap {
    let mut headers = client.clone();
    strip_hop_by_hop(&mut headers);
    headers.remove(CONTENT_LENGTH);
    headers
}

/// Writes a line for each node that is down.
fn skipped(proxy: &Proxy, line: impl Fn(&str, &str) -> String) -> Vec<String> {
    let down = proxy.fleet.by_name().into_iter();
    down.filter_map(|host| {
        Some(line(
            host.info.name.as_str(),
            &host.ready().err()?.to_string(),
        ))
    })
    .collect()
}

/// Feeds an archive to one node's task.
struct ArchiveSink {
    parts: mpsc::Sender<Result<Bytes, BoxError>>,
    /// Tells the node's task why it gets no more data.
    abort: oneshot::Sender<TransferError>,
}

/// Reads the archive once and broadcasts each chunk to the remaining nodes.
async fn broadcast(mut archive: Body, mut sinks: Vec<ArchiveSink>) {
    while !sinks.is_empty() {
        let part = match archive.frame().await {
            None => return,
            Some(Ok(frame)) => match frame.into_data() {
                Ok(part) => part,
                // Trailers, which no archive has.
                Err(_) => continue,
            },
            Some(Err(error)) => {
                let error = Arc::new(error);
                for sink in sinks {
                    sink.abort(TransferError::UploadInterrupted(Arc::clone(&error)));
                }
                return;
            }
        };
        let given = sinks.into_iter().map(|sink| sink.send(part.clone()));
        sinks = join_all(given).await.into_iter().flatten().collect();
    }
}

impl ArchiveSink {
    /// Sends one chunk. Returns `None` if the node has dropped out.
    async fn send(mut self, part: Bytes) -> Option<Self> {
        tokio::select! {
            biased;
            sent = tokio::time::timeout(STALL_TIMEOUT, self.parts.send(Ok(part))) => match sent {
                Ok(Ok(())) => return Some(self),
                Ok(Err(_)) => return None,
                Err(_) => {}
            },
            // The node's task has ended and has reported why, so it does not receive the error below.
            () = self.abort.closed() => {}
        }
        self.abort(TransferError::Stalled);
        None
    }

    /// Tells the node's task why it gets no more data. The channel stays open until the task stops reading, or the
    /// archive would seem to end here.
    fn abort(self, why: TransferError) {
        let Self { parts, abort } = self;
        // If the task has ended, it has reported the reason itself.
        let _ = abort.send(why);
        spawn_detached(tracing::debug_span!("aborted_load"), async move {
            let _ = tokio::time::timeout(STALL_TIMEOUT, parts.closed()).await;
        });
    }
}

fn streamed(parts: mpsc::Receiver<Result<Bytes, BoxError>>) -> Body {
    let frames = stream::unfold(parts, |mut parts| async move {
        let part = parts.recv().await?;
        Some((part.map(Frame::data), parts))
    });
    StreamBody::new(frames).boxed_unsync()
}

/// The request for one node.
#[derive(Clone)]
struct NodeRequest {
    target: String,
    version: ApiVersion,
    headers: HeaderMap,
    follow: Option<Follow>,
}

/// Why an operation failed on one node after it had begun.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error(transparent)]
    Engine(Error),
    #[error("the engine's response was interrupted: {0}")]
    Interrupted(#[source] hyper::Error),
    #[error("the engine's response has an overlong line")]
    OverlongLine,
    #[error("the archive upload was interrupted: {0}")]
    UploadInterrupted(Arc<BoxError>),
    #[error("it accepted no archive data for {}s", STALL_TIMEOUT.as_secs())]
    Stalled,
}

/// A report from one node's task. The number is the node's index.
enum Report {
    /// The engine has responded with a success status.
    Began(usize),
    /// One line of progress.
    Line(usize, Bytes),
    /// The operation completed and the inventory reflects it, or it failed midway.
    Ended(usize, Result<(), TransferError>),
    /// The operation did not start.
    Refused(usize, Result<EngineReply, Error>),
}

/// The work of one node.
struct Work {
    node_request: NodeRequest,
    body: Body,
    abort: Option<oneshot::Receiver<TransferError>>,
    permit: Permit,
}

/// A node's permit to start.
enum Permit {
    /// No permit is needed.
    None,
    /// The permit is held.
    Now(OwnedSemaphorePermit),
    /// The permit has yet to be acquired.
    Later(Arc<Semaphore>),
}

impl Work {
    /// Creates a pull. The first pulls get their permits immediately.
    fn pull(node_request: NodeRequest, permits: &Arc<Semaphore>) -> Self {
        let now = Arc::clone(permits).try_acquire_owned();
        Self {
            node_request,
            body: empty(),
            abort: None,
            permit: now.map_or_else(|_| Permit::Later(Arc::clone(permits)), Permit::Now),
        }
    }
}

impl Permit {
    /// Waits for the permit, which is released on drop.
    async fn acquire(self) -> Option<OwnedSemaphorePermit> {
        match self {
            Self::None => None,
            Self::Now(permit) => Some(permit),
            // The semaphore is never closed.
            Self::Later(permits) => permits.acquire_owned().await.ok(),
        }
    }
}

/// Runs the work on all nodes and streams their progress. Returns the merged error if no node starts.
async fn on_all(
    proxy: &Proxy,
    hosts: Vec<Arc<Host>>,
    works: Vec<Work>,
    mut merger: Merger,
    skipped: Vec<String>,
    tag_commit: TagCommit,
) -> Outcome {
    if hosts.is_empty() {
        return Err(nodes::no_node_error(proxy));
    }
    let (reports, mut reported) = mpsc::channel(REPORT_QUEUE_SIZE);
    for (node, (host, work)) in hosts.iter().zip(works).enumerate() {
        let worker = Worker {
            node,
            host: Arc::clone(host),
            reports: reports.clone(),
        };
        let span = tracing::debug_span!("image_transfer", node = %host.info.name);
        spawn_detached(span, worker.run(work));
    }
    drop(reports);
    let mut refused = Vec::new();
    let begun = loop {
        match reported.recv().await {
            Some(Report::Refused(node, response)) => refused.push((node, response)),
            Some(report) => break report,
            None => {
                let part = |(node, response): (usize, _)| Part {
                    host: Arc::clone(&hosts[node]),
                    response,
                };
                let merged = Parts(refused.into_iter().map(part).collect()).merge();
                return Err(merged
                    .err()
                    .unwrap_or_else(|| ApiError::internal("no node responded")));
            }
        }
    };
    let mut first = skipped;
    first.extend(merger.begin());
    first.extend(report_lines(&mut merger, begun));
    for (node, response) in refused {
        first.extend(merger.ended(node, Err(error_message(response))));
    }
    let guard = proxy.open.enter();
    let all = Some((reported, merger, first, tag_commit, guard));
    let frames = stream::unfold(all, |state| async move {
        let (mut reported, mut merger, first, tag_commit, guard) = state?;
        if !first.is_empty() {
            let rest = (reported, merger, Vec::new(), tag_commit, guard);
            return Some((data(&first), Some(rest)));
        }
        while let Some(report) = reported.recv().await {
            let lines = report_lines(&mut merger, report);
            if !lines.is_empty() {
                let rest = (reported, merger, Vec::new(), tag_commit, guard);
                return Some((data(&lines), Some(rest)));
            }
        }
        let succeeded = merger.succeeded();
        tag_commit.commit_tags(&succeeded).await;
        let (last, error) = merger.finish();
        let mut bytes = joined(&last);
        if let Some(error) = error {
            bytes.extend_from_slice(&ApiError::internal(error).stream_error_line());
        }
        (!bytes.is_empty()).then(|| (Ok(Frame::data(bytes.freeze())), None))
    });
    let mut reply = reply::status(StatusCode::OK);
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    *reply.body_mut() = StreamBody::new(frames).boxed_unsync();
    Ok(reply)
}

/// Converts a report into lines for the client.
fn report_lines(merger: &mut Merger, report: Report) -> Vec<String> {
    match report {
        Report::Began(node) => merger.began(node).into_iter().collect(),
        Report::Line(node, line) => merger.line(node, &line),
        Report::Ended(node, outcome) => {
            merger.ended(node, outcome.map_err(|error| error.to_string()))
        }
        Report::Refused(node, response) => merger.ended(node, Err(error_message(response))),
    }
}

fn data(lines: &[String]) -> Result<Frame<Bytes>, BoxError> {
    Ok(Frame::data(joined(lines).freeze()))
}

fn joined(lines: &[String]) -> BytesMut {
    let mut bytes = BytesMut::new();
    for line in lines {
        bytes.extend_from_slice(line.as_bytes());
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn error_message(response: Result<EngineReply, Error>) -> String {
    response.map_or_else(|error| error.to_string(), |reply| reply.message())
}

/// The task that works for one node.
struct Worker {
    node: usize,
    host: Arc<Host>,
    reports: mpsc::Sender<Report>,
}

impl Worker {
    /// Runs the work. A client disconnect cancels it, which also stops the engine.
    async fn run(self, work: Work) {
        let Work {
            node_request,
            body,
            abort,
            permit,
        } = work;
        let aborted = async {
            match abort {
                Some(abort) => match abort.await {
                    Ok(why) => why,
                    // The archive has been read to its end.
                    Err(_) => std::future::pending().await,
                },
                None => std::future::pending().await,
            }
        };
        let report = tokio::select! {
            biased;
            () = self.reports.closed() => return,
            why = aborted => Report::Ended(self.node, Err(why)),
            report = async {
                let _permit = permit.acquire().await;
                self.work(node_request, body).await
            } => report,
        };
        // Fails only if the client has disconnected.
        let _ = self.reports.send(report).await;
    }

    async fn work(&self, node_request: NodeRequest, body: Body) -> Report {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.headers_mut() = node_request.headers.clone();
        let response = match self
            .host
            .send(node_request.version, &node_request.target, request)
            .await
        {
            Ok(response) => response,
            Err(error) => return Report::Refused(self.node, Err(error)),
        };
        let (parts, body) = response.into_parts();
        if !parts.status.is_success() {
            let body = Limited::new(body, ERROR_MAX_BYTES).collect().await;
            let body = body.map(|whole| whole.to_bytes()).unwrap_or_default();
            return Report::Refused(
                self.node,
                Ok(EngineReply {
                    status: parts.status,
                    headers: parts.headers,
                    body,
                }),
            );
        }
        let _ = self.reports.send(Report::Began(self.node)).await;
        let mut outcome = tokio::select! {
            biased;
            outcome = self.forward_lines(body, node_request.follow.is_some()) => outcome,
            lost = self.host.lost() => Err(TransferError::Engine(lost)),
        };
        let follow = node_request.follow.as_ref().filter(|_| outcome.is_ok());
        let by_digest = follow.filter(|follow| follow.by_digest == node_request.target);
        if let Some(follow) = by_digest {
            outcome = follow
                .tag_on(&self.host)
                .await
                .map_err(TransferError::Engine);
        }
        if outcome.is_ok() {
            self.host.reread(ListKind::Images).await;
        }
        match follow.filter(|follow| by_digest.is_none() && !follow.is_done(&self.host)) {
            // The registry's tag has moved meanwhile.
            Some(follow) => {
                let node_request = NodeRequest {
                    target: follow.by_digest.clone(),
                    ..node_request.clone()
                };
                Box::pin(self.work(node_request, empty())).await
            }
            None => Report::Ended(self.node, outcome),
        }
    }

    /// Forwards progress lines. For all but the first node, which names the image, only layer progress and errors are
    /// forwarded.
    async fn forward_lines(
        &self,
        mut body: hyper::body::Incoming,
        follows: bool,
    ) -> Result<(), TransferError> {
        let mut buffer = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(TransferError::Interrupted)?;
            let Ok(part) = frame.into_data() else {
                continue;
            };
            buffer.extend_from_slice(&part);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line = buffer.split_to(end + 1).freeze();
                if follows && !progress::is_layer_or_error(&line) {
                    continue;
                }
                // The send fails if the client has disconnected. The whole task then ends.
                let _ = self.reports.send(Report::Line(self.node, line)).await;
            }
            if buffer.len() > LINE_MAX_BYTES {
                return Err(TransferError::OverlongLine);
            }
        }
        if !buffer.is_empty() {
            let _ = self
                .reports
                .send(Report::Line(self.node, buffer.freeze()))
                .await;
        }
        Ok(())
    }
}

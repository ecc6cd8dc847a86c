//! `POST /images/{name}/push`: a node that has the tag pushes it, or one that has the whole repository. If no node has
//! all of it, the tags are pushed one after the other, each by a node that has it.
//!
//! **Invariant**: the image pushed under a tag is the one that the cluster has for it.

use std::collections::VecDeque;
use std::sync::Arc;

use api_compat::json::view::View;
use api_compat::protocol::route::Operation;
use bytes::{Bytes, BytesMut};
use flotilla_engine::Host;
use flotilla_planner::access::dedication::Dedication;
use flotilla_planner::view::Image;
use flotilla_transport::{Body, BoxError, empty, full};
use futures_util::stream;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use super::errors::no_such_image;
use super::{repository, resolution};
use crate::Proxy;
use crate::forward::delayed_end::refresh_at_end;
use crate::forward::exchange::Exchange;
use crate::forward::reply::Outcome;
use crate::forward::{any_node, forward_progress, read_error, with_query};

/// The prefix of a push's first status line.
const HEADING: &str = "The push refers to repository ";
/// Maximum length of a progress line.
const LINE_MAX_BYTES: usize = 1 << 20;

/// Pushes a tag, or a whole repository.
pub(super) async fn push(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let name = exchange.name().to_owned();
    let query = exchange.query()?;
    let tags: Vec<String> = match query.text("tag") {
        "" => {
            let tags = repository::named(proxy, &name).map(|all| all.tags);
            tags.into_iter().flatten().collect()
        }
        tag => vec![format!("{name}:{tag}")],
    };
    let images: Vec<_> = tags
        .iter()
        .filter_map(|tag| Some((tag, resolution::resolve(proxy, tag)?)))
        .collect();
    let Some((_, first)) = images.first() else {
        return any_node::any_node(proxy, exchange).await;
    };
    let has_all = |host: &&Arc<Host>| {
        let mut all = images.iter();
        all.all(|(tag, image)| image.resolves_on(&host.images(), tag))
    };
    // The node gets the registry's password.
    let dedication = proxy.manager.view(Dedication::of);
    let owner = exchange.peer.caller.team.clone();
    let holders_of = |image: &Image| {
        let mut holders = proxy.fleet.hosts_of(&image.holders);
        holders.sort_by_key(|host| !dedication.admits(host.info.id, owner.as_ref()));
        holders
    };
    let holders = holders_of(first);
    let whole = holders.iter().find(has_all);
    // A node that has the image under another name gives the error.
    let whole = whole.or_else(|| holders.first().filter(|_| images.len() == 1));
    let guard = proxy.open.enter();
    if let Some(host) = whole {
        let target = with_query(Operation::ImagePush.target(&[&name]), exchange.raw_query());
        let reply = forward_progress(host, &target, exchange).await?;
        return Ok(reply.map(|body| refresh_at_end(body, Arc::clone(host), guard).boxed_unsync()));
    }
    let mut queue = VecDeque::new();
    for (tag, image) in &images {
        let has_image = |host: &&Arc<Host>| image.resolves_on(&host.images(), tag);
        let holders = holders_of(image);
        let host = holders.iter().find(has_image);
        let (Some(host), Some((_, tag))) = (host, tag.rsplit_once(':')) else {
            continue;
        };
        let mut query = query.clone();
        query.set("tag", tag);
        queue.push_back(TagPush {
            host: Arc::clone(host),
            target: with_query(Operation::ImagePush.target(&[&name]), &query.encode()),
            request: exchange.with_body(Bytes::new()),
        });
    }
    drop(exchange);
    let Some(first) = queue.pop_front() else {
        return Err(no_such_image(&name));
    };
    let reply = first.begin().await?;
    if !reply.status().is_success() {
        return Ok(reply);
    }
    Ok(reply.map(|body| {
        let pushes = Pushes {
            queue,
            body,
            buffer: BytesMut::new(),
            is_begun: false,
        };
        let progress = stream::unfold((pushes, guard), |(mut pushes, guard)| async move {
            let line = pushes.next().await?;
            Some((line.map(Frame::data), (pushes, guard)))
        });
        StreamBody::new(progress).boxed_unsync()
    }))
}

/// The push of one tag from one node.
struct TagPush {
    host: Arc<Host>,
    target: String,
    request: Exchange,
}

impl TagPush {
    async fn begin(self) -> Outcome {
        let reply = forward_progress(&self.host, &self.target, self.request).await?;
        // After a push, the image also has the registry's digest.
        Ok(reply.map(|body| refresh_at_end(body, self.host, ()).boxed_unsync()))
    }

    /// Returns the engine's progress stream. Errors become a progress line, since the response has already started.
    async fn progress(self) -> Body {
        let error = match self.begin().await {
            Ok(reply) if reply.status().is_success() => return reply.into_body(),
            Ok(refusal) => read_error(refusal).await.unwrap_or_else(|error| error),
            Err(error) => error,
        };
        full(error.stream_error_line())
    }
}

/// Several pushes as one stream. Like an engine's push, it names the repository once and ends at the first failure.
struct Pushes {
    queue: VecDeque<TagPush>,
    body: Body,
    /// The beginning of an incomplete line.
    buffer: BytesMut,
    is_begun: bool,
}

impl Pushes {
    async fn next(&mut self) -> Option<Result<Bytes, BoxError>> {
        loop {
            while let Some(line) = self.line() {
                let view = View::parse(line.trim_ascii()).ok();
                let field = |key: &str| view.map(|view| view.text_of(key)).unwrap_or_default();
                if !field("error").is_empty() {
                    self.queue.clear();
                }
                let is_heading = field("status").starts_with(HEADING);
                if !is_heading || !std::mem::replace(&mut self.is_begun, true) {
                    return Some(Ok(line));
                }
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(part) = frame.into_data() {
                        self.buffer.extend_from_slice(&part);
                    }
                }
                Some(Err(error)) => {
                    self.queue.clear();
                    self.body = empty();
                    return Some(Err(error));
                }
                None => self.body = self.queue.pop_front()?.progress().await,
            }
        }
    }

    /// Takes the next line: a complete one, or one that is too long.
    fn line(&mut self) -> Option<Bytes> {
        let end = memchr::memchr(b'\n', &self.buffer).map(|at| at + 1);
        let end =
            end.or_else(|| (self.buffer.len() > LINE_MAX_BYTES).then_some(self.buffer.len()))?;
        Some(self.buffer.split_to(end).freeze())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn merged_push_has_one_heading() {
        let line = |status: &str| format!("{{\"status\":\"{status}\"}}\r\n");
        let heading = line("The push refers to repository [reg/it]");
        let all = format!(
            "{heading}{}{heading}{}",
            line("Pushed"),
            line("2: digest: x")
        );
        for size in [7, 1000] {
            let parts: Vec<_> = all
                .as_bytes()
                .chunks(size)
                .map(Bytes::copy_from_slice)
                .collect();
            let frames = parts.into_iter().map(|part| Ok(Frame::data(part)));
            let mut pushes = Pushes {
                queue: VecDeque::new(),
                body: StreamBody::new(stream::iter(frames)).boxed_unsync(),
                buffer: BytesMut::new(),
                is_begun: false,
            };
            let mut progress = String::new();
            while let Some(line) = pushes.next().now_or_never().expect("all is here") {
                progress.push_str(std::str::from_utf8(&line.expect("no error")).expect("text"));
            }
            assert_eq!(
                progress,
                format!("{heading}{}{}", line("Pushed"), line("2: digest: x"))
            );
        }
    }
}

//! The last log lines of failed containers.
//!
//! **Invariant**: the engine is queried once per failure, however long a page stays open.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::stream::Decoder;
use flotilla_model::ContainerId;
use flotilla_model::history::{FailedTask, LogLine};
use flotilla_model::inventory::Container;
use http::Method;
use parking_lot::Mutex;

use super::visitor::Visitor;

/// Maximum number of cached failures.
const CACHE_SIZE: usize = 128;
/// Number of lines per failure.
const LINES: usize = 10;
/// Maximum log size per failure.
const MAX_BYTES: usize = 8 << 10;
/// Timeout for the engine.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Cached lines by container and exit time, newest first.
pub(super) type LastLines = Mutex<VecDeque<((ContainerId, Option<i64>), String)>>;

/// Returns a container's last lines, or an empty string for `None`.
pub(super) async fn last_lines(visitor: &Visitor, container: Option<&Arc<Container>>) -> String {
    let Some(end) = container.map(|one| (one.id, one.since.finished)) else {
        return String::new();
    };
    let cache = &visitor.proxy.dashboard.last_lines;
    if let Some((_, lines)) = cache.lock().iter().find(|(known, _)| *known == end) {
        return lines.clone();
    }
    let lines = read(visitor, end.0).await;
    let mut cache = cache.lock();
    cache.push_front((end, lines.clone()));
    cache.truncate(CACHE_SIZE);
    lines
}

/// Returns the last lines of a log that the cluster has kept.
pub(super) fn last_kept_lines(failed: &FailedTask) -> String {
    let lines = &failed.lines[failed.lines.len().saturating_sub(LINES)..];
    let text: String = lines.iter().map(LogLine::text).collect();
    text[text.ceil_char_boundary(text.len().saturating_sub(MAX_BYTES))..].to_owned()
}

async fn read(visitor: &Visitor, id: ContainerId) -> String {
    let target = format!("/containers/{id}/logs?stdout=1&stderr=1&tail={LINES}");
    let log = match tokio::time::timeout(TIMEOUT, visitor.call(Method::GET, &target, None)).await {
        Ok(Ok(log)) => without_frames(&log).unwrap_or_else(|| log.to_vec()),
        Ok(Err(error)) => format!("(no log: {})", error.message).into(),
        Err(_) => "(no log: its node did not respond)".into(),
    };
    String::from_utf8_lossy(&log[log.len().saturating_sub(MAX_BYTES)..]).into_owned()
}

/// Demultiplexes a log. Returns `None` for a TTY log, which has no frames.
fn without_frames(mut log: &[u8]) -> Option<Vec<u8>> {
    let mut decoder = Decoder::default();
    let mut text = Vec::new();
    while let Some(chunk) = decoder.next(&mut log).ok()? {
        text.extend_from_slice(chunk.bytes);
    }
    decoder.is_between_frames().then_some(text)
}

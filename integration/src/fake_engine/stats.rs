//! The response of a fake engine to `GET /containers/{id}/stats`: a container that uses a hundredth of a CPU and 8 MiB.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Interval, interval};

/// The pause between two samples of a stream.
const EVERY: Duration = Duration::from_secs(1);

/// One sample, or one each second.
#[derive(Debug)]
pub(super) struct Stats {
    id: String,
    left: u64,
    ticks: Interval,
}

impl Stats {
    pub(super) fn new(id: &str, query: Option<&str>) -> Self {
        let mut pairs = query.unwrap_or_default().split('&');
        let is_single = pairs.any(|pair| matches!(pair, "stream=0" | "stream=false"));
        Self {
            id: id.to_owned(),
            left: if is_single { 1 } else { u64::MAX },
            ticks: interval(EVERY),
        }
    }

    fn sample(&self) -> Value {
        let now = Timestamp::now();
        json!({
            "id": self.id,
            "read": now.to_string(),
            "preread": (now - EVERY).to_string(),
            "pids_stats": {"current": 1},
            "cpu_stats": cpu(now),
            "precpu_stats": cpu(now - EVERY),
            "memory_stats": {"usage": 8 << 20, "limit": 1 << 30},
            "networks": {"eth0": {"rx_bytes": 0, "tx_bytes": 0}},
        })
    }
}

fn cpu(at: Timestamp) -> Value {
    let nanos = at.as_microsecond() * 1000;
    json!({"cpu_usage": {"total_usage": nanos / 100}, "system_cpu_usage": nanos, "online_cpus": 1})
}

impl Body for Stats {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        ready!(self.ticks.poll_tick(cx));
        self.left -= 1;
        Poll::Ready(Some(Ok(Frame::data(format!("{}\n", self.sample()).into()))))
    }
}

//! Merges logs by timestamp.
//!
//! The oldest line is emitted once every log has a line ready. A followed log may stay idle forever, so it is awaited
//! only while it delivers its backlog. After that its lines are emitted as they arrive.
//!
//! **Invariant**: at most one line per log is buffered.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api_compat::swarm::task_logs::Line;
use futures_util::stream::BoxStream;
use tokio::time::{Instant, Sleep};

/// The time for which a followed log may keep the others waiting before it counts as caught up.
const WAIT_BUDGET: Duration = Duration::from_millis(250);
/// The budget regained per line. A backlog arrives faster than this, so it stays in order however long it is.
const WAIT_PER_LINE: Duration = Duration::from_millis(2);

/// The merged logs. `W` identifies a log's writer.
pub(super) struct Merged<W> {
    logs: Vec<Log<W>>,
    follows: bool,
}

struct Log<W> {
    writer: W,
    lines: BoxStream<'static, Line>,
    next: Option<Line>,
    has_ended: bool,
    wait: Wait,
}

/// How long the other logs wait for a log's next line.
enum Wait {
    /// Until it arrives: the log is not followed, so it ends.
    Always,
    /// For the rest of its budget, from the moment at which it has no line ready.
    Budget(Duration),
    /// Until the timer fires.
    Until(Pin<Box<Sleep>>),
    /// Not at all: the log has caught up.
    Never,
}

impl Wait {
    /// Returns true if the other logs still wait.
    fn is_pending(&mut self, context: &mut Context<'_>) -> bool {
        if let Self::Budget(left) = *self {
            *self = Self::Until(Box::pin(tokio::time::sleep(left)));
        }
        if let Self::Until(timer) = self
            && timer.as_mut().poll(context).is_ready()
        {
            *self = Self::Never;
        }
        !matches!(self, Self::Never)
    }

    fn line_arrived(&mut self) {
        let left = match self {
            Self::Always | Self::Never => return,
            Self::Budget(left) => *left,
            Self::Until(timer) => timer.deadline().saturating_duration_since(Instant::now()),
        };
        *self = Self::Budget(WAIT_BUDGET.min(left + WAIT_PER_LINE));
    }
}

impl<W> Log<W> {
    /// Returns true if the other logs have to wait for its next line.
    fn is_awaited(&mut self, context: &mut Context<'_>) -> bool {
        if self.next.is_some() || self.has_ended {
            return false;
        }
        match self.lines.as_mut().poll_next(context) {
            Poll::Pending => return self.wait.is_pending(context),
            Poll::Ready(line) => self.next = line,
        }
        self.wait.line_arrived();
        self.has_ended = self.next.is_none();
        false
    }
}

impl<W: Clone> Merged<W> {
    pub(super) fn new(follows: bool) -> Self {
        Self {
            logs: Vec::new(),
            follows,
        }
    }

    /// Adds a log.
    pub(super) fn add(&mut self, writer: W, lines: BoxStream<'static, Line>) {
        self.logs.push(Log {
            writer,
            lines,
            next: None,
            has_ended: false,
            wait: match self.follows {
                true => Wait::Budget(WAIT_BUDGET),
                false => Wait::Always,
            },
        });
    }

    /// Returns true if no log is left.
    pub(super) fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Returns the next line and its writer, or `None` once all logs have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<(W, Line)> {
        std::future::poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<(W, Line)>> {
        let mut awaits = false;
        for log in &mut self.logs {
            awaits |= log.is_awaited(context);
        }
        self.logs.retain(|log| !log.has_ended);
        if self.logs.is_empty() {
            return Poll::Ready(None);
        }
        let with_line = self.logs.iter_mut().filter(|log| log.next.is_some());
        let oldest = with_line.min_by_key(|log| log.next.as_ref().map(|line| line.at));
        let Some(oldest) = oldest.filter(|_| !awaits) else {
            return Poll::Pending;
        };
        let line = oldest.next.take();
        Poll::Ready(line.map(|line| (oldest.writer.clone(), line)))
    }
}

#[cfg(test)]
mod tests {
    use api_compat::protocol::stream::Stream as Output;
    use futures_util::{StreamExt as _, stream};

    use super::*;

    /// Returns a log with lines at these seconds.
    fn log(seconds: &[u8]) -> BoxStream<'static, Line> {
        let line = |second: &u8| {
            let line = format!("2026-01-02T03:04:{second:02}Z  x\n");
            Line::read(Output::Stdout, line.into_bytes())
        };
        let lines: Vec<_> = seconds.iter().map(line).collect();
        stream::iter(lines).boxed()
    }

    async fn order(mut merged: Merged<u8>, count: usize) -> Vec<u8> {
        let mut order = Vec::new();
        while order.len() < count {
            match merged.next().await {
                Some((writer, _)) => order.push(writer),
                None => break,
            }
        }
        order
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_ordered_by_timestamp() {
        let mut merged = Merged::new(false);
        merged.add(1, log(&[1, 4, 5]));
        merged.add(2, log(&[2, 3, 6]));
        merged.add(3, log(&[]));
        assert_eq!(order(merged, 9).await, [1, 2, 2, 1, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_followed_log_delays_others_only_briefly() {
        let mut merged = Merged::new(true);
        merged.add(1, log(&[1, 4]).chain(stream::pending()).boxed());
        merged.add(2, log(&[2]).chain(stream::pending()).boxed());
        merged.add(3, stream::pending().boxed());
        assert_eq!(order(merged, 3).await, [1, 2, 1]);
    }

    /// Returns a followed log whose lines arrive one by one, as an engine sends them.
    fn paced(seconds: &[u8], pause: Duration) -> BoxStream<'static, Line> {
        let lines = log(seconds).then(move |line| async move {
            tokio::time::sleep(pause).await;
            line
        });
        lines.chain(stream::pending()).boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_or_slow_log_does_not_throttle_a_busy_one() {
        // The slow one has a clock that is behind, so each of its lines would come first.
        for other in [&[][..], &[1; 1000]] {
            let mut merged = Merged::new(true);
            merged.add(1, paced(&[9; 1000], Duration::from_millis(1)));
            merged.add(2, paced(other, Duration::from_millis(90)));
            let began = Instant::now();
            let order = order(merged, 1000).await;
            assert!(order.iter().filter(|writer| **writer == 1).count() > 950);
            assert!(began.elapsed() < Duration::from_secs(3));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_backlog_stays_in_order_beside_a_quiet_log() {
        let mut merged = Merged::new(true);
        merged.add(1, paced(&[1; 1000], Duration::from_millis(1)));
        merged.add(2, paced(&[2], Duration::from_millis(1)));
        merged.add(3, stream::pending().boxed());
        assert_eq!(order(merged, 1001).await.last(), Some(&2));
    }
}

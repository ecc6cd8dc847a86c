//! Polls a self-woken task again immediately, bypassing the scheduler.
//!
//! A connection that forwards a body wakes itself forevery chunk, as one half drains the buffer and the other fills it.
//! Requeuing the task and waking another thread costs more than processing the chunk.
//!
//! **Invariant**: no wakeup is lost, and a task that keeps waking itself still yields.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Maximum number of consecutive polls before yielding.
const MAX_POLLS: usize = 32;

/// A future that is polled again immediately if it wakes itself.
pub(crate) struct Repoll<F> {
    inner: F,
    state: Arc<WakeState>,
    waker: Waker,
}

/// A task's wakeup state.
#[derive(Default)]
struct WakeState {
    polling: AtomicBool,
    woken: AtomicBool,
    scheduler: AtomicWaker,
}

impl<F> Repoll<F> {
    pub(crate) fn new(inner: F) -> Self {
        let state = Arc::<WakeState>::default();
        Self {
            inner,
            waker: Waker::from(Arc::clone(&state)),
            state,
        }
    }
}

impl Wake for WakeState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The order matters, and `poll` has the reverse: one of the two always sees the other's write.
        self.woken.store(true, Ordering::SeqCst);
        if !self.polling.load(Ordering::SeqCst) {
            self.scheduler.wake();
        }
    }
}

impl<F: Future + Unpin> Future for Repoll<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        this.state.scheduler.register(cx.waker());
        for _ in 0..MAX_POLLS {
            this.state.woken.store(false, Ordering::SeqCst);
            this.state.polling.store(true, Ordering::SeqCst);
            let polled = Pin::new(&mut this.inner).poll(&mut Context::from_waker(&this.waker));
            this.state.polling.store(false, Ordering::SeqCst);
            if polled.is_ready() || !this.state.woken.load(Ordering::SeqCst) {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake, Waker};

    use super::{MAX_POLLS, Repoll};

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Polls a task once that wakes itself `wakes` times. Returns the number of polls, the number of times its
    /// scheduler was woken, and whether it finished.
    fn poll_once(wakes: usize) -> (usize, usize, bool) {
        let count = Arc::<Count>::default();
        let waker = Waker::from(Arc::clone(&count));
        let mut polls = 0;
        let mut future = Repoll::new(Box::pin(poll_fn(|cx| {
            polls += 1;
            if polls > wakes {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })));
        let polled = std::pin::Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
        drop(future);
        (polls, count.0.load(Ordering::SeqCst), polled.is_ready())
    }

    #[test]
    fn self_woken_task_is_polled_again_immediately() {
        assert_eq!(poll_once(3), (4, 0, true));
    }

    #[test]
    fn endlessly_self_waking_task_yields() {
        assert_eq!(poll_once(usize::MAX), (MAX_POLLS, 1, false));
    }

    #[test]
    fn a_wake_between_polls_reaches_the_scheduler() {
        let count = Arc::<Count>::default();
        let waker = Waker::from(Arc::clone(&count));
        let mut inner: Option<Waker> = None;
        let mut future = Repoll::new(Box::pin(poll_fn(|cx| {
            inner = Some(cx.waker().clone());
            Poll::<()>::Pending
        })));
        let polled = std::pin::Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        drop(future);
        inner.expect("it was polled").wake();
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
    }
}

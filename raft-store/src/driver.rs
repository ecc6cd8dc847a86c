//! Executes the core's outputs: writes to disk, applies commands and replies to callers. Runs on a thread or step by
//! step.
//!
//! **Invariant**: whenever the store stops, every waiting caller receives the reason.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::time::{Duration, Instant};

use crate::watch;
use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::conf_change::ChangeRequest;
use crate::core::{Committed, Core, End, Input, Now, Output, Proposal, Reply, Ticket};
use crate::disk::Disk;
use crate::log::{BlobChange, MemberId, Payload, Snapshot, Stored, Write};
use crate::machine::{Blob, BlobId, Machine};
use crate::membership::Change;
use crate::message::Message;
use crate::status::Status;
use crate::store::{Applied, ChangeError, Ended, Options, ProposeError};
use crate::transport::Transport;
use crate::worker::{BlobRequest, Job, JobResult, Worker};

/// A request from a handle to the driver. The permit reserves a queue slot and is released when the request is
/// dequeued.
pub(crate) enum Work {
    Propose {
        request_id: [u8; 16],
        command: Bytes,
        blobs: Vec<Blob>,
        deadline: Instant,
        responder: oneshot::Sender<Result<Applied, ProposeError>>,
        permit: OwnedSemaphorePermit,
    },
    Read {
        deadline: Instant,
        responder: oneshot::Sender<Result<u64, ProposeError>>,
        permit: OwnedSemaphorePermit,
    },
    Blob(BlobRequest),
    Change {
        changes: Vec<Change>,
        deadline: Instant,
        responder: oneshot::Sender<Result<(), ChangeError>>,
        permit: OwnedSemaphorePermit,
    },
    HandOver {
        permit: OwnedSemaphorePermit,
    },
    /// A message from another member. Messages have their own permits, so that callers cannot starve them.
    Deliver {
        message: Message,
        permit: OwnedSemaphorePermit,
    },
    /// A result from the disk thread.
    Disk(JobResult),
    Stop,
}

/// The state that the driver shares with the handles.
pub(crate) struct Published<V> {
    pub(crate) view: ArcSwap<V>,
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) ended: watch::Sender<Option<Ended>>,
    pub(crate) slots: Arc<Semaphore>,
    /// Queue slots for messages from other members.
    pub(crate) inbox: Arc<Semaphore>,
    /// Wakes a stepper when a request is enqueued. A driver thread blocks on the queue instead.
    pub(crate) enqueued: Notify,
}

enum Waiter {
    Propose(oneshot::Sender<Result<Applied, ProposeError>>),
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    Change(oneshot::Sender<Result<(), ChangeError>>),
}

impl Waiter {
    /// Replies with an error, unless the caller is gone.
    fn fail(self, error: ProposeError) {
        match self {
            Self::Propose(responder) => drop(responder.send(Err(error))),
            Self::Read(responder) => drop(responder.send(Err(error))),
            Self::Change(responder) => drop(responder.send(Err(error.into()))),
        }
    }
}

/// Where slow work runs.
pub(crate) enum Executor {
    /// On background threads, which send their results to this queue.
    Background(SyncSender<Work>),
    /// On the driver's thread, between steps.
    Inline,
}

/// The longest time to wait for more proposals to batch.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(2);
/// Batches up to this size wait as long as a write takes. Larger ones gain less from growing, and wait less.
const SMALL_BATCH: u32 = 8;
/// The time allowed for pending requests to finish after a stop request.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(2);

pub(crate) struct Driver<M: Machine, D> {
    core: Core,
    machine: M,
    disk: Worker<D>,
    transport: Box<dyn Transport>,
    published: Arc<Published<M::View>>,
    waiters: BTreeMap<Ticket, Waiter>,
    next_ticket: Ticket,
    /// The next batch, which is not in the log yet.
    proposals: Vec<Proposal>,
    /// Blob changes from applied commands, deferred to the next write. Until then they can be replayed from the log.
    blobs: Vec<BlobChange>,
    /// The blob changes of the write in progress.
    blobs_in_flight: Vec<BlobChange>,
    /// When the write in progress started.
    write_started: Now,
    /// The duration of the last write.
    write_duration: Duration,
    /// The number of callers in the last batch of replies.
    last_batch_size: usize,
    /// Whether the last write failed because the disk was full.
    stalled: bool,
    /// The snapshot in progress.
    snapshot: Option<(u64, Receiver<Bytes>)>,
    executor: Executor,
    start: Instant,
    next_tick: Now,
    /// The leader and term that were last published.
    leadership: (Option<MemberId>, u64),
    /// The shutdown deadline, once a stop has been requested.
    stop: Option<Now>,
    options: Options,
}

impl<M: Machine, D: Disk> Driver<M, D> {
    pub(crate) fn new(
        core: Core,
        machine: M,
        disk: D,
        transport: Box<dyn Transport>,
        published: Arc<Published<M::View>>,
        options: Options,
    ) -> Self {
        let start = (options.clock)();
        Self {
            core,
            machine,
            disk: Worker::Inline(disk),
            transport,
            published,
            waiters: BTreeMap::new(),
            next_ticket: 0,
            proposals: Vec::new(),
            blobs: Vec::new(),
            blobs_in_flight: Vec::new(),
            write_started: Duration::ZERO,
            write_duration: Duration::ZERO,
            last_batch_size: 0,
            stalled: false,
            snapshot: None,
            executor: Executor::Inline,
            start,
            next_tick: options.tick,
            leadership: (None, 0),
            stop: None,
            options,
        }
    }

    /// Replays the stored log up to the known commit index. A single voter also elects itself, which commits the rest.
    pub(crate) fn recover(&mut self) -> Result<(), Ended> {
        catch_panic(|| {
            self.step(Input::Tick)?;
            // Committed entries must be applied before an election, so it may take a second tick.
            if self.core.is_alone() && !self.core.status().is_leader() {
                self.step(Input::Tick)?;
            }
            // The store is unusable if the election cannot be persisted.
            if self.stalled {
                return Err(Ended::Failed("no space left on the disk".to_owned()));
            }
            Ok(())
        })
    }

    /// Runs until the store is stopped, loses its last handle or fails. Background threads report to `results`.
    pub(crate) fn run(mut self, queue: &Receiver<Work>, results: SyncSender<Work>) {
        self.executor = Executor::Background(results);
        let ended = catch_panic(|| self.serve(queue))
            .err()
            .unwrap_or(Ended::Shutdown);
        self.end(ended);
    }

    /// Stops the store and sends the reason to every waiting caller.
    pub(crate) fn end(self, ended: Ended) {
        if let Ended::Failed(reason) = &ended {
            tracing::error!(reason, "the store stopped");
        }
        let Self {
            disk,
            published,
            waiters,
            ..
        } = self;
        // Close the disk first: a caller may reopen it as soon as it is notified.
        disk.close();
        published.ended.send_replace(Some(ended.clone()));
        published.slots.close();
        published.inbox.close();
        for waiter in waiters.into_values() {
            waiter.fail(ProposeError::Stopped(ended.clone()));
        }
        // Requests that are still in the queue are dropped with it. Their callers read `ended`.
    }

    fn serve(&mut self, queue: &Receiver<Work>) -> Result<(), Ended> {
        loop {
            let timeout = self.until_next_tick();
            let first = match queue.recv_timeout(timeout) {
                Ok(work) => Some(work),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            let delay = match self.core.is_replicating() {
                // Proposals wait for that commit anyway.
                true => Duration::ZERO,
                false => batch_delay(self.last_batch_size, self.write_duration),
            };
            if self.run_once(drain_batch(first, queue, delay))?.is_break() {
                return Ok(());
            }
        }
    }

    /// Returns the time until the next tick.
    pub(crate) fn until_next_tick(&self) -> Duration {
        self.next_tick.saturating_sub(self.now())
    }

    /// Sets the tick interval.
    pub(crate) fn set_tick(&mut self, tick: Duration) {
        self.options.tick = tick;
        self.next_tick = self.next_tick.min(self.now() + tick);
    }

    /// Runs one iteration for a [`Stepper`](crate::Stepper), catching panics.
    pub(crate) fn run_once_guarded(
        &mut self,
        queue: &Receiver<Work>,
    ) -> Result<ControlFlow<()>, Ended> {
        let mut flow = ControlFlow::Continue(());
        catch_panic(|| {
            flow = self.run_once(std::iter::from_fn(|| queue.try_recv().ok()))?;
            Ok(())
        })?;
        Ok(flow)
    }

    /// Handles at most one batch of requests, and the tick if it is due. Breaks when shutdown is complete.
    fn run_once(&mut self, requests: impl Iterator<Item = Work>) -> Result<ControlFlow<()>, Ended> {
        self.poll_snapshot()?;
        for work in requests.take(self.options.batch.max(1)) {
            match work {
                Work::Propose {
                    request_id,
                    command,
                    blobs,
                    deadline,
                    responder,
                    permit,
                } => {
                    drop(permit);
                    let ticket = self.register(Waiter::Propose(responder));
                    if self.proposals.len() >= self.options.batch {
                        self.propose_batch()?;
                    }
                    self.proposals.push(Proposal {
                        ticket,
                        request_id,
                        command,
                        blobs,
                        deadline: self.since_start(deadline),
                    });
                }
                Work::Read {
                    deadline,
                    responder,
                    permit,
                } => {
                    drop(permit);
                    let ticket = self.register(Waiter::Read(responder));
                    let deadline = self.since_start(deadline);
                    self.step(Input::Read { ticket, deadline })?;
                }
                Work::Blob(request) => self.blob(request)?,
                Work::Change {
                    changes,
                    deadline,
                    responder,
                    permit,
                } => {
                    drop(permit);
                    let ticket = self.register(Waiter::Change(responder));
                    let deadline = self.since_start(deadline);
                    self.propose_batch()?;
                    self.step(Input::Change(ChangeRequest {
                        ticket,
                        changes,
                        deadline,
                    }))?;
                }
                Work::HandOver { permit } => {
                    drop(permit);
                    self.propose_batch()?;
                    self.step(Input::HandOver)?;
                }
                Work::Deliver { message, permit } => {
                    drop(permit);
                    self.step(Input::Message(message))?;
                }
                Work::Disk(done) => {
                    self.disk.record_result(&done);
                    let input = self.complete_job(done)?;
                    self.step(input)?;
                }
                Work::Stop => {
                    self.stop.get_or_insert(self.now() + SHUTDOWN_GRACE_PERIOD);
                }
            }
        }
        // Group commit: a batch costs every member messages and a write, so the next one collects proposals until this one
        // is committed. The tick limits that wait on a slow network.
        if !self.core.is_replicating() || self.now() >= self.next_tick {
            self.propose_batch()?;
        }
        let now = self.now();
        if let Some(limit) = self.stop
            && (self.waiters.is_empty() || now >= limit)
        {
            return Ok(ControlFlow::Break(()));
        }
        if now >= self.next_tick {
            self.step(Input::Tick)?;
            self.next_tick = now + self.options.tick;
            self.publish_status();
        }
        Ok(ControlFlow::Continue(()))
    }

    fn propose_batch(&mut self) -> Result<(), Ended> {
        if self.proposals.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.proposals);
        self.step(Input::Propose(batch))
    }

    fn since_start(&self, time: Instant) -> Now {
        time.saturating_duration_since(self.start)
    }

    fn register(&mut self, waiter: Waiter) -> Ticket {
        self.next_ticket += 1;
        self.waiters.insert(self.next_ticket, waiter);
        self.next_ticket
    }

    fn now(&self) -> Now {
        self.since_start((self.options.clock)())
    }

    /// Handles one input and everything that follows from it.
    fn step(&mut self, input: Input) -> Result<(), Ended> {
        let mut outputs: VecDeque<_> = self.core.step(self.now(), input).into();
        while let Some(output) = outputs.pop_front() {
            let done = match output {
                Output::Persist(write) => self.persist(write)?,
                Output::Load(load) => self.disk.start(Job::Load(load)),
                Output::Send(message) => {
                    let to = message.to;
                    if !self.transport.send(message) {
                        outputs.extend(self.core.step(self.now(), Input::Unreachable(to)));
                    }
                    None
                }
                Output::Apply(committed) => {
                    self.apply(committed)?;
                    None
                }
                Output::Restore(snapshot) => {
                    self.restore(&snapshot)?;
                    None
                }
                Output::Snapshot(index) => {
                    self.begin_snapshot(index)?;
                    None
                }
                Output::Reply(ticket, reply) => {
                    self.reply(ticket, reply);
                    None
                }
                Output::End(End::Removed) => return Err(Ended::Removed),
                Output::End(reason) => return Err(Ended::Failed(reason.to_string())),
            };
            if let Some(done) = done {
                let input = self.complete_job(done)?;
                outputs.extend(self.core.step(self.now(), input));
            }
        }
        if self.leadership != self.core.leadership() {
            self.publish_status();
        }
        Ok(())
    }

    fn publish_status(&mut self) {
        self.leadership = self.core.leadership();
        let status = self.core.status();
        if *self.published.status.borrow() != status {
            self.published.status.send_replace(status);
        }
    }

    /// Performs a write, or submits it to the disk thread.
    fn persist(&mut self, mut write: Box<Write>) -> Result<Option<JobResult>, Ended> {
        if write.install.is_some() {
            // The blobs come with the snapshot.
            self.blobs.clear();
        }
        write.blobs = std::mem::take(&mut self.blobs);
        self.blobs_in_flight.clone_from(&write.blobs);
        if let Executor::Background(results) = &self.executor
            && !self.core.is_alone()
        {
            self.disk.spawn_thread(results, self.options.queue.get())?;
        }
        self.write_started = self.now();
        Ok(self.disk.start(Job::Write(write)))
    }

    /// Converts the result of a disk job to an input for the core.
    fn complete_job(&mut self, done: JobResult) -> Result<Input, Ended> {
        match done {
            JobResult::Written(sequence) => {
                self.blobs_in_flight.clear();
                self.write_duration = self.now().saturating_sub(self.write_started);
                if std::mem::take(&mut self.stalled) {
                    tracing::info!("the log's disk is no longer full");
                }
                Ok(Input::Persisted(sequence))
            }
            JobResult::DiskFull(sequence, error) => {
                self.blobs_in_flight.append(&mut self.blobs);
                std::mem::swap(&mut self.blobs_in_flight, &mut self.blobs);
                if !std::mem::replace(&mut self.stalled, true) {
                    tracing::error!(%error, "the log's disk is full; commits are suspended");
                }
                Ok(Input::NoRoom(sequence))
            }
            JobResult::Loaded(load, content) => Ok(Input::Loaded(load, content)),
            JobResult::Failed(reason) => Err(Ended::Failed(reason)),
        }
    }

    /// Restores the state machine from a snapshot.
    fn restore(&mut self, snapshot: &Snapshot) -> Result<(), Ended> {
        restore_machine(&mut self.machine, snapshot)?;
        // The snapshot's sender has already deleted these blobs.
        self.machine.released();
        self.published.view.store(Arc::new(self.machine.view()));
        self.published.applied.send_replace(snapshot.index);
        Ok(())
    }

    fn apply(&mut self, committed: Vec<Committed>) -> Result<(), Ended> {
        let mut replies = Vec::with_capacity(committed.len());
        let mut last = 0;
        for Committed { entry, ticket } in committed {
            last = entry.index;
            let (command, blobs) = match entry.payload {
                Payload::Empty | Payload::Members(_) => continue,
                Payload::Command { command, blobs, .. } => (command, blobs),
            };
            let machine = &mut self.machine;
            let apply = || (machine.apply(last, &command), machine.released());
            let (outcome, released) = catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| {
                let reason = panic_text(panic.as_ref());
                Ended::Failed(format!(
                    "the state machine panicked on entry {last}: {reason}"
                ))
            })?;
            self.blobs.extend(blobs.into_iter().map(BlobChange::Put));
            self.blobs
                .extend(released.into_iter().map(BlobChange::Delete));
            let applied = Applied {
                index: last,
                outcome,
            };
            replies.extend(ticket.map(|ticket| (ticket, applied)));
        }
        // Publish the view before replying, so that callers read their own writes.
        self.published.view.store(Arc::new(self.machine.view()));
        self.published.applied.send_replace(last);
        self.last_batch_size = replies.len();
        for (ticket, applied) in replies {
            if let Some(Waiter::Propose(responder)) = self.waiters.remove(&ticket) {
                let _ = responder.send(Ok(applied));
            }
        }
        Ok(())
    }

    fn blob(&mut self, request: BlobRequest) -> Result<(), Ended> {
        let unwritten = self.blobs_in_flight.iter().chain(&self.blobs);
        match latest_value(unwritten, request.id) {
            Some(blob) => drop(request.responder.send(Ok(blob))),
            None => {
                if let Some(JobResult::Failed(reason)) = self.disk.start(Job::Blob(request)) {
                    return Err(Ended::Failed(reason));
                }
            }
        }
        Ok(())
    }

    /// Starts to encode a snapshot from the current view, which is immutable.
    fn begin_snapshot(&mut self, index: u64) -> Result<(), Ended> {
        let view = self.published.view.load_full();
        let (done, snapshot) = sync_channel(1);
        let build = move || {
            // The store may have stopped meanwhile.
            let _ = done.send(M::snapshot(&view));
        };
        match self.executor {
            Executor::Inline => build(),
            Executor::Background(_) => {
                std::thread::Builder::new()
                    .name("raft-store-snapshot".to_owned())
                    .spawn(build)
                    .map_err(|error| Ended::Failed(format!("cannot start a thread: {error}")))?;
            }
        }
        self.snapshot = Some((index, snapshot));
        Ok(())
    }

    fn poll_snapshot(&mut self) -> Result<(), Ended> {
        let Some((index, snapshot)) = &self.snapshot else {
            return Ok(());
        };
        let index = *index;
        match snapshot.try_recv() {
            Ok(data) => {
                self.snapshot = None;
                self.step(Input::Snapshot { index, data })
            }
            Err(TryRecvError::Empty) => Ok(()),
            Err(TryRecvError::Disconnected) => Err(Ended::Failed(format!(
                "the state machine panicked while encoding the snapshot at entry {index}"
            ))),
        }
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        let Some(waiter) = self.waiters.remove(&ticket) else {
            return;
        };
        let error = match reply {
            Reply::Changed | Reply::Busy | Reply::Refused(_) => {
                if let Waiter::Change(responder) = waiter {
                    // The caller may read the status immediately.
                    self.publish_status();
                    let _ = responder.send(match reply {
                        Reply::Busy => Err(ChangeError::Busy),
                        Reply::Refused(refusal) => Err(ChangeError::Refused(refusal)),
                        _ => Ok(()),
                    });
                }
                return;
            }
            Reply::NotLeader { hint } => ProposeError::NotLeader { hint },
            Reply::Expired => ProposeError::Expired,
            Reply::Unknown => ProposeError::Unknown,
            Reply::NoRoom { logged } => ProposeError::NoRoom { logged },
            Reply::ReadAt(index) => {
                if let Waiter::Read(responder) = waiter {
                    let _ = responder.send(Ok(index));
                }
                return;
            }
        };
        waiter.fail(error);
    }
}

/// Restores the state machine and builds the core from the stored state. Also returns the snapshot's index.
pub(crate) fn restore<M: Machine>(
    machine: &mut M,
    stored: Stored,
    build: impl FnOnce(&Stored) -> Core,
) -> Result<(Core, u64), Ended> {
    let mut restored = None;
    catch_panic(|| {
        let mut index = 0;
        if let Some(snapshot) = &stored.snapshot {
            index = snapshot.index;
            restore_machine(machine, snapshot)?;
        }
        restored = Some((build(&stored), index));
        Ok(())
    })?;
    restored.ok_or(Ended::Shutdown)
}

pub(crate) fn restore_machine<M: Machine>(
    machine: &mut M,
    snapshot: &Snapshot,
) -> Result<(), Ended> {
    let index = snapshot.index;
    machine.restore(&snapshot.data).map_err(|error| {
        let text = format!("the snapshot at entry {index} cannot be decoded: {error}");
        Ended::Failed(text)
    })
}

/// Returns how long to wait for more proposals, given the callers and the write of the last batch. Callers that get
/// replies together tend to propose again together; without a delay, the first would get its own write and hold up the rest.
fn batch_delay(callers: usize, write: Duration) -> Duration {
    match u32::try_from(callers).unwrap_or(u32::MAX) {
        0 | 1 => Duration::ZERO,
        callers => (write * SMALL_BATCH / callers.max(SMALL_BATCH)).min(MAX_BATCH_DELAY),
    }
}

/// Drains the queue. If it held proposals, sleeps once for `delay` and drains it again.
fn drain_batch(
    first: Option<Work>,
    queue: &Receiver<Work>,
    delay: Duration,
) -> impl Iterator<Item = Work> {
    let is_proposal = |work: &Work| matches!(work, Work::Propose { .. });
    let mut has_proposals = first.as_ref().is_some_and(is_proposal);
    let mut delay = Some(delay);
    let more = std::iter::from_fn(move || {
        let next = queue.try_recv().ok().or_else(|| {
            std::thread::sleep(delay.take().filter(|_| has_proposals)?);
            queue.try_recv().ok()
        });
        has_proposals |= next.as_ref().is_some_and(is_proposal);
        next
    });
    first.into_iter().chain(more)
}

/// Returns a blob's value after these changes, or `None` if they do not affect it.
fn latest_value<'a>(
    changes: impl DoubleEndedIterator<Item = &'a BlobChange>,
    id: BlobId,
) -> Option<Option<Bytes>> {
    changes.rev().find_map(|change| match change {
        BlobChange::Put(blob) => (blob.id == id).then(|| Some(blob.bytes.clone())),
        BlobChange::Delete(deleted) => (*deleted == id).then_some(None),
    })
}

/// Runs a closure and turns a panic into an error.
pub(crate) fn catch_panic(run: impl FnOnce() -> Result<(), Ended>) -> Result<(), Ended> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        Err(Ended::Failed(format!(
            "the store panicked: {}",
            panic_text(panic.as_ref())
        )))
    })
}

pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// The default tick interval.
pub(crate) const TICK: Duration = Duration::from_millis(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_callers_wait_for_a_batch_and_never_for_long() {
        let micros =
            |callers, write| batch_delay(callers, Duration::from_micros(write)).as_micros();
        assert_eq!([1, 2, 8, 64].map(|it| micros(it, 800)), [0, 800, 800, 100]);
        assert_eq!(micros(2, 1_000_000), 2000);
    }
}

//! The handle to a store: propose, read, wait, stop.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::watch;
use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout_at;

use crate::core::{Compaction, Core};
use crate::disk::Disk;
use crate::driver::{Driver, Published, TICK, Work, restore};
use crate::log::MemberId;
use crate::machine::{Blob, BlobId, Machine};
use crate::membership::{Change, Refusal};
use crate::message::Message;
use crate::status::Status;
use crate::stepper::Stepper;
use crate::transport::{NoTransport, Transport};
use crate::worker::{BlobRequest, MAX_RESULTS};

/// The maximum number of queued messages from other members.
const INBOX_CAPACITY: usize = 128;
/// The interval at which a leadership transfer is retried.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// The time allowed for a leadership transfer during shutdown.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Settings of a store.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The capacity of the request queue. Callers wait while it is full.
    pub queue: NonZeroUsize,
    /// Maximum number of proposals that share one write.
    pub batch: usize,
    /// The interval of Raft's logical clock.
    pub tick: Duration,
    /// Size limit of one command in bytes, including its blobs.
    pub command_bytes: usize,
    /// The thresholds for log compaction.
    pub compaction: Compaction,
    /// The clock for deadlines.
    pub clock: fn() -> Instant,
}

impl Options {
    /// Returns the default settings, with this clock for deadlines.
    pub fn new(clock: fn() -> Instant) -> Self {
        const QUEUE: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
        Self {
            queue: QUEUE,
            batch: 256,
            tick: TICK,
            command_bytes: 8 << 20,
            compaction: Compaction::default(),
            clock,
        }
    }
}

/// A command that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Its index in the log.
    pub index: u64,
    /// The state machine's result.
    pub outcome: Bytes,
}

/// The reason why a store stopped.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Ended {
    /// Stopped on request.
    #[display("it was shut down")]
    Shutdown,
    /// Removed from the cluster. The member can rejoin with an empty disk and a new ID.
    #[display("this member was removed from the cluster")]
    Removed,
    /// Stopped by an error.
    Failed(String),
}

/// An error proposing a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader. The command has no effect.
    #[error("this manager is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        hint: Option<MemberId>,
    },
    /// The deadline passed before the command was appended. It has no effect.
    #[error("the store was too busy to accept the command in time")]
    Expired,
    /// The deadline passed before the outcome was known. The command may still commit.
    #[error("the outcome of the command is not known yet")]
    Unknown,
    /// The disk of this manager is full.
    #[error("the disk of this manager is full: {}", if *logged { "the command may take effect once space is freed" } else { "the command was not logged" })]
    NoRoom {
        /// Whether the command was appended, in which case it may still commit.
        logged: bool,
    },
    /// The command exceeds the size limit and was not appended.
    #[error("a command of {bytes} bytes is too large: the limit is {limit}")]
    TooLarge {
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The store has stopped. The outcome of commands that it had accepted is unknown.
    #[error("the store has stopped: {0}")]
    Stopped(Ended),
}

/// An error changing the membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another change is in progress.
    #[error("another membership change is in progress: try again")]
    Busy,
    /// The change is invalid.
    #[error(transparent)]
    Refused(Refusal),
    /// The change was not appended, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// An error reading a blob.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// The deadline passed.
    #[error("the store was too busy to read in time")]
    Late,
    /// The disk failed to read it.
    #[error("cannot read from the log's disk: {reason}")]
    Unreadable {
        /// The disk's error.
        reason: String,
    },
    /// The store has stopped.
    #[error("the store has stopped: {0}")]
    Stopped(Ended),
}

/// An error waiting for an index to be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The deadline passed.
    #[error("entry {index} was not applied in time")]
    Late {
        /// The index.
        index: u64,
    },
    /// The store has stopped.
    #[error("the store has stopped: {0}")]
    Stopped(Ended),
}

/// A cloneable handle to the log. Calling [`Store::shutdown`] or dropping the last handle stops the driver thread.
#[derive(derive_more::Debug)]
#[debug("Store {{ applied: {:?}, .. }}", self.applied())]
pub struct Store<M: Machine> {
    shared: Arc<Shared<M::View>>,
}

struct Shared<V> {
    queue: SyncSender<Work>,
    published: Arc<Published<V>>,
    stopping: AtomicBool,
    command_bytes: usize,
    clock: fn() -> Instant,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl<V: Send + Sync + 'static> Shared<V> {
    /// Loads and replays the log. The caller must run the returned driver.
    fn prepare<M: Machine<View = V>, D: Disk>(
        member: MemberId,
        mut machine: M,
        mut disk: D,
        transport: Box<dyn Transport>,
        options: Options,
    ) -> io::Result<(Self, Driver<M, D>, Receiver<Work>)> {
        let stored = disk.load()?;
        if let Some(identity) = stored.identity
            && identity.member != member
        {
            let owner = identity.member;
            return Err(io::Error::other(format!(
                "this is the log of member {owner}, not of {member}"
            )));
        }
        let incarnation = RandomState::new().hash_one(member);
        let build = |stored: &_| Core::new(member, stored, options.compaction, incarnation);
        let (core, restored) = restore(&mut machine, stored, build)
            .map_err(|ended| io::Error::other(ended.to_string()))?;
        let published = Arc::new(Published {
            view: ArcSwap::from_pointee(machine.view()),
            applied: watch::Sender::new(restored),
            status: watch::Sender::new(core.status()),
            ended: watch::Sender::new(None),
            slots: Arc::new(Semaphore::new(options.queue.get())),
            inbox: Arc::new(Semaphore::new(INBOX_CAPACITY)),
            enqueued: Notify::new(),
        });
        let mut driver = Driver::new(
            core,
            machine,
            disk,
            transport,
            Arc::clone(&published),
            options,
        );
        driver
            .recover()
            .map_err(|ended| io::Error::other(ended.to_string()))?;
        // Disk results and the two stop requests are enqueued without permits.
        let (queue, work) = sync_channel(options.queue.get() + INBOX_CAPACITY + MAX_RESULTS + 2);
        let shared = Self {
            queue,
            published,
            stopping: AtomicBool::new(false),
            command_bytes: options.command_bytes,
            clock: options.clock,
            thread: Mutex::default(),
        };
        Ok((shared, driver, work))
    }

    fn enqueue(&self, work: Work) -> Result<(), TrySendError<Work>> {
        self.queue.try_send(work)?;
        self.published.enqueued.notify_one();
        Ok(())
    }
}

/// Stops the driver when the last handle is dropped.
impl<V> Drop for Shared<V> {
    fn drop(&mut self) {
        let _ = self.queue.try_send(Work::Stop);
        self.published.enqueued.notify_one();
    }
}

/// A reserved slot in a store's request queue.
#[derive(Debug)]
pub struct QueueSlot {
    permit: OwnedSemaphorePermit,
    deadline: Instant,
}

/// A queued command. Dropping this value does not cancel it.
#[derive(derive_more::Debug)]
#[debug("Pending {{ .. }}")]
pub struct Pending<M: Machine> {
    store: Store<M>,
    outcome: oneshot::Receiver<Result<Applied, ProposeError>>,
    deadline: Instant,
}

impl<M: Machine> Pending<M> {
    /// Waits until the command is applied.
    pub async fn outcome(self) -> Result<Applied, ProposeError> {
        self.store.await_reply(self.outcome, self.deadline).await
    }
}

impl<M: Machine> Clone for Store<M> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<M: Machine> Store<M> {
    /// Opens the log on `disk` and replays it into `machine`, which must be new. Blocks while it reads. There is no
    /// transport, so the cluster can only have this member.
    pub fn open(
        member: MemberId,
        machine: M,
        disk: impl Disk,
        options: Options,
    ) -> io::Result<Self> {
        Self::open_with(member, machine, disk, NoTransport, options)
    }

    /// Like [`Self::open`], with a transport. The disk's state determines whether the member bootstraps a cluster,
    /// joins one or restarts.
    pub fn open_with(
        member: MemberId,
        machine: M,
        disk: impl Disk,
        transport: impl Transport,
        options: Options,
    ) -> io::Result<Self> {
        let (shared, driver, work) =
            Shared::prepare(member, machine, disk, Box::new(transport), options)?;
        let results = shared.queue.clone();
        let thread = std::thread::Builder::new()
            .name("raft-store".to_owned())
            .spawn(move || driver.run(&work, results))?;
        *shared.thread.lock().unwrap_or_else(PoisonError::into_inner) = Some(thread);
        let shared = Arc::new(shared);
        Ok(Self { shared })
    }

    /// Like [`Self::open`], but without a thread. The owner of the [`Stepper`] drives the store, so that a simulation
    /// controls each step.
    pub fn open_stepped<D: Disk>(
        member: MemberId,
        machine: M,
        disk: D,
        options: Options,
    ) -> io::Result<(Self, Stepper<M, D>)> {
        Self::open_stepped_with(member, machine, disk, NoTransport, options)
    }

    /// Like [`Self::open_stepped`], with a transport.
    pub fn open_stepped_with<D: Disk>(
        member: MemberId,
        machine: M,
        disk: D,
        transport: impl Transport,
        options: Options,
    ) -> io::Result<(Self, Stepper<M, D>)> {
        let (shared, driver, queue) =
            Shared::prepare(member, machine, disk, Box::new(transport), options)?;
        let published = Arc::clone(&shared.published);
        let shared = Arc::new(shared);
        Ok((Self { shared }, Stepper::new(driver, queue, published)))
    }

    /// Commits `command` and returns its outcome. By then this store's own [`view`](Self::view) shows the effect. A
    /// retry must use the same `request_id`.
    pub async fn propose(
        &self,
        request_id: [u8; 16],
        command: Bytes,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        self.propose_with(request_id, command, Vec::new(), deadline)
            .await
    }

    /// Commits `command`, and keeps `blobs` on disk until the machine [releases](Machine::released) them.
    pub async fn propose_with(
        &self,
        request_id: [u8; 16],
        command: Bytes,
        blobs: Vec<Blob>,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let place = self.place(deadline).await?;
        let pending = self.propose_at(place, request_id, command, blobs)?;
        pending.outcome().await
    }

    /// Reserves a queue slot. The caller can then propose synchronously, so that commands are appended in the order in
    /// which they were decided.
    pub async fn place(&self, deadline: Instant) -> Result<QueueSlot, ProposeError> {
        let permit = self.permit(deadline).await?;
        Ok(QueueSlot { permit, deadline })
    }

    /// Like [`propose_with`](Self::propose_with), but uses a reserved slot. Commands are appended in call order.
    pub fn propose_at(
        &self,
        place: QueueSlot,
        request_id: [u8; 16],
        command: Bytes,
        blobs: Vec<Blob>,
    ) -> Result<Pending<M>, ProposeError> {
        let bytes = command.len() + blobs.iter().map(|blob| blob.bytes.len()).sum::<usize>();
        let limit = self.shared.command_bytes;
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        let QueueSlot { permit, deadline } = place;
        let (responder, outcome) = oneshot::channel();
        self.send(Work::Propose {
            request_id,
            command,
            blobs,
            deadline,
            responder,
            permit,
        })?;
        Ok(Pending {
            store: self.clone(),
            outcome,
            deadline,
        })
    }

    /// Reads a blob from this store's disk; `None` if it is not there.
    pub async fn blob(&self, id: BlobId, deadline: Instant) -> Result<Option<Bytes>, BlobError> {
        let (responder, outcome) = oneshot::channel();
        let stopped = |_| BlobError::Stopped(self.reason());
        let slots = Arc::clone(&self.shared.published.slots);
        let permit = timeout_at(deadline.into(), slots.acquire_owned()).await;
        let permit = permit.map_err(|_| BlobError::Late)?.map_err(stopped)?;
        let work = Work::Blob(BlobRequest {
            id,
            responder,
            permit,
        });
        let sent = self.shared.enqueue(work);
        sent.map_err(|_| BlobError::Stopped(self.reason()))?;
        match timeout_at(deadline.into(), outcome).await {
            Ok(Ok(blob)) => blob,
            Ok(Err(_)) => Err(BlobError::Stopped(self.reason())),
            Err(_) => Err(BlobError::Late),
        }
    }

    /// Returns the read index: a view at this index includes everything committed before the call. Works on any member,
    /// and waits for a leader if there is none.
    pub async fn read_index(&self, deadline: Instant) -> Result<u64, ProposeError> {
        let (responder, outcome) = oneshot::channel();
        let permit = self.permit(deadline).await?;
        self.send(Work::Read {
            deadline,
            responder,
            permit,
        })?;
        self.await_reply(outcome, deadline).await
    }

    /// Enqueues a message from another member. Waits while the inbox is full, to apply backpressure.
    pub async fn deliver(&self, message: Message) -> Result<(), Ended> {
        let inbox = Arc::clone(&self.shared.published.inbox);
        let permit = inbox.acquire_owned().await.map_err(|_| self.reason())?;
        let work = Work::Deliver { message, permit };
        self.shared.enqueue(work).map_err(|_| self.reason())
    }

    /// Subscribes to this member's view of the cluster.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.shared.published.status.subscribe()
    }

    /// Changes the membership and waits for the change to complete. Works only on the leader. The changes are atomic
    /// and idempotent.
    pub async fn change(&self, changes: Vec<Change>, deadline: Instant) -> Result<(), ChangeError> {
        let (responder, outcome) = oneshot::channel();
        let permit = self.permit(deadline).await?;
        self.send(Work::Change {
            changes,
            deadline,
            responder,
            permit,
        })?;
        match timeout_at(deadline.into(), outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(ProposeError::Stopped(self.reason()).into()),
            Err(_) => Err(ProposeError::Unknown.into()),
        }
    }

    /// Transfers leadership if this member is the leader. Returns false if it is still the leader at the deadline.
    pub async fn hand_over(&self, deadline: Instant) -> bool {
        let mut status = self.status();
        loop {
            if !status.borrow_and_update().is_leader() {
                return true;
            }
            let Ok(permit) = self.permit(deadline).await else {
                return false;
            };
            if self.send(Work::HandOver { permit }).is_err() {
                return true;
            }
            let retry_at = deadline.min((self.shared.clock)() + TRANSFER_RETRY_INTERVAL);
            let stepped_down = status.wait_for(|status| !status.is_leader());
            if timeout_at(retry_at.into(), stepped_down).await.is_ok() {
                return true;
            }
            if retry_at == deadline {
                return false;
            }
        }
    }

    /// Returns the state after the last applied batch. Never blocks.
    pub fn view(&self) -> Arc<M::View> {
        self.shared.published.view.load_full()
    }

    /// Returns the applied index, which [`view`](Self::view) reflects.
    pub fn applied(&self) -> u64 {
        *self.shared.published.applied.borrow()
    }

    /// Subscribes to the applied index.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.shared.published.applied.subscribe()
    }

    /// Waits for a view that includes the entry at `index`.
    pub async fn at_least(&self, index: u64, deadline: Instant) -> Result<Arc<M::View>, WaitError> {
        let mut applied = self.watch();
        let ended = self.ended();
        tokio::select! {
            biased;
            reached = timeout_at(deadline.into(), applied.wait_for(|applied| *applied >= index)) => {
                match reached {
                    Ok(Ok(_)) => Ok(self.view()),
                    Ok(Err(_)) => Err(WaitError::Stopped(self.reason())),
                    Err(_) => Err(WaitError::Late { index }),
                }
            }
            reason = ended => Err(WaitError::Stopped(reason)),
        }
    }

    /// Waits until the store has stopped and returns the reason.
    pub fn ended(&self) -> impl Future<Output = Ended> + Send + 'static {
        let mut ended = self.shared.published.ended.subscribe();
        async move {
            match ended.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or(Ended::Shutdown),
                Err(_) => Ended::Shutdown,
            }
        }
    }

    /// Transfers leadership, finishes pending proposals, then stops and joins the thread. Later requests are rejected.
    pub async fn shutdown(&self) -> Ended {
        let has_peers = self.status().borrow().members.len() > 1;
        if has_peers && !self.shared.stopping.load(Ordering::Acquire) {
            self.hand_over((self.shared.clock)() + SHUTDOWN_TRANSFER_TIMEOUT)
                .await;
        }
        if !self.shared.stopping.swap(true, Ordering::AcqRel) {
            // Fails only if the thread has already exited.
            let _ = self.shared.enqueue(Work::Stop);
        }
        let reason = self.ended().await;
        let thread = self
            .shared
            .thread
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(thread) = thread {
            // The thread only has its state machine left to drop. A panic is either already in `reason` or harmless.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        reason
    }

    async fn permit(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, ProposeError> {
        let slots = Arc::clone(&self.shared.published.slots);
        match timeout_at(deadline.into(), slots.acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(ProposeError::Stopped(self.reason())),
            Err(_) => Err(ProposeError::Expired),
        }
    }

    fn send(&self, work: Work) -> Result<(), ProposeError> {
        self.shared
            .enqueue(work)
            .map_err(|_| ProposeError::Stopped(self.reason()))
    }

    async fn await_reply<T>(
        &self,
        outcome: oneshot::Receiver<Result<T, ProposeError>>,
        deadline: Instant,
    ) -> Result<T, ProposeError> {
        match timeout_at(deadline.into(), outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(ProposeError::Stopped(self.reason())),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Returns why the store stopped. Only meaningful after it has.
    fn reason(&self) -> Ended {
        self.shared
            .published
            .ended
            .borrow()
            .clone()
            .unwrap_or(Ended::Shutdown)
    }
}

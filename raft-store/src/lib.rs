//! A Raft-replicated log for any deterministic state machine, independent of Docker.
//!
//! [`Core`] wraps Raft and makes all decisions, without I/O. [`Store`] drives it on a thread, or a [`Stepper`] drives
//! it step by step. A [`Machine`] applies the commands. A [`Disk`] stores the data; production uses [`DurableDisk`]. A
//! [`Transport`] sends [`Message`]s to other members.
//!
//! **Invariant**: a command is acknowledged only after it is persisted and applied; all queues are bounded; no waiter
//! outlives the store.

mod backend;
mod conf_change;
mod consensus;
mod core;
mod disk;
mod driver;
mod durable_disk;
mod file_lock;
mod log;
mod machine;
mod membership;
mod memory_log;
mod message;
mod read_index;
mod recovery;
pub mod sim;
mod status;
mod stepper;
mod store;
mod transfer;
mod transport;
pub mod watch;
mod worker;

pub use crate::backend::RandomAccessFile;
pub use crate::conf_change::ChangeRequest;
pub use crate::core::{
    Committed, Compaction, Core, End, Input, Load, Now, Output, Proposal, Reply, Ticket,
};
pub use crate::disk::{Disk, MemoryDisk, Volatile};
pub use crate::durable_disk::{DurableDisk, Format1Log, OpenError};
pub use crate::file_lock::FileLock;
pub use crate::log::{
    BlobChange, ClusterId, Entry, HardState, Identity, MemberId, Payload, Piece, Received,
    Snapshot, Stored, Write,
};
pub use crate::machine::{Blob, BlobId, Machine, RestoreError};
pub use crate::membership::{CONTEXT_BYTES, Change, Member, Members, Refusal, Role, to_promote};
pub use crate::message::{Content, FRAME_BYTES, Message, Place as SnapshotPlace};
pub use crate::recovery::{Seeding, Survivor};
pub use crate::status::{Peer, Status};
pub use crate::stepper::Stepper;
pub use crate::store::{
    Applied, BlobError, ChangeError, Ended, Options, Pending, ProposeError, QueueSlot, Store,
    WaitError,
};
pub use crate::transport::{NoTransport, Transport};

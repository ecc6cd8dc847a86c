//! A replicated log for any deterministic machine. It knows nothing about Docker.
//!
//! [`Core`] makes the decisions, as a pure state machine around raft. [`Store`] drives it on its own thread, or a
//! [`Stepper`] drives it step by step. A [`Disk`] stores the data, and a [`Machine`] gives the commands their
//! meaning. [`DurableDisk`] is the disk for production. A [`Transport`] carries [`Message`]s to other members.
//!
//! **Invariant**: nothing is answered before it is persisted and applied; no queue is unbounded; no waiter outlives
//! the store.

mod changing;
mod consensus;
mod core;
mod disk;
mod driver;
mod durable;
mod file_lock;
mod log;
mod machine;
mod membership;
mod message;
mod reads;
mod recent;
mod renew;
mod sealed;
pub mod sim;
mod status;
mod stepper;
mod store;
mod transfer;
mod transport;
pub mod watch;
mod worker;

pub use crate::changing::ChangeRequest;
pub use crate::core::{
    Committed, Compaction, Core, End, Input, Load, Now, Output, Proposal, Reply, Ticket,
};
pub use crate::disk::{Disk, MemoryDisk, Volatile};
pub use crate::durable::{DurableDisk, Format1Log, OpenError};
pub use crate::file_lock::FileLock;
pub use crate::log::{
    BlobChange, ClusterId, Entry, HardState, Identity, MemberId, Payload, Piece, Received,
    Snapshot, Stored, Write,
};
pub use crate::machine::{Blob, BlobId, Machine, RestoreError};
pub use crate::membership::{CONTEXT_BYTES, Change, Member, Members, Refusal, Role, to_promote};
pub use crate::message::{Content, FRAME_BYTES, Message, Place as SnapshotPlace};
pub use crate::renew::{Seeding, Survivor};
pub use crate::sealed::Bytewise;
pub use crate::status::{Peer, Status};
pub use crate::stepper::Stepper;
pub use crate::store::{
    Applied, BlobError, ChangeError, Ended, Options, Pending, Place, ProposeError, Store, WaitError,
};
pub use crate::transport::{Nowhere, Transport};

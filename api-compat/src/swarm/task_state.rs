//! Task states, in lifecycle order.
//!
//! Source: swarmkit `api/types.proto`, `TaskState`.
//!
//! **Invariant**: a task's state only advances. A restart creates a new task in the same slot.

use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The current or desired state of a task.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(rename_all = "snake_case")]
#[display("{}", self.name())]
pub enum TaskState {
    /// The task has been created.
    New,
    /// The task is waiting to be scheduled.
    Pending,
    /// The task has been assigned to a node.
    Assigned,
    /// The node has been notified.
    Accepted,
    /// The image, networks and volumes are being prepared.
    Preparing,
    /// The container has been created but not started.
    Ready,
    /// The container is starting, or is not healthy yet.
    Starting,
    /// The task is running.
    Running,
    /// The task exited with code 0.
    Complete,
    /// The task was stopped because it is no longer needed.
    Shutdown,
    /// The task exited with an error.
    Failed,
    /// The task could not be started.
    Rejected,
    /// The task and its container are marked for removal.
    Remove,
    /// The task's node is gone.
    Orphaned,
}

impl TaskState {
    /// All states in lifecycle order.
    pub const ALL: [Self; 14] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Remove,
        Self::Orphaned,
    ];

    /// Returns the name that clients see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Remove => "remove",
            Self::Orphaned => "orphaned",
        }
    }

    /// Returns the default status message for this state.
    pub const fn message(self) -> &'static str {
        match self {
            Self::New => "created",
            Self::Pending => "pending task scheduling",
            Self::Assigned => "scheduler assigned task to node",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "prepared",
            Self::Starting => "starting",
            Self::Running => "started",
            Self::Complete => "finished",
            Self::Shutdown => "shutdown",
            Self::Failed => "started",
            Self::Rejected => "preparing",
            Self::Remove => "removed",
            Self::Orphaned => "node is gone",
        }
    }

    /// Returns true if the task has ended or will never run.
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }
}

/// The error for an invalid task state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid task state")]
pub struct ParseTaskStateError;

impl FromStr for TaskState {
    type Err = ParseTaskStateError;

    fn from_str(text: &str) -> Result<Self, ParseTaskStateError> {
        let mut all = Self::ALL.into_iter();
        all.find(|state| state.name().eq_ignore_ascii_case(text))
            .ok_or(ParseTaskStateError)
    }
}

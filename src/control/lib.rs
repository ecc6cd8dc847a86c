//! The leader's work: commits decisions and has engines act. Only this module proposes commands.
//!
//! | file | purpose |
//! | --- | --- |
//! | `log.rs`, `expected.rs` | commits commands; each decision sees the effect of all earlier ones |
//! | `term.rs` | the data of one term of leadership, dropped at its end |
//! | `reconciler.rs` | the loop that checks changed objects and carries out the actions of `reconcile` |
//! | `attempts.rs`, `jobs.rs` | tasks for engines that no client waits for, and their retries |
//! | the others | operations for clients, with one file per kind of object |
//!
//! **Invariant**: no engine is asked to create, rename or start a container before the reservation is committed.

mod autoscaling;
mod cleanup;
mod containers;
mod engine_calls;
mod error;
mod images;
mod leader;
mod manager;
pub mod metrics;
mod networks;
mod nodes;
mod rescheduling;
mod services;
mod volumes;

pub use crate::autoscaling::Autoscaler;
pub use crate::autoscaling::{TRAFFIC_PATH, WAKE_PATH};
pub use crate::cleanup::Cleanup;
pub use crate::containers::Containers;
pub use crate::containers::create::Created;
pub use crate::containers::create_spec::{Error as RecipeError, Recipe};
pub use crate::containers::ports::PORTS_PATH;
pub use crate::engine_calls::is_at_it;
pub use crate::images::Images;
pub use crate::images::moved_tags::TagMove;
pub use crate::leader::Core;
pub use crate::leader::Log;
pub use crate::leader::in_progress::{Mark, UnderWay};
pub use crate::leader::peers::{APPLIED, COMMANDS_PATH, HINTS_PATH, Leader, as_forwarded};
pub use crate::manager::Manager;
pub use crate::networks::Networks;
pub use crate::nodes::Nodes;
pub use crate::nodes::admission::Member;
pub use crate::nodes::engine_tls::FilesInState;
pub use crate::nodes::lost_containers::BeingMoved;
pub use crate::nodes::reachability::REACHED_PATH;
pub use crate::nodes::update::NodeChange;
pub use crate::rescheduling::Rescheduler;
pub use crate::rescheduling::volume_moves::{Copied, VolumeMoveOrder};
pub use crate::rescheduling::wait_reasons::Waiting;
pub use crate::services::Services;
pub use crate::services::connections::CONNECTIONS_PATH;
pub use crate::services::sockets::{ENGINE_SOCKET, NODE_MARK, NODE_SOCKET, SOCKET};
pub use crate::services::spec_change::ServiceOrder;
pub use crate::volumes::Volumes;
pub use crate::volumes::operations::{RemovalTurn, VolumeRemoval, VolumeRemovalOrder};
pub use error::Error;
pub use networks::{Joining, Lent, NewNetwork};

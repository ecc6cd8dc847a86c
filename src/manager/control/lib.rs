//! The manager's control plane: commits decisions and carries them out on engines. Only this crate proposes commands.
//!
//! [`Manager`] wires the components below, and runs terms, the reconciler and its jobs. Each component holds handles
//! only to components listed above it, so there are no reference cycles. State that must not outlive a leadership term
//! belongs to the term (`leader/term.rs`).
//!
//! | directory | component | responsibility |
//! | --- | --- | --- |
//! | `background/` | [`Background`] | the driver of background tasks |
//! | `leader/` | [`Core`] | the log, the current term, views, peers and the CA |
//! | `nodes/` | [`Nodes`] | registration and failure detection |
//! | `images/` | [`Images`] | tags and image transfers |
//! | `history/` | [`History`] | history entries, and the logs of containers that are gone |
//! | `disks/` | [`Disks`] | disk checks and image garbage collection |
//! | `cleanup/` | [`Cleanup`] | removed, replaced and superseded containers |
//! | `networks/` | [`Networks`] | networks and overlay switches |
//! | `volumes/` | [`Volumes`] | volume creation and removal |
//! | `files/` | [`Files`] | files that containers bind from clients |
//! | `containers/` | [`Containers`] | container creation and lifecycle |
//! | `services/` | [`Services`] | services, tasks, secrets and configs |
//! | `autoscaling/` | [`Autoscaler`] | replica counts |
//! | `agents/` | [`Agents`] | the ingress, the tunnel, the keeper and the socket agent on nodes |
//! | `rescheduling/` | [`Rescheduler`] | rescheduling from lost nodes, drains, rebalancing and volume moves |
//! | `deploys/` | [`Deploys`] | updates of Compose services without downtime |
//! | `projects/` | [`Projects`] | revisions and rollouts of Compose projects and stacks; pre-deploy commands |
//! | `protection/` | [`Protector`] | backups, standby copies and failover of volumes |
//!
//! **Invariant**: a reservation is committed before any request to create, rename or start its container is sent.

mod agents;
mod autoscaling;
mod background;
mod channel_body;
mod cleanup;
mod containers;
mod deploys;
mod disks;
mod engine_calls;
mod error;
mod estimates;
mod files;
mod helper_container;
mod history;
mod images;
mod job_error;
mod leader;
mod local_ingress;
mod manager;
pub mod metrics;
mod networks;
mod nodes;
mod projects;
mod protection;
mod rescheduling;
mod services;
mod tar_stream;
mod volumes;

pub use crate::agents::Agents;
pub use crate::agents::encryption::RELAY_LINKS_PATH;
pub use crate::agents::socket_links::SocketClient;
pub use crate::autoscaling::Autoscaler;
pub use crate::autoscaling::{TRAFFIC_PATH, WAKE_PATH};
pub use crate::background::{Background, Periodic};
pub use crate::cleanup::Cleanup;
pub use crate::containers::Containers;
pub use crate::containers::create::Created;
pub use crate::containers::create_spec::{CopiedFiles, CreateSpec, Error as CreateSpecError};
pub use crate::containers::ports::PORTS_PATH;
pub use crate::deploys::Deploys;
pub use crate::disks::Disks;
pub use crate::estimates::Estimates;
pub use crate::files::Files;
pub use crate::history::History;
pub use crate::images::Images;
pub use crate::images::moved_tags::TagMove;
pub use crate::leader::Core;
pub use crate::leader::Log;
pub use crate::leader::in_progress::{InProgress, Mark};
pub use crate::leader::leader_time::TIME_PATH;
pub use crate::leader::leadership::Leadership;
pub use crate::leader::peers::{APPLIED, COMMANDS_PATH, HINTS_PATH, Leader, as_forwarded};
pub use crate::leader::shared_reads::READS_PATH;
pub use crate::local_ingress::{ForeignPorts, LocalIngress};
pub use crate::manager::Manager;
pub use crate::networks::Networks;
pub use crate::nodes::Nodes;
pub use crate::nodes::engine_tls::ReplicatedTlsFiles;
pub use crate::nodes::lost_containers::MovingContainer;
pub use crate::nodes::reachability::REACHED_PATH;
pub use crate::projects::{Projects, StackRequest};
pub use crate::protection::{Protector, StateSource};
pub use crate::rescheduling::Rescheduler;
pub use crate::rescheduling::volume_moves::{Copied, VolumeMoveInput};
pub use crate::rescheduling::wait_reasons::Waiting;
pub use crate::services::Services;
pub use crate::services::connections::CONNECTIONS_PATH;
pub use crate::services::sockets::{ENGINE_SOCKET, NODE_MARK, NODE_SOCKET, SOCKET};
pub use crate::volumes::Volumes;
pub use crate::volumes::operations::{VolumeRemoval, VolumeRemovalGuard, VolumeRemovalRequest};
pub use error::Error;
pub use networks::{Joining, NetworkLease};

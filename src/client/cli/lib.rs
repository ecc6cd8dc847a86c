//! The administrative commands of `flotilla`, one file per command.
//!
//! All of them are clients of a running manager. The commands that need a manager's own code are in `flotilla-app`: `serve`,
//! `restore`, `recover` and `doctor`.

mod address;
mod alerts;
mod audit;
mod backup;
mod client;
mod client_cert;
mod client_cert_text;
mod command;
mod connect;
mod dashboard;
mod dashboard_proxy;
mod decision_text;
mod docker_contexts;
mod drain;
mod environment;
mod explain;
mod files;
mod gc;
mod import_swarm;
mod keywords;
mod manager;
mod network;
mod network_text;
mod node;
mod node_table;
mod owner;
mod paths;
mod plan;
mod plan_text;
mod progress;
mod rebalance;
mod rebalance_text;
mod rotate;
mod rotate_keys;
mod settings;
mod superseded;
mod team;
mod user;
mod volume;

pub use crate::command::Error;
pub use address::{Address, Error as AddressError, Origin, Target};
pub use alerts::Alerts;
pub use audit::Audit;
pub use backup::Backup;
pub use client::Error as ClientError;
pub use client_cert::ClientCert;
pub use connect::Connect;
pub use dashboard::Dashboard;
pub use explain::Explain;
pub use files::{StoredFiles, read_for_local_client};
pub use gc::Gc;
pub use import_swarm::ImportSwarm;
pub use manager::Manager;
pub use network::Network;
pub use node::Node;
pub use owner::Owner;
pub use plan::Plan;
pub use rebalance::Rebalance;
pub use rotate::Files;
pub use rotate_keys::RotateKeys;
pub use settings::Settings;
pub use team::Team;
pub use user::User;
pub use volume::Volume;

pub use environment::{Environment, default_socket, directory};
pub use paths::{Base, PathError};

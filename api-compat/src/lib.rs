//! Docker's Engine API as types and bytes: routes, versions, queries, bodies, errors and stream framing.
//!
//! Describes what one engine answers or accepts, and knows nothing about clusters. Every function takes values and
//! returns values. The reference is Engine 28.5 (API 1.51); an item that follows a rule of its source says so.
//!
//! **Invariant**: nothing here awaits, reads a clock, draws a random number, or panics on what a client sent.

pub mod affinity;
pub mod asked_names;
mod cidr;
pub mod claim;
pub mod compose;
pub mod constraint;
pub mod container_dns;
pub mod container_item;
pub mod container_status;
pub mod create;
pub mod disk_usage;
pub mod distribution;
pub mod duration_text;
pub mod error;
pub mod event;
pub mod features;
pub mod filters;
pub mod generic;
pub mod glob;
mod go_text;
pub mod headers;
pub mod image_inspect;
pub mod image_list;
pub mod image_ref;
pub mod info;
pub mod ingress;
pub mod inspect;
pub mod internal_objects;
pub mod json_edit;
pub mod json_view;
pub mod label_warnings;
pub mod labels;
pub mod last_known;
pub mod lenient;
pub mod lines;
pub mod list_filter;
pub mod network_create;
pub mod network_list;
pub mod network_members;
mod network_options;
pub mod network_overlay;
pub mod older_client;
pub mod platform;
pub mod policies;
pub mod progress;
pub mod published;
pub mod query;
pub mod recreate;
mod regular_expression;
pub mod requested;
pub mod restart_policy;
pub mod route;
mod shorthand;
pub mod stream;
pub mod swarm;
pub mod task_logs;
pub mod timestamp;
pub mod version;
pub mod volume_create;
pub mod volume_labels;
pub mod volume_list;

pub use error::ApiError;
pub use version::ApiVersion;

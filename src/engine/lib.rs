//! Talks to Docker engines: requests, events, observed state, and health.
//!
//! Only this module opens connections to engines. A [`Fleet`] holds the [`Host`]s. Each host has a verbatim client for
//! requests that pass through, a typed client for the manager's own requests, a watcher that keeps the inventory up to
//! date, and a probe.
//!
//! **Invariant**: nothing here decides where work goes.

mod attach;
mod call;
mod changes;
mod client;
mod error;
mod event_log;
mod facts;
mod fleet;
mod health;
mod host;
mod image_reads;
mod metrics;
mod reads;
mod refresh_queue;
mod shared_inventory;
mod size_retry;
mod stale_images;
mod throttle;
mod typed_client;
mod usage;
mod watcher;

pub use crate::event_log::{Happened, Ring};
pub use crate::throttle::Turns;
pub use call::{EngineCall, EngineReply};
pub use changes::Changes;
pub use client::Client;
pub use error::Error;
pub use fleet::{Absence, Fleet};
pub use host::{Change, Creation, Host, ImageChange, ListKind, another_engine};
pub use metrics::{RequestMetrics, duration_histogram};
pub use shared_inventory::SharedInventory;
pub use usage::Used;

//! Talks to Docker engines: requests, events, observed state, and health.
//!
//! Only this module opens connections to engines. A [`Fleet`] holds the [`Host`]s. Each host has a verbatim client for
//! requests that pass through, a typed client for the manager's own requests, a watcher that keeps the inventory up to
//! date, and a probe.
//!
//! **Invariant**: nothing here decides where work goes.

mod call;
mod changes;
mod client;
mod error;
mod facts;
mod fleet;
mod health;
mod host;
mod image_reads;
mod images_due;
mod metrics;
mod reads;
mod rereads;
mod ring;
mod say;
mod shared_inventory;
mod sizes;
mod turns;
mod typed;
mod usage;
mod watcher;

pub use call::{EngineCall, EngineReply};
pub use changes::Changes;
pub use client::Client;
pub use error::Error;
pub use fleet::{Absence, Fleet};
pub use host::{Change, Creation, Host, ImageChange, ListKind, another_engine};
pub use metrics::{RequestMetrics, duration_histogram};
pub use ring::{Happened, Ring};
pub use shared_inventory::SharedInventory;
pub use turns::Turns;
pub use usage::Used;

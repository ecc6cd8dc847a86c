//! The dashboard's screens: functions from values to HTML, a file for each. `proxy::dashboard` gathers the values.
//!
//! All pages lie side by side and link to each other by relative addresses, so they work below any path. Links and forms need no
//! script.
//!
//! **Invariant**: nothing here awaits, and no page grows with the cluster.

pub mod assets;
pub mod container;
pub mod create;
pub mod files;
pub mod history;
pub mod lists;
pub mod logs;
pub mod node;
pub mod pool;
pub mod project;
pub mod service;
pub mod waiting;

pub mod access;
mod action;
mod archive;
mod new_workload;
mod page;
mod table;
#[cfg(test)]
mod tests;
mod versions;

pub use action::Action;
pub use flotilla_model::admin_api::Role;
pub use new_workload::NewWorkload;
pub use page::{Page, Part, Tone, link};
pub use table::{Cell, Search, Table};

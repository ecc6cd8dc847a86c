//! Network requests and responses, including overlay networks.

pub(crate) mod cidr;
pub mod create;
pub mod list;
pub mod members;
mod options;
pub mod overlay;

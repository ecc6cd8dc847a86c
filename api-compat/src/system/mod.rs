//! System-wide endpoints: info, disk usage and events.

pub mod disk_usage;
pub mod event;
pub mod info;

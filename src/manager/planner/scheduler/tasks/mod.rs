//! Scheduling rules that apply only to service tasks.

pub(crate) mod backend_ports;
pub(crate) mod distribution;
pub(crate) mod eligibility;
pub(crate) mod pending;
pub(crate) mod ports;
pub(crate) mod retry;
pub(crate) mod scale_up;
pub(crate) mod sockets;
mod usage;
pub(crate) mod volumes;

//! Filters that exclude nodes. Each has a cheap `passes`, and a `reason` that explains a rejection.

pub(crate) mod affinity;
pub(crate) mod constraints;
pub(crate) mod disk;
pub(crate) mod features;
pub(crate) mod generic;
pub(crate) mod image;
pub(crate) mod memory;
pub(crate) mod pinned;
pub(crate) mod platform;
pub(crate) mod ports;
pub(crate) mod ready;
pub(crate) mod resources;
pub(crate) mod slots;

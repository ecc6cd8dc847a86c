//! The decisions of the keeper. They take its configuration, the time and what it has observed, and return what to do.
//! The keeper carries them out on a host, and the simulation on simulated hosts. See `docs/development/architecture/volumes.md`.
//!
//! | module | decides |
//! | --- | --- |
//! | [`leases`] | whose writers are frozen or killed, on the volume's node |
//! | [`grants`] | which leases are granted, on the standby |
//! | [`rounds`] | when volumes are copied to their standby, and when a failed copy is retried |
//! | [`resume`] | which stopped containers are started again |
//! | [`watchdog`] | when a hung keeper's pauses end, and when it is killed |
//! | [`jobs`] | which jobs start |
//! | [`copies`] | when a standby copy is read back, and whether it can be trusted |
//! | [`directories`] | whether a volume's directory is still the one that its copies were made from |
//! | [`install`] | how a copy or a snapshot becomes the content of a volume |
//!
//! A time called `now` is the time since the host's boot, and one called `wall` is the time since 1970.

pub mod copies;
pub mod directories;
pub mod grants;
pub mod install;
pub mod jobs;
pub mod leases;
pub mod resume;
pub mod rounds;
#[cfg(test)]
mod testing;
pub mod watchdog;

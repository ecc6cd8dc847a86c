//! Standby copies.
//!
//! | on the volume's node | on the standby | subject |
//! | --- | --- | --- |
//! | `rounds` | | the capture and the transfer of a group of volumes |
//! | `sender` | `receiver`, `store` | a generation: the content of volumes at one moment |
//! | | `scrub` | finding and repairing damage |
//! | `fence` | `grants` | the [lease](flotilla_protocol::lease) |
//!
//! ```text
//! sender:   Generation(offers)            for each volume: wants manifest?              changes   age
//! receiver:                     digests                                    [manifest]                   done
//! ```

pub(crate) mod fence;
pub(crate) mod grants;
pub(crate) mod receiver;
pub(crate) mod rounds;
pub(crate) mod scrub;
mod sender;
pub(crate) mod store;
#[cfg(test)]
mod tests;

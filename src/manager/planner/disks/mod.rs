//! Keeps the disks of nodes from filling up.
//!
//! | module | subject |
//! | --- | --- |
//! | [`check`] | the container that measures a node's disks, and its result |
//! | [`records`] | which images the cluster has brought, and when each was last used |
//! | [`collection`] | which images may be removed |
//! | [`log_limit`] | the size limit for the logs of new containers |

pub mod check;
pub mod collection;
pub mod log_limit;
pub mod records;
#[cfg(test)]
mod tests;

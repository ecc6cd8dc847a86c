//! The rules that keep owners apart. An owner is a team, or all admins together.
//!
//! | module | checks | when |
//! | --- | --- | --- |
//! | [`ports`] | a port has one owner | after every commit |
//! | [`ledger`] | an object keeps its owner, and no response reveals it to another team | in seeds with teams |
//! | [`settled`] | a team keeps its quota, and lists exactly its own containers | once those have settled |
//!
//! The probes of a [deployer](crate::deployer) check that its requests for another owner's objects fail.

pub(super) mod ledger;
pub(super) mod names;
pub(super) mod ports;
pub(super) mod settled;

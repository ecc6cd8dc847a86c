//! The rules that keep owners apart. An owner is a team, or all admins together.
//!
//! | module | checks | when |
//! | --- | --- | --- |
//! | [`ports`] | a port has one owner | after every commit |
//! | [`ledger`] | an object keeps its owner, and no response reveals it to another team | in seeds with teams |
//! | [`limits`] | a task waits for a quota or a port only if that is taken | once the cluster has settled |
//! | [`settled`] | a team keeps its quota, and lists exactly its own containers | the same |
//!
//! The probes of a [deployer](crate::deployer) check that its requests for another owner's objects fail.

pub(super) mod ledger;
pub(super) mod limits;
pub(super) mod names;
pub(super) mod ports;
pub(super) mod settled;

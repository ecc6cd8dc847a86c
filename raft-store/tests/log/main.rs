//! Tests of the log through its public API.

mod group_commit;
mod journal;
mod members;
mod restart;
mod simulation;
mod store;

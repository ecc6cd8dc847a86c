//! Time, randomness and task spawning, in one place so that the simulator can control them.

pub mod clock;
pub mod fd_budget;
pub mod spawn;

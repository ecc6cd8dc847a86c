//! Process-wide facilities: time and randomness ([`clock`]), task spawning ([`spawn`]), waiting for a condition
//! ([`wait`]) and the file descriptor budget ([`fd_budget`]).
//!
//! The manager's crates get time, randomness and tasks only from here, so that the simulator can control them.

pub mod clock;
#[cfg(unix)]
pub mod fd_budget;
mod keyed_lock;
pub mod spawn;
pub mod wait;

pub use keyed_lock::{KeyGuard, KeyedLock};

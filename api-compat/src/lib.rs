//! Docker's Engine API as types and bytes: routes, versions, queries, bodies, errors and stream framing.
//!
//! The crate parses requests, and edits and merges engine responses. It holds no cluster state. Flotilla's own labels
//! and placement rules are in [`extensions`]. The reference is Engine 28.5 (API 1.51); modules that follow its source
//! code name the files.
//!
//! **Invariant**: all functions are pure. They use no I/O, clock or RNG, and never panic on client input.

pub mod containers;
pub mod extensions;
pub mod go;
pub mod images;
pub mod json;
pub mod networks;
pub mod protocol;
pub mod swarm;
pub mod system;
pub mod volumes;

pub use protocol::error::ApiError;
pub use protocol::version::ApiVersion;

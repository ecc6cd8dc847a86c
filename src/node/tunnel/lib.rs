//! The tunnel: the node agent that carries all encrypted overlay networks of a node over WireGuard, on one UDP port.
//!
//! | pure module | subject |
//! | --- | --- |
//! | `policy` | Which node may send and receive a packet |
//! | `path` | The route to a peer, and when to probe it |
//! | `mtu` | Path MTU discovery |
//! | `message` | The messages inside a session |
//! | `packet` | IPv4 and TCP headers, checksums and MSS clamping |
//! | `segmentation`, `coalescing` | The offloads of a TUN device |
//!
//! | module without I/O | subject |
//! | --- | --- |
//! | `keys` | Private keys and their rotation |
//! | `sessions` | The WireGuard sessions with one peer |
//! | `admission` | Rate limits for handshakes |
//! | `router` | Combines all of the above |
//!
//! | I/O module | subject |
//! | --- | --- |
//! | `udp` | The socket between hosts |
//! | [`attachment`], `devices` | The TUN devices that switches hand over |
//! | `worker` | The packet loop |
//! | `agent` | Configuration, storage and upgrades |
//!
//! Tests and the fuzzer connect routers in memory, with `testbed`.
//!
//! **Invariant**: only WireGuard messages are written to the UDP socket.

mod admission;
mod agent;
pub mod attachment;
mod coalescing;
mod devices;
pub mod fuzz;
mod keys;
mod message;
mod mtu;
mod packet;
mod path;
mod policy;
mod router;
mod segmentation;
mod sessions;
mod testbed;
mod udp;
mod worker;

pub use crate::agent::Tunnel;

//! The switch's netlink client.
//!
//! [`link`], [`route`], [`neighbour`], [`fdb`] and [`tc`] build rtnetlink requests with `netlink-packet-route`.
//! [`nftables`] and [`expressions`] encode theirs with [`message`], following Linux's `include/uapi/linux`.
//!
//! **Invariant**: every request waits for the kernel's acknowledgement, so an error is attributed to the right request.

pub mod expressions;
pub mod fdb;
pub mod link;
pub mod message;
pub mod neighbour;
pub mod nftables;
pub mod route;
pub mod socket;
pub mod tc;

pub use socket::Socket;

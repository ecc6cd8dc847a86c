//! The switch: one small container for each node and network, which joins the node's bridge to those of other nodes and
//! answers for the names of the network.
//!
//! ```text
//!  node 1                                                         node 2
//!  containers ── bridge ── leg │ switch │ VXLAN device ── UDP ── …
//! ```
//!
//! | pure | what it is |
//! | --- | --- |
//! | [`configuration`] | What a manager tells a switch, and what the switch says |
//! | [`subnet`] | IPv4 address blocks |
//! | [`rules`] | Which frames go where |
//! | [`sides`] | On which side of the switch an address is |
//! | [`clients`] | The networks and upstream servers of each container |
//! | [`names`] | What a name resolves to for a container |
//! | [`dns`], [`query`] | The response to a query, and its wire format |
//! | [`resolv_conf`] | Replaces the name servers in a container's `resolv.conf` |
//! | [`paths`] | Loss and round trip of the way to each peer |
//!
//! | shell | what it does |
//! | --- | --- |
//! | [`netlink`] | Messages to the kernel |
//! | [`plane`] | Makes the kernel's devices, rules, routes and peers what the configuration says |
//! | [`services`] | Has it spread connections to services over their members |
//! | [`resolver`], [`resolver_tcp`] | The DNS server, on UDP and on TCP |
//! | [`forwarder`] | Forwards UDP queries to upstream servers |
//! | [`prober`] | Measures the ways to the peers |
//! | [`program`] | The loop that joins these parts |
//!
//! Frames never pass through this program: the kernel moves them. So a switch needs little memory, and a busy one is as
//! fast as an idle one.
//!
//! **Invariant**: a frame that came from another node never leaves for another node again. See [`rules`].

pub mod clients;
pub mod configuration;
pub mod dns;
pub mod forwarder;
pub mod names;
pub mod netlink;
pub mod paths;
pub mod plane;
pub mod prober;
pub mod program;
pub mod query;
pub mod resolv_conf;
pub mod resolver;
pub mod resolver_tcp;
pub mod rules;
pub mod services;
pub mod sides;
pub mod subnet;

pub use clients::{Client, Resolution, SingleLabels, Upstream, Zone};
pub use configuration::{
    Configuration, Device, Member, Mode, Order, Peer, Report, Trouble, VirtualAddress,
};
pub use subnet::Subnet;

//! The switch: a small container for each node and overlay network. It connects the node's bridge to the bridges of
//! other nodes and serves DNS for the network. [`flotilla_protocol`] defines how a manager configures it.
//!
//! ```text
//!  node 1                                                          node 2
//!  containers ── bridge ── veth │ switch │ VXLAN device ── UDP ── …
//! ```
//!
//! | pure module | subject |
//! | --- | --- |
//! | [`rules`] | Which frames are redirected between the veth and the VXLAN device |
//! | [`destinations`] | The hosts that frames are sent to |
//! | [`routes`] | The interface through which the switch reaches an address |
//! | [`names`] | What a name resolves to for a container |
//! | [`dns`], [`query`] | The response to a query, and its wire format |
//! | [`path_monitor`] | Packet loss and round-trip time to each peer |
//! | [`owners`] | The addresses that have changed hands since the last configuration |
//! | [`retry`] | The delay after a failure |
//! | [`modules`] | The kernel module that an error points to |
//!
//! | I/O module | subject |
//! | --- | --- |
//! | [`netlink`] | Requests to the kernel |
//! | [`data_plane`] | Reconciles devices, filters, routes and peers with the configuration |
//! | [`encrypted`] | The TUN device that replaces VXLAN in an encrypted network |
//! | [`services`] | Load balancing for virtual IPs |
//! | [`resolver`], [`resolver_tcp`] | The DNS server, on UDP and on TCP |
//! | [`forwarder`] | Forwards UDP queries to upstream servers |
//! | [`resolv_conf`] | Replaces the name servers in a container's `resolv.conf` |
//! | [`prober`] | Probes the peers |
//! | [`port_probe`] | Tests paths for `flotilla doctor` and `flotilla network check` |
//! | [`disk_probe`] | Measures the host's disks |
//! | [`file_listing`], [`file_copy`], [`file_removal`] | Hash the uploaded files in a volume, copy them to another, and remove them |
//! | [`agent`] | Runs all of this as a node agent |
//!
//! The kernel forwards all frames; none passes through this process. A switch therefore needs little memory, and
//! traffic does not slow it down.
//!
//! **Invariant**: a frame received from another node is never sent to another node. See [`rules`].

pub mod agent;
pub mod data_plane;
pub mod destinations;
pub mod disk_probe;
pub mod dns;
pub mod encrypted;
pub mod file_copy;
pub mod file_listing;
pub mod file_removal;
pub mod forwarder;
pub mod modules;
pub mod names;
pub mod netlink;
pub mod owners;
pub mod path_monitor;
pub mod port_probe;
pub mod prober;
pub mod query;
pub mod resolv_conf;
pub mod resolver;
pub mod resolver_tcp;
pub mod retry;
pub mod routes;
pub mod rules;
pub mod services;

pub use flotilla_protocol::{
    Client, Configuration, Device, NetworkMember, Peer, Problem, Report, Resolution, SingleLabels,
    Subnet, SwitchRequest, Upstream, VirtualAddress, Zone, clients, configuration, port_check,
    subnet,
};

//! The messages and constants that managers share with the programs on nodes. The overlay switch starts at
//! [`configuration`], and the other programs at [`agent`].

pub mod agent;
pub mod clients;
pub mod configuration;
pub mod disk_check;
pub mod ingress;
pub mod keeper;
pub mod lease;
pub mod port_check;
pub mod sockets;
pub mod subnet;
pub mod tunnel;
pub mod volume_files;

pub use clients::{Client, Resolution, SingleLabels, Upstream, Zone};
pub use configuration::{
    Configuration, Device, NetworkMember, Peer, Problem, Report, SwitchRequest, VirtualAddress,
};
pub use subnet::Subnet;

/// Well-known DNS addresses.
pub mod dns {
    use std::net::Ipv4Addr;

    /// The engine's embedded DNS server, which every container in a user-defined network has.
    pub const EMBEDDED_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
}

/// The switch's subcommand that replaces the name servers of a running container.
pub mod resolv_conf {
    /// The name of the subcommand. Its arguments are the servers' addresses.
    pub const COMMAND: &str = "set-name-servers";
    /// The file that it rewrites.
    pub const PATH: &str = "/etc/resolv.conf";
}

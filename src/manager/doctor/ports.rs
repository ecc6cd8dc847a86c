//! The ports between hosts. `docs/start/hosts.md` has the same table.

use flotilla_planner::view::NETWORK_PORT;
use flotilla_protocol::{ingress, keeper, tunnel};

/// A port on which hosts reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Port {
    /// The name of its check.
    pub(crate) check: &'static str,
    pub(crate) is_udp: bool,
    pub(crate) number: u16,
    /// The condition under which it is needed. `None` if nearly every cluster needs it.
    pub(crate) needed_if: Option<&'static str>,
}

/// The port of plain overlay networks.
pub(crate) const OVERLAY: Port = Port {
    check: "overlay port",
    is_udp: true,
    number: NETWORK_PORT,
    needed_if: None,
};
/// The port of encrypted ones.
pub(crate) const TUNNEL: Port = Port {
    check: "encrypted overlay port",
    is_udp: true,
    number: tunnel::PORT,
    needed_if: Some("you will encrypt overlay networks"),
};

/// Returns all ports. Two of them are settings.
pub(crate) fn all(manager: u16, health: u16) -> [Port; 6] {
    let tcp = |check, number, needed_if| Port {
        check,
        is_udp: false,
        number,
        needed_if: Some(needed_if),
    };
    [
        OVERLAY,
        TUNNEL,
        tcp(
            "encrypted ingress port",
            ingress::RELAY_PORT,
            "you will publish services of encrypted networks",
        ),
        tcp("health port", health, "you will publish UDP services"),
        tcp(
            "volume copy port",
            keeper::PORT,
            "you will keep standby copies or backups of volumes",
        ),
        tcp("manager port", manager, "these hosts will run managers"),
    ]
}

/// Returns the numbers of the UDP or the TCP ports.
pub(crate) fn numbers(ports: &[Port], is_udp: bool) -> Vec<u16> {
    let ports = ports.iter().filter(|port| port.is_udp == is_udp);
    ports.map(|port| port.number).collect()
}

impl Port {
    pub(crate) const fn protocol(self) -> &'static str {
        if self.is_udp { "udp" } else { "tcp" }
    }
}

//! The ports between hosts. `docs/start/hosts.md` has the same table.

use flotilla_planner::view::NETWORK_PORT;
use flotilla_protocol::{ingress, keeper, tunnel};

use crate::report::Finding;

/// Ends the advice for a problem that only a cluster with encryption has.
pub(crate) const OPT_OUT: &str = "On a network that you trust, you can send clear text instead: use `flotilla init --set encryption=off`, \
    or `flotilla settings encryption=off` and `flotilla doctor --encryption off`";

/// A port on which hosts reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Port {
    /// The name of its check.
    pub(crate) check: &'static str,
    pub(crate) is_udp: bool,
    pub(crate) number: u16,
    pub(crate) need: Need,
}

/// Which clusters need a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// Those with encryption.
    Encryption,
    /// Those without.
    ClearText,
    /// Those for which this condition holds.
    If(&'static str),
}

/// The port of plain overlay networks.
pub(crate) const OVERLAY: Port = Port {
    check: "overlay port",
    is_udp: true,
    number: NETWORK_PORT,
    need: Need::ClearText,
};
/// The port of encrypted ones.
pub(crate) const TUNNEL: Port = Port {
    check: "overlay port",
    is_udp: true,
    number: tunnel::PORT,
    need: Need::Encryption,
};
/// The port through which the ingress reaches the backends on loopback.
pub(crate) const RELAY: Port = Port {
    check: "relay port",
    is_udp: false,
    number: ingress::RELAY_PORT,
    need: Need::Encryption,
};

/// Returns the ports of a cluster. Two of them are settings.
pub(crate) fn all(is_encrypted: bool, manager: u16, health: u16) -> [Port; 4] {
    let tcp = |check, number, condition| Port {
        check,
        is_udp: false,
        number,
        need: Need::If(condition),
    };
    // Nodes check each other through the relay if there is one.
    let health = tcp("health port", health, "you will publish UDP services");
    [
        if is_encrypted { TUNNEL } else { OVERLAY },
        if is_encrypted { RELAY } else { health },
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

    /// Turns a finding into the verdict that traffic on this port does not pass.
    pub(crate) fn problem(self, finding: Finding, fix: &str) -> Finding {
        match self.need {
            Need::Encryption => finding.failure(format!("{fix}. {OPT_OUT}")),
            Need::ClearText => finding.failure(fix),
            Need::If(condition) => finding.warning(format!("if {condition}, {fix}")),
        }
    }
}

//! The reasons why a manager cannot listen on a published port. In their text, "it" is the manager.

use std::io;
use std::net::IpAddr;

use api_compat::extensions::labels::LISTEN;
use flotilla_model::NodeName;

/// A port that stays closed at this manager, with advice for the user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error(
        "another process on its machine is using the port (publish another port, or see --entry-point-address)"
    )]
    InUse,
    #[error("it may not open ports below 1024 (run it as root, or give it CAP_NET_BIND_SERVICE)")]
    Privileged,
    #[error("its machine does not have the address {0} (--entry-point-address, {LISTEN})")]
    ForeignAddress(IpAddr),
    #[error("{LISTEN} requests {requested}, but --entry-point-address allows only {allowed}")]
    AddressNotAllowed { requested: IpAddr, allowed: IpAddr },
    #[error("a container of node {0}, which is this machine, publishes it")]
    PublishedLocally(NodeName),
    #[error(transparent)]
    Other(io::Error),
}

impl PortError {
    /// Explains a failed bind to `address`.
    pub(crate) fn of_bind(error: io::Error, address: Option<IpAddr>) -> Self {
        match (error.kind(), address) {
            (io::ErrorKind::AddrInUse, _) => Self::InUse,
            (io::ErrorKind::PermissionDenied, _) => Self::Privileged,
            (io::ErrorKind::AddrNotAvailable, Some(address)) => Self::ForeignAddress(address),
            _ => Self::Other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_errors_include_advice() {
        let check = |kind: io::ErrorKind, address: Option<&str>, expected: &str| {
            let address = address.map(|address| address.parse().expect("an address"));
            let why = PortError::of_bind(kind.into(), address).to_string();
            assert!(why.contains(expected), "{why}");
        };
        check(io::ErrorKind::AddrInUse, None, "publish another port");
        check(io::ErrorKind::PermissionDenied, None, "run it as root");
        let missing = io::ErrorKind::AddrNotAvailable;
        check(missing, Some("192.0.2.1"), "have the address 192.0.2.1");
        check(missing, None, "not available");
    }
}

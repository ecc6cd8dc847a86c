//! Resolves the host name of a node to IP addresses, the way its transport does.
//!
//! **Invariant**: a failed lookup is an empty result. The transport reports the reason when it dials.

use std::net::{IpAddr, Ipv4Addr};

use super::ssh_process;
use crate::certificates::outward_address;
use crate::model::Endpoint;

/// The address that Debian and its derivatives give to the machine's own name in `/etc/hosts`.
const OWN_NAME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// Returns the addresses of `name`. The host of an ssh endpoint may be an alias in `ssh_config`.
pub(super) async fn resolve(endpoint: Endpoint, name: String) -> Vec<IpAddr> {
    let configured = match &endpoint {
        Endpoint::Ssh { target, .. } if target.host == name => ssh_process::host_name(target).await,
        Endpoint::Ssh { .. } | Endpoint::Tcp { .. } | Endpoint::Unix(_) => None,
    };
    let name = configured.unwrap_or(name);
    let Ok(found) = tokio::net::lookup_host((name, 0)).await else {
        return Vec::new();
    };
    let reachable = |address: IpAddr| match address == OWN_NAME {
        true => outward_address().map_or(address, IpAddr::V4),
        false => address,
    };
    found
        .map(|address| reachable(address.ip().to_canonical()))
        .collect()
}

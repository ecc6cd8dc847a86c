//! Determines whether a name or address belongs to this machine.
//!
//! **Invariant**: the result comes from the network interfaces. A successful bind proves nothing: with
//! `ip_nonlocal_bind=1`, which is usual beside keepalived, every address can be bound.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;

/// Returns true if the name resolves to an address of this machine. `None` if it cannot be resolved, or if the
/// interfaces cannot be listed now.
pub(super) async fn resolves_locally(name: &str) -> Option<bool> {
    let resolved = tokio::net::lookup_host((name, 0)).await.ok()?;
    let resolved: Vec<_> = resolved.map(|it| it.ip().to_canonical()).collect();
    let is_always_local = |address: &IpAddr| address.is_loopback() || address.is_unspecified();
    if resolved.iter().any(is_always_local) {
        return Some(true);
    }
    let mut own = getifaddrs().ok()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    });
    Some(own.any(|address| resolved.contains(&address)))
}

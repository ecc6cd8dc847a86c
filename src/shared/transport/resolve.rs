//! Resolves the host name of a node to IP addresses, the way its transport does.
//!
//! **Invariant**: an engine that was reached by TCP stays reachable while its name does not resolve.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::Endpoint;
use flotilla_runtime::spawn::run_to_completion;
use parking_lot::Mutex;

use crate::certificates::outward_address;
use crate::ssh::process::Destination;

/// The address that Debian and its derivatives give to the machine's own name in `/etc/hosts`.
const OWN_NAME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
/// How long a dial waits for the name server if it has earlier addresses. It is well below the timeout of a probe.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of the last successful lookup of an engine's name. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct LastAddresses(Arc<Mutex<Vec<SocketAddr>>>);

impl LastAddresses {
    /// Returns the previous result, which is empty before the first lookup.
    pub(super) fn last(&self) -> Vec<SocketAddr> {
        self.0.lock().clone()
    }

    /// Returns the result of `lookup`, or the previous result if it fails or is slow.
    pub(super) async fn refresh(
        &self,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let last = self.0.lock().clone();
        let shared = self.clone();
        let storing = async move {
            let found = lookup.await?;
            shared.0.lock().clone_from(&found);
            Ok::<_, io::Error>(found)
        };
        if last.is_empty() {
            return storing.await;
        }
        // A slow lookup continues in the background, so that the next dial has its result.
        match tokio::time::timeout(REFRESH_TIMEOUT, run_to_completion(storing)).await {
            Ok(Some(Ok(found))) => Ok(found),
            Ok(Some(Err(_)) | None) | Err(_) => Ok(last),
        }
    }
}

/// Returns the addresses of `name`, or none if the lookup fails. The host of an ssh endpoint may be an alias in
/// `ssh_config`.
pub(super) async fn resolve(endpoint: Endpoint, name: String) -> Vec<IpAddr> {
    let configured = match &endpoint {
        Endpoint::Ssh { target, .. } if target.host == name => {
            Destination::of(target).await.map(|it| it.host)
        }
        Endpoint::Ssh { .. } | Endpoint::Tcp { .. } | Endpoint::Unix(_) => None,
    };
    let name = configured.unwrap_or(name);
    let Ok(found) = tokio::net::lookup_host((name, 0)).await else {
        return Vec::new();
    };
    let found = found.map(|address| for_others(address.ip(), outward_address));
    found.collect()
}

/// Returns the address that other machines use for one that a lookup on this machine has returned.
fn for_others(address: IpAddr, own: impl FnOnce() -> Option<Ipv4Addr>) -> IpAddr {
    match address.to_canonical() {
        OWN_NAME => own().map_or(OWN_NAME, IpAddr::V4),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn the_machines_own_name_resolves_to_its_outward_address() {
        for (found, expected) in [
            ("127.0.1.1", "192.0.2.7"),
            ("127.0.0.1", "127.0.0.1"),
            ("::ffff:192.0.2.8", "192.0.2.8"),
        ] {
            let own = || Some(Ipv4Addr::new(192, 0, 2, 7));
            let address = for_others(found.parse().expect("an address"), own);
            assert_eq!(address.to_string(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_addresses_are_used_while_lookups_fail() {
        let at = |host: u8| vec![SocketAddr::from(([192, 0, 2, host], 2375))];
        let failure = || ready(Err(io::Error::other("no such name")));
        let last = LastAddresses::default();
        assert!(last.refresh(failure()).await.is_err());
        assert_eq!(last.refresh(ready(Ok(at(7)))).await.ok(), Some(at(7)));
        assert_eq!(last.refresh(failure()).await.ok(), Some(at(7)));
        assert_eq!(last.refresh(pending()).await.ok(), Some(at(7)));
        assert_eq!(last.refresh(ready(Ok(at(8)))).await.ok(), Some(at(8)));
    }
}

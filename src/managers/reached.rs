//! Checks that a new manager reaches the cluster's engines.
//!
//! **Invariant**: an engine that only another machine can reach never counts as reached, though this machine may have one at
//! the same endpoint.

use std::time::Duration;

use futures_util::StreamExt as _;

use crate::engine::{Dials as _, Transports};
use crate::model::{Endpoint, NodeName};

/// Time limit for one engine.
const PATIENCE: Duration = Duration::from_secs(5);
/// Most engines that are dialled at a time.
const AT_ONCE: usize = 32;

/// A sentence for each engine that cannot be reached from here.
pub(super) async fn unreachable(engines: Vec<(NodeName, String)>) -> Vec<String> {
    let checks = engines.into_iter().map(|(name, endpoint)| async move {
        let why = why_not(&endpoint).await.err()?;
        Some(format!("node {name} ({endpoint}): {why}"))
    });
    let checks = futures_util::stream::iter(checks).buffered(AT_ONCE);
    checks.filter_map(|missed| async { missed }).collect().await
}

async fn why_not(endpoint: &str) -> Result<(), String> {
    let endpoint: Endpoint = endpoint.parse().map_err(|error| format!("{error}"))?;
    if let Some(why) = local_only(&endpoint) {
        return Err(why);
    }
    let dialling = tokio::time::timeout(PATIENCE, Transports::default().dialler(&endpoint).dial());
    match dialling.await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {}s", PATIENCE.as_secs())),
    }
}

/// What to do about an engine that only its own machine reaches at this endpoint.
fn local_only(endpoint: &Endpoint) -> Option<String> {
    let is_local = match endpoint {
        Endpoint::Unix(_) => true,
        Endpoint::Tcp { host, .. } => {
            let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        }
        Endpoint::Ssh { .. } => false,
    };
    is_local.then(|| {
        "only its own machine reaches it there. Give it an endpoint that all managers reach: `flotilla node update NODE \
         --endpoint ssh://USER@HOST` or `tcp://HOST:PORT`; its containers keep running"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_endpoint_is_another_machines() {
        let check = |endpoint: &str, expected| {
            let endpoint = endpoint.parse().expect("an endpoint");
            assert_eq!(local_only(&endpoint).is_some(), expected, "{endpoint}");
        };
        check("unix:///var/run/docker.sock", true);
        check("tcp://127.0.0.1:2375", true);
        check("tcp://localhost:2375", true);
        check("tcp://10.0.0.1:2375", false);
        check("ssh://ci@10.0.0.1", false);
    }
}

//! Checks that a joining manager can reach the cluster's engines.
//!
//! **Invariant**: a loopback or Unix socket endpoint always fails the check, even if this machine has its own engine
//! there.

use std::io;
use std::time::Duration;

use flotilla_model::{BadEndpoint, Endpoint, NodeName};
use flotilla_transport::{Dial, DialFactory as _, Transports};
use futures_util::StreamExt as _;

/// Timeout for one attempt.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts over SSH. A slow login outlasts one attempt and continues during the next.
const SSH_ATTEMPTS: u32 = 4;
/// Maximum number of engines that are dialled at a time.
const MAX_CONCURRENT: usize = 32;

/// The reason why this manager cannot use an engine.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Endpoint(#[from] BadEndpoint),
    #[error(
        "only its own machine reaches it there. Give it an endpoint that all managers reach: `flotilla node update NODE \
         --endpoint ssh://USER@HOST` or `tcp://HOST:PORT`; its containers keep running"
    )]
    LocalOnly,
    #[error(transparent)]
    Connection(#[from] io::Error),
}

/// Returns an error message for each unreachable engine.
pub(super) async fn unreachable(engines: Vec<(NodeName, String)>) -> Vec<String> {
    let checks = engines.into_iter().map(|(name, endpoint)| async move {
        let why = check_engine(&endpoint).await.err()?;
        Some(format!("node {name} ({endpoint}): {why}"))
    });
    let checks = futures_util::stream::iter(checks).buffered(MAX_CONCURRENT);
    checks
        .filter_map(|failure| async { failure })
        .collect()
        .await
}

async fn check_engine(endpoint: &str) -> Result<(), Error> {
    let endpoint: Endpoint = endpoint.parse()?;
    if is_local_only(&endpoint) {
        return Err(Error::LocalOnly);
    }
    let attempts = match endpoint {
        Endpoint::Ssh { .. } => SSH_ATTEMPTS,
        Endpoint::Unix(_) | Endpoint::Tcp { .. } => 1,
    };
    let dialler = Transports::default().dialler(&endpoint);
    Ok(connect(&*dialler, attempts).await?)
}

/// Opens a connection. Only an attempt that times out is repeated.
async fn connect(dialler: &dyn Dial, attempts: u32) -> io::Result<()> {
    let attempt = || async {
        let message = format!("no response within {}s", TIMEOUT.as_secs());
        match tokio::time::timeout(TIMEOUT, dialler.dial()).await {
            Ok(dialled) => dialled.map(drop),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, message)),
        }
    };
    for _ in 1..attempts {
        match attempt().await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            outcome => return outcome,
        }
    }
    attempt().await
}

/// Returns true if the endpoint is reachable only from its own machine.
fn is_local_only(endpoint: &Endpoint) -> bool {
    match endpoint {
        Endpoint::Unix(_) => true,
        Endpoint::Tcp { host, .. } => {
            let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        }
        Endpoint::Ssh { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use flotilla_transport::DialFuture;

    /// A host that times out this many times and then refuses.
    #[derive(Debug)]
    struct Slow(AtomicU32);

    impl Dial for Slow {
        fn dial(&self) -> DialFuture {
            let kind = match self.0.fetch_sub(1, Ordering::Relaxed) {
                0 => io::ErrorKind::PermissionDenied,
                _ => io::ErrorKind::TimedOut,
            };
            Box::pin(async move { Err(kind.into()) })
        }
    }

    #[tokio::test]
    async fn only_timeouts_are_retried() {
        for (timeouts, expected) in [
            (0, io::ErrorKind::PermissionDenied),
            (SSH_ATTEMPTS - 1, io::ErrorKind::PermissionDenied),
            (SSH_ATTEMPTS, io::ErrorKind::TimedOut),
        ] {
            let outcome = connect(&Slow(timeouts.into()), SSH_ATTEMPTS).await;
            assert_eq!(outcome.map_err(|error| error.kind()), Err(expected));
        }
    }

    #[test]
    fn local_endpoints_are_rejected() {
        let check = |endpoint: &str, expected| {
            let endpoint = endpoint.parse().expect("an endpoint");
            assert_eq!(is_local_only(&endpoint), expected, "{endpoint}");
        };
        check("unix:///var/run/docker.sock", true);
        check("tcp://127.0.0.1:2375", true);
        check("tcp://localhost:2375", true);
        check("tcp://10.0.0.1:2375", false);
        check("ssh://ci@10.0.0.1", false);
    }
}

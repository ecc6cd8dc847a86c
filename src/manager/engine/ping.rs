//! Pings one engine.
//!
//! Giving up on a request closes its connection. A new one over ssh starts a shell and the docker CLI, which on a busy
//! host takes longer than a probe waits. If each probe started again, one late response would take the node down. So over
//! ssh, a missed probe leaves its request to the next one.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::Endpoint;
use flotilla_runtime::clock;
use flotilla_transport::empty;
use futures_util::future::BoxFuture;
use http::Request;

use crate::client::Client;
use crate::error::Error;
use crate::health::{PROBE_INTERVAL, ProbeResult};
use crate::probe::CONTACT_TIMEOUT;
use crate::runtime_lag::RuntimeLag;

/// A stuck login is replaced only after this time.
const MAX_CONTACT_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of a probe, and the reason if it has failed.
pub(crate) type Outcome = (ProbeResult, String);

/// Returns how long the first response on a new connection may take. A cluster of slow hosts has a long node timeout.
pub(crate) fn contact_timeout(endpoint: &Endpoint, node_timeout: Duration) -> Duration {
    match endpoint {
        Endpoint::Ssh { .. } => (node_timeout / 2).clamp(CONTACT_TIMEOUT, MAX_CONTACT_TIMEOUT),
        _ => CONTACT_TIMEOUT,
    }
}

/// Adds advice to a failed first contact if a longer node timeout would give it more time.
pub(crate) fn with_timeout_advice(error: Error, endpoint: &Endpoint, timeout: Duration) -> Error {
    let can_be_raised = timeout < contact_timeout(endpoint, Duration::MAX);
    match error {
        Error::Unreachable { node, source }
            if can_be_raised && source.kind() == io::ErrorKind::TimedOut =>
        {
            let why = format!("{source} (for a slow host, raise the setting node-timeout)");
            let source = io::Error::new(source.kind(), why);
            Error::Unreachable { node, source }
        }
        other => other,
    }
}

/// Sends the pings to one engine, one at a time.
pub(crate) struct Pinger<'a> {
    client: &'a Arc<Client>,
    lag: &'a RuntimeLag,
    endpoint: &'a Endpoint,
    /// A request that has outlasted its probe, and the time at which it is given up.
    late: Option<(BoxFuture<'a, Outcome>, Instant)>,
}

impl<'a> Pinger<'a> {
    pub(crate) const fn new(
        client: &'a Arc<Client>,
        endpoint: &'a Endpoint,
        lag: &'a RuntimeLag,
    ) -> Self {
        Self {
            client,
            lag,
            endpoint,
            late: None,
        }
    }

    /// Returns how long a ping may take if it needs a new connection.
    fn connect_timeout(&self, node_timeout: Duration) -> Duration {
        match self.endpoint {
            Endpoint::Ssh { .. } => contact_timeout(self.endpoint, node_timeout),
            _ => PROBE_INTERVAL,
        }
    }

    /// Pings an engine that is up.
    pub(crate) async fn ping(&mut self, node_timeout: Duration) -> Outcome {
        let (mut request, until) = self.late.take().unwrap_or_else(|| {
            let until = clock::deadline(self.connect_timeout(node_timeout));
            (Box::pin(send(self.client)), until)
        });
        let outcome = self.lag.timeout(PROBE_INTERVAL, &mut request).await;
        if outcome.is_none() && clock::instant() + PROBE_INTERVAL <= until {
            self.late = Some((request, until));
        }
        outcome.unwrap_or_else(|| missed(PROBE_INTERVAL))
    }

    /// Pings an engine that was down, which needs a new connection.
    pub(crate) async fn reconnect(&mut self, node_timeout: Duration) -> Outcome {
        self.late = None;
        let request = Box::pin(send(self.client));
        let timeout = self.connect_timeout(node_timeout);
        let outcome = self.lag.timeout(timeout, request).await;
        outcome.unwrap_or_else(|| missed(timeout))
    }
}

async fn send(client: &Client) -> Outcome {
    let mut request = Request::new(empty());
    *request.method_mut() = http::Method::HEAD;
    let sent = clock::now();
    match client.call_unversioned("/_ping", request).await {
        Ok(reply) if reply.status().is_success() => {
            client
                .clock
                .record(reply.headers().get(http::header::DATE), sent);
            (ProbeResult::Succeeded, String::new())
        }
        Ok(reply) => (
            ProbeResult::Missed,
            format!("ping returned {}", reply.status()),
        ),
        Err(error) if error.is_refusal() => (ProbeResult::Refused, cause(&error)),
        Err(error) => (ProbeResult::Missed, cause(&error)),
    }
}

fn missed(timeout: Duration) -> Outcome {
    let reason = format!("no response within {}s", timeout.as_secs());
    (ProbeResult::Missed, reason)
}

/// Returns an error's message without the name of the node.
pub(crate) fn cause(error: &Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use flotilla_runtime::spawn::spawn_detached;
    use flotilla_transport::{Connection, Dial, DialFuture};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// An engine whose connections each take `delay` until their first response.
    #[derive(Debug)]
    struct SlowEngine {
        delay: Duration,
        dials: AtomicUsize,
    }

    impl Dial for SlowEngine {
        fn dial(&self) -> DialFuture {
            self.dials.fetch_add(1, Ordering::Relaxed);
            let (client, mut server) = tokio::io::duplex(1024);
            let delay = self.delay;
            spawn_detached(tracing::Span::none(), async move {
                tokio::time::sleep(delay).await;
                while server.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {
                    let _ = server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
                }
            });
            Box::pin(async { Ok(Box::new(client) as Connection) })
        }
    }

    /// Returns the results of six probes, `+` for a success, and the number of connections that they have opened.
    async fn six_probes(endpoint: &str, delay_millis: u64) -> (String, usize) {
        let engine = Arc::new(SlowEngine {
            delay: Duration::from_millis(delay_millis),
            dials: AtomicUsize::new(0),
        });
        let node = "host1".parse().expect("a name");
        let client = Arc::new(Client::new(node, Arc::<SlowEngine>::clone(&engine)));
        let endpoint = endpoint.parse().expect("an endpoint");
        let lag = RuntimeLag::default();
        let mut pinger = Pinger::new(&client, &endpoint, &lag);
        let mut results = String::new();
        for _ in 0..6 {
            let has_succeeded =
                pinger.ping(Duration::from_secs(3)).await.0 == ProbeResult::Succeeded;
            results.push(if has_succeeded { '+' } else { '-' });
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        (results, engine.dials.load(Ordering::Relaxed))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_ssh_connection_misses_one_probe() {
        assert_eq!(six_probes("ssh://host1", 1500).await, ("-+++++".into(), 1));
    }

    #[test]
    fn a_new_ssh_connection_gets_half_of_a_long_node_timeout() {
        let endpoint = "ssh://host1".parse().expect("an endpoint");
        let timeouts = [3, 30, 600].map(|it| contact_timeout(&endpoint, Duration::from_secs(it)));
        assert_eq!(timeouts.map(|it| it.as_secs()), [5, 15, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_is_replaced() {
        let all_missed = || "------".to_owned();
        assert_eq!(six_probes("ssh://host1", 60_000).await, (all_missed(), 2));
        // After packet loss, a new TCP connection responds sooner than the old one retransmits.
        let over_tcp = six_probes("tcp://host1:2375", 60_000).await;
        assert_eq!(over_tcp, (all_missed(), 6));
    }
}

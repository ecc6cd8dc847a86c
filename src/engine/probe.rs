//! The loop that probes an engine, and reports the results to the [failure detector](crate::health).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use flotilla_model::NodeId;
use flotilla_model::inventory::Liveness;
use flotilla_runtime::clock;
use raft_store::watch;

use crate::client::Client;
use crate::health::{Monitor, PROBE_INTERVAL, ProbeResult, probe_interval};
use crate::host::Host;
use crate::ping::{Outcome, Pinger, cause};
use crate::reads::read_facts;
use crate::runtime_lag::RuntimeLag;

/// Timeout for the first contact with an engine.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes one engine on a dedicated connection, and updates its health.
pub(crate) async fn probe_until_stopped(
    host: Arc<Host>,
    probe: Arc<Client>,
    lag: Arc<RuntimeLag>,
    lost: Arc<ArcSwap<BTreeMap<NodeId, Arc<Host>>>>,
    nodes: watch::Receiver<usize>,
    timeout: watch::Receiver<Duration>,
    mut stopping: flotilla_runtime::spawn::Stopping,
) {
    let begin = if host.is_up() {
        Monitor::new
    } else {
        Monitor::lost
    };
    let mut monitor = begin(clock::instant());
    let mut pinger = Pinger::new(&probe, &host.info.endpoint, &lag);
    let mut delay = PROBE_INTERVAL;
    loop {
        let due = clock::deadline(delay);
        tokio::select! {
            biased;
            () = stopping.wait() => return,
            () = host.until_left() => return,
            () = tokio::time::sleep(delay) => {}
            () = host.probe_now.notified() => {}
        }
        let started_at = clock::instant();
        lag.record(due, started_at);
        monitor.discount_stall(due, started_at);
        monitor.probe_started(started_at);
        // After an outage, a different engine may be listening at the endpoint.
        let (signal, reason) = if monitor.liveness() == Liveness::Down || host.has_engine_mismatch()
        {
            match pinger.reconnect().await {
                (ProbeResult::Succeeded, _) => verify_identity(&host, &probe, &lag).await,
                failed => failed,
            }
        } else {
            let pinged = pinger.ping().await;
            let now = clock::instant();
            monitor.discount_slow_probe(started_at, now, lag.recent(now));
            pinged
        };
        if signal == ProbeResult::Succeeded {
            host.metrics.observe("probe", started_at);
        }
        let timeout = match host.is_declared_off() {
            true => Duration::ZERO,
            false => *timeout.borrow(),
        };
        let now = clock::instant();
        let changed = monitor.observe(signal, now, timeout);
        delay = monitor.next_probe_in(signal, probe_interval(*nodes.borrow(), clock::now()));
        let may_still_run = monitor.may_still_run(now, timeout);
        host.update_health(|health| {
            if signal == ProbeResult::Succeeded {
                health.last_seen = clock::now();
                health.reason.clear();
            } else {
                health.reason = reason;
            }
            health.liveness = monitor.liveness();
            let has_changed = health.may_still_run != may_still_run;
            health.may_still_run = may_still_run;
            changed.is_some() || has_changed
        });
        if let Some(liveness) = changed.filter(|_| !host.has_left()) {
            lost.rcu(|lost| {
                let mut lost = BTreeMap::clone(lost);
                if liveness == Liveness::Down {
                    lost.insert(host.info.id, Arc::clone(&host));
                } else {
                    lost.remove(&host.info.id);
                }
                lost
            });
            if liveness == Liveness::Down {
                host.client.discard_idle_connections();
            }
            report(&host, liveness);
        }
    }
}

fn report(host: &Host, liveness: Liveness) {
    let health = host.health();
    match liveness {
        Liveness::Ready => tracing::info!("node is ready"),
        Liveness::Suspect => tracing::info!(reason = health.reason, "node is suspect"),
        Liveness::Down => tracing::warn!(reason = health.reason, "node is down"),
    }
}

/// Checks that the responding engine is the one registered for this node.
async fn verify_identity(host: &Host, probe: &Arc<Client>, lag: &RuntimeLag) -> Outcome {
    match lag
        .timeout(CONTACT_TIMEOUT, Box::pin(read_facts(probe)))
        .await
    {
        Some(Ok(facts)) => match host.verify_identity(facts) {
            Ok(()) => (ProbeResult::Succeeded, String::new()),
            Err(error) => (ProbeResult::Missed, error.to_string()),
        },
        Some(Err(error)) => (ProbeResult::Missed, cause(&error)),
        None => (
            ProbeResult::Missed,
            format!(
                "it did not report its identity within {}s",
                CONTACT_TIMEOUT.as_secs()
            ),
        ),
    }
}

//! Client load starves neither consensus nor probes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::bench::Client;
use integration::lab::Lab;
use integration::managers::Managers;

const CLIENTS: usize = 4096;
/// The time after which a manager rejects a request that is still queued.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn inspects(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 3)?;
    let leader = managers.leader()?;
    let run = "run -d --name web --stop-signal KILL busybox sleep 600";
    managers.run(leader, run)?.ok()?;
    integration::fake_engine::allow_descriptors()?;
    let connect = |_| {
        let mut client = Client::connect_lightweight(&managers.unix(leader))?;
        client.get("/_ping", 200)?;
        Ok(client)
    };
    let mut clients = (0..CLIENTS).map(connect).collect::<Result<Vec<_>>>()?;
    let before = managers.manager(leader).log().len();
    for path in [
        "/containers/web/json",
        "/containers/json",
        "/images/busybox/json",
    ] {
        serve_all(clients.iter_mut().collect(), path)?;
    }
    let log = managers.manager(leader).log().split_off(before);
    ensure!(
        !log.contains("leads no more") && !log.contains("node is down"),
        "{log}"
    );
    Ok(())
}

/// Sends a request on all connections at once, until each has got a 200. How many a manager serves before its queue times
/// out depends on the machine, so this checks only that it serves some, and rejects none early.
fn serve_all(mut waiting: Vec<&mut Client>, path: &str) -> Result<()> {
    while !waiting.is_empty() {
        let (began, sent) = (Instant::now(), waiting.len());
        for client in &mut waiting {
            client.begin("GET", path, b"")?;
        }
        let mut rejected = Vec::new();
        for client in waiting {
            let (status, body) = client.response("GET")?;
            if status != 200 {
                let (body, waited) = (String::from_utf8_lossy(body), began.elapsed());
                let has_timed_out = status == 503
                    && body.contains("this manager has too many requests")
                    && waited >= QUEUE_TIMEOUT;
                ensure!(
                    has_timed_out,
                    "GET {path} returned {status} after {waited:?}: {body}"
                );
                rejected.push(client);
            }
        }
        ensure!(
            rejected.len() < sent,
            "GET {path}: all {sent} requests were rejected"
        );
        waiting = rejected;
    }
    Ok(())
}

//! Updates under load: each client opens a new connection, round-robin across the managers, and none may fail.

use std::time::Duration;

use anyhow::Result;
use integration::cluster::words;
use integration::lab::Lab;
use integration::managers::Managers;
use integration::wait;

use crate::services::SETTLE_TIMEOUT;
use crate::services::clients::{Clients, Pace, call};

/// 200 clients per second. A client may have to wait for a starting task.
const PACE: Pace = Pace {
    timeout: Duration::from_secs(35),
    pause: Duration::from_millis(5),
};
/// The pace while all clients wait for one task. A newly started server cannot accept hundreds of connections at once.
const SLOW_PACE: Pace = Pace {
    pause: Duration::from_millis(50),
    ..PACE
};
const PORT: u16 = 8099;
/// A server that exits immediately when it is stopped.
const SERVER: &str = "busybox sh -c 'echo here >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

pub(crate) fn lose_no_connection(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 3)?;
    // The CLI waits for ten tasks, sequentially.
    let patient = managers.docker(0).clone().timeout(5 * SETTLE_TIMEOUT);
    let docker = |line: &str| {
        patient
            .finish(patient.command()?.args(words(line)), b"")?
            .ok()
    };
    docker("swarm init")?;
    docker(&format!(
        "service create --no-resolve-image --name web --replicas 10 --stop-signal KILL -p {PORT}:80 {SERVER}"
    ))?;
    let addresses: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| format!("tcp://{}:{PORT}", host.address()))
        .collect();
    for address in &addresses {
        wait::until_true("an answer by each manager", SETTLE_TIMEOUT, || {
            Ok(call(address, PACE.timeout).is_ok())
        })?;
    }
    let during = |when: &str, pace: Pace, line: &str| {
        let clients = Clients::come(addresses.clone(), pace);
        let updated = docker(line);
        clients.assert_all_succeeded(when)?;
        updated
    };
    during(
        "one after the other",
        PACE,
        "service update --no-resolve-image --force web",
    )?;
    during("with fewer tasks", PACE, "service scale web=1")?;
    let first = "--update-order start-first";
    during(
        "the new one first",
        PACE,
        &format!("service update --no-resolve-image --force {first} web"),
    )?;
    let first = "--update-order stop-first";
    during(
        "the old one first",
        SLOW_PACE,
        &format!("service update --no-resolve-image --force {first} web"),
    )?;
    Ok(())
}

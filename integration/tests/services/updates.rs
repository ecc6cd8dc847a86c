//! Updates while clients come: each client connects anew, by one manager after the other, and none may fail.

use std::time::Duration;

use anyhow::Result;
use integration::lab::Lab;
use integration::managers::Managers;
use integration::pool::words;
use integration::wait;

use crate::SETTLED;
use crate::clients::{Clients, Pace, ask};

/// 200 clients come in a second. One may have to wait for a task that starts.
const PACE: Pace = Pace {
    patience: Duration::from_secs(35),
    pause: Duration::from_millis(5),
};
/// The same while all wait for one task. A program that has just started does not take hundreds of connections in one moment.
const SLOW_PACE: Pace = Pace {
    pause: Duration::from_millis(50),
    ..PACE
};
const PORT: u16 = 8099;
/// A server that ends at once when it is told to.
const SERVER: &str = "busybox sh -c 'echo here >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

pub(crate) fn lose_no_connection(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 3)?;
    // The CLI waits for ten tasks, one after the other.
    let patient = managers.docker(0).clone().patience(5 * SETTLED);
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
        wait::until_true("an answer by each manager", SETTLED, || {
            Ok(ask(address, PACE.patience).is_ok())
        })?;
    }
    let during = |when: &str, pace: Pace, line: &str| {
        let clients = Clients::come(addresses.clone(), pace);
        let updated = docker(line);
        clients.all_had_answers(when)?;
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

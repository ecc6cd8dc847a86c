//! A steady stream of clients, each with its own connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use integration::http;

/// The first line of a valid response.
pub(crate) const ANSWER: &str = "here";

/// Starts new clients until the results are collected.
pub(crate) struct Clients {
    is_over: Arc<AtomicBool>,
    coming: JoinHandle<Vec<Client>>,
}

/// A started client.
struct Client {
    arrived_at: Instant,
    outcome: Receiver<Result<()>>,
}

/// The read timeout of a client, and the interval between clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) timeout: Duration,
    pub(crate) pause: Duration,
}

impl Clients {
    /// Starts clients that connect to these addresses round-robin.
    pub(crate) fn come(addresses: Vec<String>, pace: Pace) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&is_over);
        let coming = thread::spawn(move || {
            let mut clients = Vec::new();
            for address in addresses.iter().cycle() {
                if until.load(Ordering::Relaxed) {
                    break;
                }
                let address = address.clone();
                let (tell, outcome) = sync_channel(1);
                let arrived_at = Instant::now();
                clients.push(Client {
                    arrived_at,
                    outcome,
                });
                // A thread that waits to be joined keeps its stack, and a long update has too many for that.
                thread::spawn(move || drop(tell.send(call(&address, pace.timeout).map(drop))));
                thread::sleep(pace.pause);
            }
            clients
        });
        Self { is_over, coming }
    }

    /// Fails with the first error if any client got no response.
    pub(crate) fn assert_all_succeeded(self, when: &str) -> Result<()> {
        let lost = self.count(when, None)?;
        ensure!(lost == 0, "{when}: {lost} clients had no response");
        Ok(())
    }

    /// Returns the number of failed clients. Fails if one started after the fault, since only open connections may
    /// break.
    pub(crate) fn lost_by(self, fault: Instant, when: &str) -> Result<usize> {
        self.count(when, Some(fault))
    }

    fn count(self, when: &str, fault: Option<Instant>) -> Result<usize> {
        self.is_over.store(true, Ordering::Relaxed);
        let all = self.coming.join().map_err(|_| anyhow!("no clients came"))?;
        let count = all.len();
        ensure!(count > 20, "only {count} clients came");
        let mut lost = 0;
        for client in all {
            let result = client.outcome.recv();
            let Err(why) = result.unwrap_or_else(|_| Err(anyhow!("a client panicked"))) else {
                continue;
            };
            let is_excused = fault.is_some_and(|fault| client.arrived_at <= fault);
            let late = fault.map_or(Duration::ZERO, |fault| {
                client.arrived_at.duration_since(fault)
            });
            if !is_excused {
                return Err(why).with_context(|| {
                    format!("{when}: one of {count} clients, {late:?} after the fault")
                });
            }
            lost += 1;
        }
        Ok(lost)
    }
}

/// Connects once, and returns the lines after the first one.
pub(crate) fn call(address: &str, timeout: Duration) -> Result<String> {
    let reply = http::get(address, "/", timeout)?;
    let text = reply.text();
    let (first, rest) = text.split_once('\n').unwrap_or_default();
    ensure!(first == ANSWER, "{address}: {}: {text}", reply.status);
    Ok(rest.to_owned())
}

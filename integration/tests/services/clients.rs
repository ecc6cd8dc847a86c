//! Clients that come one after the other, each with a connection of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use integration::http;

/// The first line of each right answer.
pub(crate) const ANSWER: &str = "here";

/// Clients that come until they are counted.
pub(crate) struct Clients {
    is_over: Arc<AtomicBool>,
    coming: JoinHandle<Vec<Client>>,
}

/// A client that has come.
struct Client {
    came: Instant,
    outcome: Receiver<Result<()>>,
}

/// How long a client waits for each byte, and how long the next client waits before it comes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) patience: Duration,
    pub(crate) pause: Duration,
}

impl Clients {
    /// Clients come to these addresses in turn.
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
                let came = Instant::now();
                clients.push(Client { came, outcome });
                // A thread that waits to be joined keeps its stack, and a long update has too many for that.
                thread::spawn(move || drop(tell.send(ask(&address, pace.patience).map(drop))));
                thread::sleep(pace.pause);
            }
            clients
        });
        Self { is_over, coming }
    }

    /// Fails with the first reason if a client had no answer.
    pub(crate) fn all_had_answers(self, when: &str) -> Result<()> {
        let lost = self.count(when, None)?;
        ensure!(lost == 0, "{when}: {lost} clients had no answer");
        Ok(())
    }

    /// The number of clients without an answer. Fails if one of them came after the fault: only open connections may break.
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
            let asked = client.outcome.recv();
            let Err(why) = asked.unwrap_or_else(|_| Err(anyhow!("a client panicked"))) else {
                continue;
            };
            let is_excused = fault.is_some_and(|fault| client.came <= fault);
            let late = fault.map_or(Duration::ZERO, |fault| client.came.duration_since(fault));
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
pub(crate) fn ask(address: &str, patience: Duration) -> Result<String> {
    let reply = http::get(address, "/", patience)?;
    let text = reply.text();
    let (first, rest) = text.split_once('\n').unwrap_or_default();
    ensure!(first == ANSWER, "{address}: {}: {text}", reply.status);
    Ok(rest.to_owned())
}

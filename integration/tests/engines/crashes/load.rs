//! Eight clients that create, start, rename and remove containers with few names, and record the responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow};
use fake_engine::checker::{Action, CreateOptions, Operation, Outcome};
use integration::http;
use raft_store::sim::SeededRng;

/// Number of clients.
pub(crate) const CLIENTS: u64 = 8;
/// Number of names. There are few, so that clients compete for them.
const NAMES: u64 = 6;
/// The body of a create. The container may move after a loss, so the manager also keeps its specification.
const CREATE: &str = r#"{"Image":"busybox","Cmd":["sleep","600"],"HostConfig":{"Memory":16777216,"RestartPolicy":{"Name":"always"}}}"#;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A global order for the start and end of all operations.
#[derive(Debug, Default)]
pub(crate) struct Order(AtomicU64);

impl Order {
    /// Returns the next number.
    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst)
    }
}

/// The running clients.
pub(crate) struct Load {
    clients: Vec<JoinHandle<Vec<Operation>>>,
    over: Arc<AtomicBool>,
}

impl Load {
    /// Starts the clients against the manager at `endpoint`. The seed determines their operations.
    pub(crate) fn begin(endpoint: &str, seed: u64, order: &Arc<Order>) -> Self {
        let over: Arc<AtomicBool> = Arc::default();
        let clients = (0..CLIENTS)
            .map(|number| {
                let client = Client {
                    endpoint: endpoint.to_owned(),
                    rng: SeededRng::new(seed * CLIENTS + number),
                    mine: Vec::new(),
                    done: Vec::new(),
                    order: Arc::clone(order),
                };
                let over = Arc::clone(&over);
                thread::spawn(move || client.work(&over))
            })
            .collect();
        Self { clients, over }
    }

    /// Stops the clients and returns their operations.
    pub(crate) fn end(self) -> Result<Vec<Operation>> {
        self.over.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for client in self.clients {
            all.extend(client.join().map_err(|_| anyhow!("a client panicked"))?);
        }
        Ok(all)
    }
}

struct Client {
    endpoint: String,
    rng: SeededRng,
    /// The containers that it created and has not removed.
    mine: Vec<String>,
    done: Vec<Operation>,
    order: Arc<Order>,
}

/// The next operation of a client.
enum NextOperation {
    Create { name: String },
    Remove { id: String },
    Rename { id: String, name: String },
    Start { id: String },
}

impl Client {
    fn work(mut self, over: &AtomicBool) -> Vec<Operation> {
        while !over.load(Ordering::Relaxed) {
            let preference = self.choose();
            let begun = self.order.next();
            let outcome = self.call(&preference);
            let ended = self.order.next();
            // The manager is gone, so the client ends, as a CLI would.
            let is_over = outcome == Outcome::Unknown;
            self.remember(&preference, &outcome);
            self.done.push(Operation {
                begun,
                ended: if is_over { u64::MAX } else { ended },
                action: action(preference),
                outcome,
            });
            if is_over {
                break;
            }
        }
        self.done
    }

    fn choose(&mut self) -> NextOperation {
        let name = format!("fought-for-{}", self.rng.below(NAMES));
        let id = match self.mine.len() as u64 {
            0 => None,
            count => {
                let index = usize::try_from(self.rng.below(count)).unwrap_or_default();
                self.mine.get(index).cloned()
            }
        };
        match (self.rng.below(10), id) {
            (0..=1, Some(id)) => NextOperation::Rename { id, name },
            (2, Some(id)) => NextOperation::Start { id },
            (3..=5, Some(id)) => NextOperation::Remove { id },
            _ => NextOperation::Create { name },
        }
    }

    fn call(&self, preference: &NextOperation) -> Outcome {
        let (method, path, body) = match preference {
            NextOperation::Create { name } => {
                ("POST", format!("/containers/create?name={name}"), CREATE)
            }
            NextOperation::Remove { id } => ("DELETE", format!("/containers/{id}?force=1"), ""),
            NextOperation::Rename { id, name } => {
                ("POST", format!("/containers/{id}/rename?name={name}"), "")
            }
            NextOperation::Start { id } => ("POST", format!("/containers/{id}/start"), ""),
        };
        let Ok(reply) = http::request(&self.endpoint, method, &path, body.as_bytes(), TIMEOUT)
        else {
            return Outcome::Unknown;
        };
        let json = reply.json().unwrap_or_default();
        match (reply.status, json["Id"].as_str(), json["message"].as_str()) {
            (204 | 304, _, _) => Outcome::Done { made: None },
            (201, Some(id), _) => Outcome::Done {
                made: Some(id.to_owned()),
            },
            (status, _, Some(message)) => Outcome::Refused {
                status,
                message: message.to_owned(),
            },
            // The connection was cut.
            _ => Outcome::Unknown,
        }
    }

    fn remember(&mut self, preference: &NextOperation, outcome: &Outcome) {
        match (preference, outcome) {
            (NextOperation::Create { .. }, Outcome::Done { made }) => {
                self.mine.extend(made.clone())
            }
            (NextOperation::Remove { id }, Outcome::Done { .. }) => {
                self.mine.retain(|mine| mine != id)
            }
            _ => {}
        }
    }
}

fn action(preference: NextOperation) -> Action {
    match preference {
        NextOperation::Create { name } => Action::Create {
            name: Some(name),
            auto_remove: false,
            with: CreateOptions::default(),
        },
        NextOperation::Remove { id } => Action::Remove { container: id },
        NextOperation::Rename { id, name } => Action::Rename {
            container: id,
            new_name: name,
        },
        NextOperation::Start { .. } => Action::Other,
    }
}

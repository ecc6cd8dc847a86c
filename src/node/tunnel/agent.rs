//! The tunnel as a node agent: stores its keys, configures the packet loop, and hands over to a successor.
//!
//! **Invariant**: a private key is saved before it is used or its public key is reported.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;

use flotilla_agent::{Agent, Inheritance, Notifier, storage};
use flotilla_protocol::agent::Kind;
use flotilla_protocol::tunnel::{Configuration, Status};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};

use crate::keys::Keyring;
use crate::router::Router;
use crate::worker::{Handle, Worker};

const KEYS: &str = "keys.json";

/// The tunnel. Run it with [`flotilla_agent::run`].
pub struct Tunnel {
    keys: Keyring,
    /// `None` once the tunnel has retired.
    worker: Option<Handle>,
    /// Why the last configuration was not fully applied.
    problem: Option<String>,
}

/// The state that a successor inherits.
#[derive(Serialize, Deserialize)]
struct State {
    keys: Keyring,
    #[serde(default)]
    endpoints: BTreeMap<String, SocketAddrV4>,
}

impl Agent for Tunnel {
    const KIND: Option<Kind> = Some(Kind::Tunnel);
    type Configuration = Configuration;
    type Status = Status;

    fn start(
        configuration: &Configuration,
        inherited: Inheritance,
        notifier: Notifier,
    ) -> io::Result<Self> {
        let saved = storage::load::<Keyring>(KEYS);
        let saved_keys = saved.as_ref().map(Keyring::public);
        let (keys, endpoints) = match (serde_json::from_value(inherited.state)?, saved) {
            (Some(State { keys, endpoints }), _) => (keys, endpoints),
            (None, Some(keys)) => (keys, BTreeMap::new()),
            (None, None) => (Keyring::new(random()?), BTreeMap::new()),
        };
        // A restart must not need to write, because the disk may be full.
        if saved_keys != Some(keys.public()) {
            storage::save(KEYS, &keys)?;
        }
        let mut tunnel = Self {
            keys,
            worker: None,
            problem: None,
        };
        tunnel.rotate(configuration);
        let mut router = Router::new(configuration, &tunnel.keys);
        router.suggest(&endpoints);
        tunnel.worker = Some(Worker::spawn(
            router,
            configuration.port,
            inherited.sockets,
            notifier,
        )?);
        Ok(tunnel)
    }

    fn configure(&mut self, configuration: &Configuration) {
        if self.worker.is_none() {
            return;
        }
        self.rotate(configuration);
        let configuration = configuration.clone();
        let keys = self.keys.clone();
        if let Some(worker) = &self.worker
            && let Err(error) = worker.call(move |worker| worker.configure(&configuration, &keys))
        {
            self.problem = Some(error.to_string());
        }
    }

    fn status(&self) -> Status {
        let health = self
            .worker
            .as_ref()
            .map(|it| it.call(|worker| worker.health()));
        let (problem, peers) = match health.transpose() {
            Ok(health) => health.unwrap_or_default(),
            Err(error) => (Some(error.to_string()), BTreeMap::new()),
        };
        Status {
            keys: self.keys.public(),
            problem: problem.or_else(|| self.problem.clone()),
            peers,
        }
    }

    fn inheritance(&self) -> io::Result<Inheritance> {
        let worker = self.worker.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let (endpoints, sockets) = worker.call(|it| (it.router.endpoints(), it.share_sockets()))?;
        let state = serde_json::to_value(State {
            keys: self.keys.clone(),
            endpoints,
        })?;
        Ok(Inheritance {
            state,
            sockets: sockets?,
        })
    }

    fn retire(&mut self) {
        self.worker = None;
    }
}

impl Tunnel {
    fn rotate(&mut self, configuration: &Configuration) {
        let outcome = random().and_then(|random| {
            if let Some(keys) = self.keys.rotated(configuration, random) {
                storage::save(KEYS, &keys)?;
                self.keys = keys;
            }
            Ok(())
        });
        self.problem = outcome
            .err()
            .map(|error| format!("cannot rotate its key: {error}"));
    }
}

fn random() -> io::Result<[u8; 32]> {
    let bytes = generate(&SystemRandom::new());
    Ok(bytes
        .map_err(|_| io::Error::other("cannot read random numbers"))?
        .expose())
}

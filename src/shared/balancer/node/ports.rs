//! Reconciles a node's open ports with its configuration.
//!
//! **Invariant**: a port is routed before it is opened.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use flotilla_agent::storage;

use super::conflicts::Conflict;
use crate::listeners::Purpose;
use crate::protocol::{Configuration, PortId, RELAY_PORT};
use crate::runtime::instant;
use crate::{Balancer, bind};

const CONFLICTS_FILE: &str = "conflicts.json";

#[derive(Debug)]
pub(super) struct Ports {
    balancer: Arc<Balancer>,
    /// The ports to open, each with its address.
    wanted: BTreeMap<PortId, Option<IpAddr>>,
    /// The predecessor's sockets, until the first configuration.
    inherited: Vec<OwnedFd>,
    conflicts: BTreeMap<PortId, Conflict>,
    saved_conflicts: Vec<PortId>,
    errors: BTreeMap<PortId, io::Error>,
    is_released: bool,
}

impl Ports {
    /// `conflicts` are those of the predecessor.
    pub(super) fn new(
        balancer: Arc<Balancer>,
        inherited: Vec<OwnedFd>,
        conflicts: Option<Vec<PortId>>,
    ) -> Self {
        let saved_conflicts: Vec<PortId> = storage::load(CONFLICTS_FILE).unwrap_or_default();
        let conflicts = conflicts.as_ref().unwrap_or(&saved_conflicts).iter();
        Self {
            balancer,
            wanted: BTreeMap::new(),
            inherited,
            conflicts: conflicts
                .map(|port| (*port, Conflict::remembered(instant())))
                .collect(),
            saved_conflicts,
            errors: BTreeMap::new(),
            is_released: false,
        }
    }

    pub(super) async fn configure(&mut self, configuration: &Configuration) {
        let mut wanted = BTreeMap::new();
        if configuration.manager_key.is_some() {
            let relay = PortId::tcp(RELAY_PORT);
            self.balancer.register(relay, None, Purpose::Relay).await;
            wanted.insert(relay, None);
        }
        let is_free = |port, wanted: &BTreeMap<_, _>| {
            !configuration.closed.contains(&port) && !wanted.contains_key(&port)
        };
        for port in &configuration.ports {
            if is_free(port.id, &wanted) {
                self.balancer.route(port).await;
                wanted.insert(port.id, port.address);
            }
        }
        let health = PortId::tcp(configuration.health_port);
        if is_free(health, &wanted) {
            self.balancer.register(health, None, Purpose::Health).await;
            wanted.insert(health, None);
        }
        for port in self.wanted.keys().filter(|it| !wanted.contains_key(it)) {
            self.balancer.close(*port).await;
        }
        self.conflicts.retain(|port, _| wanted.contains_key(port));
        self.wanted = wanted;
        for socket in std::mem::take(&mut self.inherited) {
            self.adopt(socket);
        }
        self.open();
    }

    /// Opens the wanted ports that are free.
    pub(super) fn open(&mut self) {
        self.errors.clear();
        if self.is_released {
            return;
        }
        let now = instant();
        for (port, address) in &self.wanted {
            if let Some(conflict) = self
                .conflicts
                .get_mut(port)
                .filter(|it| it.reserves_port(now))
            {
                if bind::is_in_use(*address, *port) {
                    conflict.confirm(now);
                }
                continue;
            }
            match self.balancer.open(*port, None) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    self.conflicts
                        .entry(*port)
                        .or_insert(Conflict::new(now))
                        .confirm(now);
                }
                result => {
                    self.conflicts.remove(port);
                    // An address for one service belongs to one host at a time.
                    let error = result
                        .err()
                        .filter(|it| it.kind() != io::ErrorKind::AddrNotAvailable);
                    self.errors.extend(error.map(|error| (*port, error)));
                }
            }
        }
        let conflicts = self.conflicts();
        if conflicts != self.saved_conflicts && storage::save(CONFLICTS_FILE, &conflicts).is_ok() {
            self.saved_conflicts = conflicts;
        }
    }

    /// Takes over another process's socket. Returns false if its port is not wanted.
    pub(super) fn adopt(&mut self, socket: OwnedFd) -> bool {
        let Some((port, address)) = bind::identify(&socket) else {
            return false;
        };
        let Some(wanted) = self.wanted.get(&port) else {
            return false;
        };
        self.conflicts.remove(&port);
        // With another address, the port is opened again once that process has closed it.
        wanted.filter(|it| !it.is_unspecified()) != address
            || self.balancer.open(port, Some(socket)).is_ok()
    }

    /// Leaves all ports to a successor.
    pub(super) async fn release(&mut self) {
        self.is_released = true;
        self.conflicts.clear();
        for port in self.wanted.keys() {
            self.balancer.release(*port).await;
        }
    }

    /// Returns the ports that other programs use.
    pub(super) fn conflicts(&self) -> Vec<PortId> {
        let lasting = self.conflicts.iter().filter(|(_, it)| it.is_lasting());
        lasting.map(|(port, _)| *port).collect()
    }

    /// Returns the wanted ports that are not open, each with the reason.
    pub(super) fn blocked(&self) -> Vec<(PortId, String)> {
        let in_use = self.conflicts().into_iter();
        let in_use =
            in_use.map(|port| (port, "another process on its host is using it".to_owned()));
        in_use
            .chain(
                self.errors
                    .iter()
                    .map(|(port, error)| (*port, error.to_string())),
            )
            .collect()
    }
}

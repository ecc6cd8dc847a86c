//! The labs that cases take turns on.
//!
//! A lab starts when a case needs it and none of its kind is idle. After each case its faults are undone and its
//! leftovers are removed.

use std::sync::Mutex;
use std::thread;

use anyhow::{Result, bail};

use super::lock;
use crate::lab::{self, ClientNetwork, Lab, Spec, Unavailable};

/// What a case needs of its lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) spec: Spec,
    /// True if its clients and managers have a network namespace of their own.
    pub(super) has_client_network: bool,
}

/// A lab, with the network of its clients.
pub(super) struct Place {
    pub(super) lab: Lab,
    network: Option<ClientNetwork>,
    kind: Kind,
}

/// The labs of a run.
#[derive(Default)]
pub(super) struct Pool {
    /// Those that no case uses now.
    idle: Mutex<Vec<Place>>,
    /// The kinds that did not start, each with the reason. They are not tried again.
    broken: Mutex<Vec<(Kind, String)>>,
}

impl Pool {
    /// Takes an idle lab or starts a new one, and moves this thread into the lab's client network. Cases are ordered by
    /// kind, so this ends the idle labs of other kinds.
    pub(super) fn take(&self, kind: &Kind) -> Result<Place> {
        let (obsolete, idle) = {
            let mut all = lock(&self.idle);
            let obsolete = Vec::from_iter(all.extract_if(.., |place| place.kind != *kind));
            (obsolete, all.pop())
        };
        end_all(obsolete);
        let Some(place) = idle else {
            return self.start(kind);
        };
        place.network.iter().try_for_each(ClientNetwork::enter)?;
        place.lab.enter();
        Ok(place)
    }

    fn start(&self, kind: &Kind) -> Result<Place> {
        if let Some((_, reason)) = lock(&self.broken).iter().find(|(it, _)| it == kind) {
            bail!("{reason}");
        }
        start(kind).inspect_err(|error| {
            if !error.is::<Unavailable>() {
                eprintln!("lab: {error:#}");
                lock(&self.broken).push((kind.clone(), format!("{error:#}")));
            }
        })
    }

    /// Cleans a lab for the next case. Ends it if that fails.
    pub(super) fn put_back(&self, place: Place) -> Result<()> {
        place.lab.recover()?;
        lock(&self.idle).push(place);
        Ok(())
    }

    /// Ends all idle labs.
    pub(super) fn end(&self) {
        end_all(std::mem::take(&mut *lock(&self.idle)));
    }
}

fn start(kind: &Kind) -> Result<Place> {
    if let Some(reason) = lab::unavailable() {
        return Err(reason.into());
    }
    let network = kind.has_client_network.then(ClientNetwork::new);
    let network = network.transpose()?;
    network.iter().try_for_each(ClientNetwork::enter)?;
    Ok(Place {
        kind: kind.clone(),
        network,
        lab: Lab::start(&kind.spec)?,
    })
}

fn end_all(places: Vec<Place>) {
    thread::scope(|scope| {
        for place in places {
            scope.spawn(move || drop(place));
        }
    });
}

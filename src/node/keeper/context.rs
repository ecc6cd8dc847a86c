//! The state that the keeper's threads share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::thread;

use flotilla_agent::identity::Identity;
use flotilla_keeper_decisions::jobs::Jobs;
use flotilla_keeper_decisions::rounds::Rounds;
use flotilla_protocol::keeper::{Configuration, Peer};
use parking_lot::{Condvar, Mutex};

use crate::error::{Error, Result};
use crate::host::stops::Situation;
use crate::host::{Host, clock};
use crate::replica::fence::Fence;
use crate::replica::grants::Grantor;
use crate::replica::rounds::Captured;
use crate::replica::store::Store;

/// The keeper's state.
pub(crate) struct Context {
    /// The private key, which workers need too.
    pub(crate) seed: [u8; 32],
    pub(crate) identity: Identity,
    pub(crate) host: Host,
    pub(crate) configuration: Arc<Mutex<Arc<Configuration>>>,
    pub(crate) problems: Mutex<BTreeMap<Subject, String>>,
    /// The containers that an earlier keeper has left frozen have yet to be found.
    pub(crate) is_recovering: AtomicBool,
    pub(crate) fence: Fence,
    pub(crate) grants: Grantor,
    pub(crate) rounds: Mutex<Rounds>,
    /// The captures that their standbys have not accepted.
    pub(crate) unsent: Mutex<Vec<Captured>>,
    pub(crate) jobs: Mutex<Jobs>,
    /// The unconfirmed volumes that have been looked for, each with its identity if it was found.
    pub(crate) unconfirmed: Mutex<BTreeMap<String, Option<String>>>,
    /// The same for the inspected volumes, of which a replaced one counts as not found.
    pub(crate) inspected: Mutex<BTreeMap<String, Option<String>>>,
    pub(crate) store: OnceLock<Store>,
    /// The stages in use, by path in the keeper's volume.
    pub(crate) stages: Claims,
}

/// What a problem of the keeper is about. The first one that has a problem is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Fencing,
    Watchdog,
    Recovery,
    Port,
    Cleanup,
}

impl Context {
    /// Sets or clears a problem.
    pub(crate) fn report(&self, subject: Subject, result: Result<(), impl Display>) {
        match result {
            Ok(()) => self.problems.lock().remove(&subject),
            Err(error) => self.problems.lock().insert(subject, error.to_string()),
        };
    }

    pub(crate) fn configuration(&self) -> Arc<Configuration> {
        Arc::clone(&self.configuration.lock())
    }

    pub(crate) fn peer(&self, node: &str) -> Result<Peer> {
        let peer = self.configuration().peers.get(node).cloned();
        peer.ok_or(Error::UnknownPeer)
    }

    /// Calls `decide` with what decides whether a stopped container may start.
    pub(crate) fn with_situation<T>(&self, decide: impl FnOnce(Situation<'_>) -> T) -> T {
        let configuration = self.configuration();
        let expired = self
            .fence
            .leases()
            .expired(&configuration, clock::monotonic());
        decide((&configuration, &expired))
    }

    /// Starts the containers that are stopped for no copy any more.
    pub(crate) fn resume_writers(&self) -> Result<()> {
        self.with_situation(|it| self.host.stops.resume(it))
    }

    /// Returns the standby copies. That needs a response from the engine once.
    pub(crate) fn store(&self) -> Result<&Store> {
        if let Some(store) = self.store.get() {
            return Ok(store);
        }
        let directory = self.host.beside_volumes("")?;
        let ids = self.host.ids()?;
        let opened = Store::open(directory, ids)?;
        Ok(self.store.get_or_init(|| opened))
    }
}

/// Runs `work` on a new thread.
pub(crate) fn spawn(
    context: &Arc<Context>,
    work: impl FnOnce(&Arc<Context>) + Send + 'static,
) -> io::Result<()> {
    let context = Arc::clone(context);
    thread::Builder::new()
        .spawn(move || work(&context))
        .map(drop)
}

/// Names of which each has one user at a time.
#[derive(Default)]
pub(crate) struct Claims {
    taken: Mutex<BTreeSet<String>>,
    released: Condvar,
}

/// Releases its names when it is dropped.
pub(crate) struct Claim<'a>(&'a Claims, BTreeSet<String>);

impl Claims {
    /// Waits until all names are free, and takes them at once.
    pub(crate) fn take(&self, names: impl IntoIterator<Item = String>) -> Claim<'_> {
        let names = BTreeSet::from_iter(names);
        let mut taken = self.taken.lock();
        self.released
            .wait_while(&mut taken, |it| !it.is_disjoint(&names));
        taken.extend(names.iter().cloned());
        Claim(self, names)
    }

    pub(crate) fn try_take(&self, name: String) -> Option<Claim<'_>> {
        let is_free = self.taken.lock().insert(name.clone());
        is_free.then(|| Claim(self, BTreeSet::from([name])))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.taken.lock().retain(|name| !self.1.contains(name));
        self.0.released.notify_all();
    }
}

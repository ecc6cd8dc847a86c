//! Renews the leases of a node's volumes, and freezes their writers when one expires.
//!
//! The writers resume if the lease is renewed or no longer needed, and are killed if the standby was promoted.
//!
//! **Invariant**: freezing waits for neither the engine, the network nor the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use flotilla_switch_protocol::keeper::Configuration;
use flotilla_switch_protocol::lease::{Holder, RENEWAL_INTERVAL, SILENCE};
use parking_lot::Mutex;

use crate::context::{Context, spawn};
use crate::error::{Error, Result};
use crate::host::engine::Writer;
use crate::host::freezer::{self, Reason};
use crate::host::{clock, files, own_file};
use crate::link::{Link, Request};

/// The epochs in which this node obeys leases.
const EPOCHS: &str = "epochs.json";
/// The boot and the leases, so that a restart of the keeper neither ends nor extends them.
const RENEWALS: &str = "renewals.json";
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the engine is asked for the writers, while no lease is at risk.
const WRITERS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a response. A new connection often succeeds sooner than a retransmission.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The leases of this node's volumes.
#[derive(Default)]
pub(crate) struct Fence {
    leases: Mutex<BTreeMap<String, Holder>>,
    /// Serialises writes to the files.
    saving: Mutex<()>,
    /// The last known writers of each volume that has a lease.
    writers: Mutex<BTreeMap<String, Vec<Writer>>>,
    /// The standby nodes that have a thread.
    renewing: Mutex<BTreeSet<String>>,
    /// For each volume, the result of the last request to its standby.
    contacts: Mutex<BTreeMap<String, Result<(), String>>>,
}

impl Fence {
    pub(crate) fn open() -> Self {
        let epochs: BTreeMap<String, u64> = files::load(&own_file(EPOCHS)).unwrap_or_default();
        let saved: Option<(String, BTreeMap<String, Holder>)> = files::load(&own_file(RENEWALS));
        let saved = saved.filter(|(boot, _)| boot == clock::boot());
        let saved = saved.map(|(_, leases)| leases).unwrap_or_default();
        let holder = |(volume, epoch): (String, u64)| {
            let renewed = saved.get(&volume).filter(|it| it.epoch == epoch);
            let renewed = renewed.and_then(|it| it.renewed);
            (volume, Holder { epoch, renewed })
        };
        Self {
            leases: Mutex::new(epochs.into_iter().map(holder).collect()),
            ..Self::default()
        }
    }

    pub(crate) fn leases(&self) -> BTreeMap<String, Holder> {
        self.leases.lock().clone()
    }

    /// Returns the result of the last request to a volume's standby, if there was one.
    pub(crate) fn contact(&self, volume: &str) -> Option<Result<(), String>> {
        self.contacts.lock().get(volume).cloned()
    }

    /// Adds or removes a lease. It is on disk before anything relies on it.
    fn set(&self, volume: &str, epoch: Option<u64>) -> Result<()> {
        let _saving = self.saving.lock();
        let leases = self.leases().into_iter();
        let mut epochs: BTreeMap<_, _> = leases.map(|(name, it)| (name, it.epoch)).collect();
        let Some(epoch) = epoch else {
            self.leases.lock().remove(volume);
            epochs.remove(volume);
            return Ok(files::save(&own_file(EPOCHS), &epochs)?);
        };
        epochs.insert(volume.to_owned(), epoch);
        files::save(&own_file(EPOCHS), &epochs)?;
        let holder = Holder::new(epoch, clock::monotonic());
        self.leases.lock().insert(volume.to_owned(), holder);
        Ok(())
    }
}

/// Returns true if the writers of a volume must not run.
fn must_stop(configuration: &Configuration, volume: &str, lease: &Holder, now: Duration) -> bool {
    configuration.superseded.contains(volume)
        || (is_current(configuration, volume, lease) && lease.must_stop(now))
}

fn is_current(configuration: &Configuration, volume: &str, lease: &Holder) -> bool {
    let primary = configuration.primaries.get(volume);
    primary.is_some_and(|it| it.epoch == Some(lease.epoch))
}

/// Freezes and thaws writers, for ever.
pub(crate) fn enforce(context: &Context) {
    let (fence, freezer) = (&context.fence, &context.host.freezer);
    loop {
        let (configuration, now) = (context.configuration(), clock::monotonic());
        let mut expired = fence.leases();
        expired.retain(|volume, lease| must_stop(&configuration, volume, lease, now));
        for volume in expired.keys() {
            let mut writers = fence
                .writers
                .lock()
                .get(volume)
                .cloned()
                .unwrap_or_default();
            // Freezing a container that the engine is just starting again would hang that start.
            writers.retain(freezer::is_alive);
            for writer in writers {
                if let Err(error) = freezer.freeze(&Reason::Fence(volume.clone()), &[writer]) {
                    *context.problem.lock() = Some(error.to_string());
                }
            }
        }
        for volume in freezer
            .fenced()
            .into_iter()
            .filter(|it| !expired.contains_key(it))
        {
            freezer.thaw(&Reason::Fence(volume));
        }
        thread::sleep(CHECK_INTERVAL);
    }
}

/// Keeps track of the writers, kills those of superseded volumes, and forgets obsolete leases, for ever.
pub(crate) fn watch_writers(context: &Context) {
    let (fence, mut refreshed) = (&context.fence, Duration::ZERO);
    loop {
        let (leases, now) = (fence.leases(), clock::monotonic());
        let is_due = now >= refreshed + WRITERS_INTERVAL;
        fence
            .writers
            .lock()
            .retain(|volume, _| leases.contains_key(volume));
        for (volume, lease) in &leases {
            if is_due || lease.silence(now) >= SILENCE {
                // After an error, the last known writers are used.
                let _ = refresh(context, volume);
            }
        }
        refreshed = if is_due { now } else { refreshed };
        thread::sleep(CHECK_INTERVAL);
    }
}

fn refresh(context: &Context, volume: &str) -> Result<()> {
    let (fence, configuration) = (&context.fence, context.configuration());
    let is_superseded = configuration.superseded.contains(volume);
    let wanted = configuration.primaries.get(volume).and_then(|it| it.epoch);
    // A lease of an earlier epoch stays until the next one replaces it.
    if !is_superseded && wanted.is_none() {
        return fence.set(volume, None);
    }
    let known = fence
        .writers
        .lock()
        .get(volume)
        .cloned()
        .unwrap_or_default();
    let writers = context.host.writers_of(volume, &known)?;
    fence
        .writers
        .lock()
        .insert(volume.to_owned(), writers.clone());
    match (is_superseded, &*writers) {
        (false, _) => Ok(()),
        (true, []) => fence.set(volume, None),
        (true, _) => writers
            .iter()
            .try_for_each(|it| context.host.engine.order(&it.id, "kill")),
    }
}

/// Starts a thread for each standby node that has none.
pub(crate) fn start_renewals(context: &Arc<Context>) -> io::Result<()> {
    let configuration = context.configuration();
    let mut contacts = context.fence.contacts.lock();
    contacts.retain(|volume, _| configuration.primaries.contains_key(volume));
    drop(contacts);
    for primary in configuration.primaries.values() {
        let node = primary.standby.clone();
        if context.fence.renewing.lock().insert(node.clone()) {
            spawn(context, move |context| {
                renew_with(context, &node);
                context.fence.renewing.lock().remove(&node);
            })?;
        }
    }
    Ok(())
}

/// Renews the leases with one standby node, for as long as there are any.
fn renew_with(context: &Context, node: &str) {
    let (fence, mut link) = (&context.fence, None);
    loop {
        let (configuration, leases) = (context.configuration(), fence.leases());
        let volumes = configuration.primaries.iter();
        let volumes: Vec<_> = volumes.filter(|(_, it)| it.standby == node).collect();
        if volumes.is_empty() {
            return;
        }
        let obeyed = |volume: &str| {
            let lease = leases
                .get(volume)
                .filter(|it| is_current(&configuration, volume, it));
            lease.map(|it| it.epoch)
        };
        let requests = volumes
            .iter()
            .map(|(name, it)| ((*name).clone(), it.pairing, obeyed(name)));
        let sent = clock::monotonic();
        let grants = exchange(context, node, &mut link, requests.collect());
        for (number, (volume, primary)) in volumes.into_iter().enumerate() {
            let contact = match (&grants, obeyed(volume)) {
                (Err(error), _) => Err(error.to_string()),
                (Ok(grants), _) if grants.get(number) != Some(&true) => {
                    Err("its standby does not accept it".to_owned())
                }
                (Ok(_), Some(epoch)) => {
                    let mut leases = fence.leases.lock();
                    leases
                        .get_mut(volume)
                        .into_iter()
                        .for_each(|it| it.renew(epoch, sent));
                    Ok(())
                }
                (Ok(_), None) if primary.epoch.is_some() => fence
                    .set(volume, primary.epoch)
                    .map_err(|it| it.to_string()),
                (Ok(_), None) => Ok(()),
            };
            fence.contacts.lock().insert(volume.clone(), contact);
        }
        if let Some(_saving) = fence.saving.try_lock() {
            // Without it, a restarted keeper freezes the writers until its first renewal.
            let _ = files::save_volatile(&own_file(RENEWALS), &(clock::boot(), fence.leases()));
        }
        thread::sleep(RENEWAL_INTERVAL.saturating_sub(clock::since(sent)));
    }
}

fn exchange(
    context: &Context,
    node: &str,
    kept: &mut Option<Link>,
    requests: Vec<(String, u64, Option<u64>)>,
) -> Result<Vec<bool>> {
    let peer = context.peer(node)?;
    let mut link = kept
        .take()
        .map_or_else(|| Link::connect(&context.identity, &peer), Ok)?;
    link.set_timeout(TIMEOUT)?;
    let silent = |source| Error::SilentPeer {
        node: peer.name.clone(),
        source,
    };
    link.send(&Request::Leases(requests)).map_err(silent)?;
    let grants = link.response().map_err(silent)?.map_err(Error::Reported)?;
    *kept = Some(link);
    Ok(grants)
}

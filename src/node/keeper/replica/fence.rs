//! Renews and stores the [leases](flotilla_keeper_decisions::leases) of a node's volumes, and freezes their writers when
//! one expires.
//!
//! **Invariant**: freezing waits for neither the engine, the network nor the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use flotilla_keeper_decisions::leases::{self, Duty, Epochs, Holders, Leases, duty};
use flotilla_keeper_decisions::watchdog::must_stay;
use flotilla_protocol::keeper::Configuration;
use flotilla_protocol::lease::{RENEWAL_INTERVAL, SILENCE};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::context::{Context, Subject, spawn};
use crate::error::{Error, Result};
use crate::host::engine::Writer;
use crate::host::freezer::{self, Reason};
use crate::host::watchdog::Writers;
use crate::host::{clock, files, own_file};
use crate::link::{Link, Request};

const EPOCHS: &str = "epochs.json";
/// The boot and the leases, so that a restart of the keeper neither ends nor extends them.
const RENEWALS: &str = "renewals.json";
/// The boot and the writers, so that the next keeper can freeze them even if the engine does not respond.
const WRITERS: &str = "writers.json";
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the engine is asked for the writers, while no lease is at risk.
const WRITERS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a response. A new connection often succeeds sooner than a retransmission.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The leases of this node's volumes.
#[derive(Default)]
pub(crate) struct Fence {
    leases: Mutex<Leases>,
    /// Serialises writes to the files.
    saving: Mutex<()>,
    /// The last known writers of each volume that has a lease, or is to get one.
    writers: Mutex<Writers>,
    /// They are saved with the renewals, so that finding them never waits for the disk.
    are_writers_unsaved: AtomicBool,
    /// The standby nodes that have a thread.
    renewing: Mutex<BTreeSet<String>>,
}

impl Fence {
    pub(crate) fn open(configuration: &Configuration) -> Self {
        let epochs = files::load(&own_file(EPOCHS)).map(Option::unwrap_or_default);
        let saved: Holders = of_this_boot(RENEWALS);
        Self {
            leases: Mutex::new(Leases::restore(epochs.ok(), &saved, configuration)),
            writers: Mutex::new(of_this_boot(WRITERS)),
            ..Self::default()
        }
    }

    /// Returns a copy of the leases.
    pub(crate) fn leases(&self) -> Leases {
        self.leases.lock().clone()
    }

    fn adopt(&self, new: Epochs) {
        let _saving = self.saving.lock();
        let mut epochs = self.leases.lock().epochs();
        epochs.extend(new.clone());
        let saved = files::save(&own_file(EPOCHS), &epochs).map_err(|error| error.to_string());
        self.leases.lock().adopt(new, &saved, clock::monotonic());
    }

    fn release(&self, volume: &str) -> Result<()> {
        let _saving = self.saving.lock();
        self.leases.lock().release(volume);
        let epochs = self.leases.lock().epochs();
        Ok(files::save(&own_file(EPOCHS), &epochs)?)
    }

    fn save_writers(&self) {
        if self.are_writers_unsaved.swap(false, Ordering::SeqCst) {
            let all = (clock::boot(), self.writers.lock().clone());
            let has_failed = files::save_volatile(&own_file(WRITERS), &all).is_err();
            (self.are_writers_unsaved).fetch_or(has_failed, Ordering::SeqCst);
        }
    }

    fn writers_of(&self, volume: &str) -> Vec<Writer> {
        self.writers.lock().get(volume).cloned().unwrap_or_default()
    }
}

/// Reads a file of an earlier keeper. It counts as empty after a reboot.
fn of_this_boot<T: Default + DeserializeOwned>(file: &str) -> T {
    let saved: Option<(String, T)> = files::load(&own_file(file)).ok().flatten();
    let saved = saved.filter(|(boot, _)| boot == clock::boot());
    saved.unwrap_or_default().1
}

/// Tells the watchdog what an earlier keeper knew. That must precede any thaw.
pub(crate) fn start(context: &Context) {
    for (volume, writers) in &*context.fence.writers.lock() {
        context.host.freezer.announce_writers(volume, writers);
    }
    let leases = context.fence.leases();
    let configuration = context.configuration();
    (context.host.freezer).add_leases(leases.expiries(&configuration, clock::monotonic()));
}

/// Freezes and thaws writers, for ever.
pub(crate) fn enforce(context: &Context) {
    let freezer = &context.host.freezer;
    loop {
        let expired = freeze_expired(context);
        for volume in &freezer.fenced() - &expired {
            freezer.thaw(&Reason::Fence(volume));
        }
        freezer.retry_thaws();
        thread::sleep(CHECK_INTERVAL);
    }
}

/// Freezes the writers of the expired leases, and tells the watchdog about the others. Returns the expired ones.
fn freeze_expired(context: &Context) -> BTreeSet<String> {
    let fence = &context.fence;
    let freezer = &context.host.freezer;
    let configuration = context.configuration();
    let now = clock::monotonic();
    let expired = fence.leases().expired(&configuration, now);
    let mut result = Ok(());
    for volume in &expired {
        // Freezing a container that the engine is just starting again would hang that start.
        for writer in fence
            .writers_of(volume)
            .into_iter()
            .filter(freezer::is_alive)
        {
            result = result.and(freezer.freeze(&Reason::Fence(volume.clone()), &[writer]));
        }
    }
    context.report(Subject::Fencing, result);
    // The lock keeps an older heartbeat from following a newer one.
    let leases = fence.leases.lock();
    freezer.send_heartbeat(leases.expiries(&configuration, now));
    expired
}

/// Keeps track of the writers, kills those of superseded volumes, and forgets obsolete leases, for ever.
pub(crate) fn watch_writers(context: &Context) {
    let fence = &context.fence;
    let mut refreshed = None;
    let mut before = BTreeSet::new();
    loop {
        let leases = fence.leases();
        let now = clock::monotonic();
        let is_due = refreshed.is_none_or(|at| now >= at + WRITERS_INTERVAL);
        let watched = fence.leases.lock().watched(&context.configuration());
        (fence.writers.lock()).retain(|volume, _| watched.contains(volume));
        for volume in &watched {
            let lease = leases.holders().get(volume);
            let is_new = !before.contains(volume);
            if is_due || is_new || lease.is_some_and(|it| it.silence(now) >= SILENCE) {
                // After an error, the last known writers are used.
                let _ = refresh(context, volume);
            }
        }
        before = watched;
        refreshed = if is_due { Some(now) } else { refreshed };
        thread::sleep(CHECK_INTERVAL);
    }
}

fn refresh(context: &Context, volume: &str) -> Result<()> {
    let fence = &context.fence;
    let duty = duty(&context.configuration(), volume);
    if duty == Duty::Release {
        return fence.release(volume);
    }
    let writers = find_writers(context, volume)?;
    match (duty, &*writers) {
        (Duty::Release | Duty::Watch, _) => Ok(()),
        (Duty::Kill, []) => fence.release(volume),
        (Duty::Kill, _) => writers.iter().try_for_each(|it| {
            // One that a user has paused is not fenced yet.
            freezer::stop_all(&it.cgroup);
            context.host.engine.kill(&it.id)
        }),
    }
}

/// Waits until the keeper may exit after `SIGTERM`, and tells the watchdog whom to freeze then.
pub(crate) fn wait_for_termination(context: &Context) {
    let fence = &context.fence;
    loop {
        let responds = context.host.engine.responds();
        let volumes = fence.leases().epochs().into_keys();
        let has_writers = Vec::from_iter(volumes.map(|volume| {
            if responds {
                // A container may have started a moment ago. After an error, the last known writers are used.
                let _ = find_writers(context, &volume);
            }
            fence.writers_of(&volume).iter().any(freezer::is_alive)
        }));
        if !must_stay(has_writers.contains(&true), responds) {
            freeze_expired(context);
            return;
        }
        thread::sleep(CHECK_INTERVAL);
    }
}

/// Asks the engine for the writers of a volume, and tells the watchdog.
fn find_writers(context: &Context, volume: &str) -> Result<Vec<Writer>> {
    let fence = &context.fence;
    let found = context.host.writers_of(volume, &fence.writers_of(volume));
    if let Err(error @ Error::NoCgroup(_)) = &found {
        (fence.leases.lock()).set_obstacle(volume, Some(error.to_string()));
    }
    let found = found?;
    let mut known = fence.writers.lock();
    if known.insert(volume.to_owned(), found.clone()).as_ref() != Some(&found) {
        context.host.freezer.announce_writers(volume, &found);
        fence.are_writers_unsaved.store(true, Ordering::SeqCst);
    }
    drop(known);
    fence.leases.lock().set_obstacle(volume, None);
    Ok(found)
}

/// Starts a thread for each standby node that has none.
pub(crate) fn start_renewals(context: &Arc<Context>) -> io::Result<()> {
    let configuration = context.configuration();
    context.fence.leases.lock().forget_contacts(&configuration);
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
    let fence = &context.fence;
    let mut link = None;
    loop {
        let configuration = context.configuration();
        let requests = fence.leases.lock().requests(&configuration, node);
        if requests.is_empty() {
            return;
        }
        let sent = clock::monotonic();
        let response = exchange(context, node, &mut link, requests.clone());
        let response = response.map_err(|error| error.to_string());
        let new = fence
            .leases
            .lock()
            .record(&configuration, (&requests, sent), &response);
        if !new.is_empty() {
            fence.adopt(new);
            // The next request makes the standby rely on the lease, and the keeper may end at any moment.
            context
                .host
                .freezer
                .add_leases((fence.leases()).expiries(&configuration, clock::monotonic()));
        }
        if let Some(_saving) = fence.saving.try_lock() {
            // Without it, a restarted keeper freezes the writers until its first renewal.
            let leases = fence.leases();
            let _ = files::save_volatile(&own_file(RENEWALS), &(clock::boot(), leases.holders()));
            fence.save_writers();
        }
        thread::sleep(RENEWAL_INTERVAL.saturating_sub(clock::since(sent)));
    }
}

fn exchange(
    context: &Context,
    node: &str,
    kept: &mut Option<Link>,
    requests: Vec<leases::Request>,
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

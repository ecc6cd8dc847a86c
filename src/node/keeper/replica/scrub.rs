//! Reads standby copies back from the disk. The next round repairs what differs from the manifest.
//!
//! Rounds continue meanwhile, so a difference is only a suspicion until it is confirmed while the copy is held.

use std::time::Duration;
use std::{fs, thread};

use flotilla_keeper_decisions::copies::{Health, due_for_scrub};

use super::store::{Held, Store};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::host::clock;
use crate::tree::audit::{Faults, audit, correct};
use crate::tree::manifest::{self, Reader};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a scrub that has found damage or has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The passes that do not hold the copy. Each leaves fewer suspects for the next.
const CONCURRENT_PASSES: usize = 3;

/// Scrubs the copies that are due, for ever.
pub(crate) fn keep_scrubbing(context: &Context) {
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(store) = context.store.get() else {
            continue;
        };
        for volume in due_for_scrub(
            &context.configuration(),
            &store.generations(),
            clock::steady(),
        ) {
            let is_wanted = || context.configuration().standbys.contains_key(&volume);
            // The copy's health has the reason.
            if scrub(store, &volume, &is_wanted).is_err() {
                thread::sleep(RETRY_DELAY);
            }
        }
    }
}

/// Reads all of a copy, and records its health. Fails unless it is intact.
pub(crate) fn scrub(store: &Store, volume: &str, is_wanted: &dyn Fn() -> bool) -> Result<()> {
    let result = compare(store, volume, is_wanted);
    match &result {
        Ok(()) | Err(Error::DamagedCopy { .. }) => {}
        Err(_) if !is_wanted() => return Err(Error::Cancelled),
        Err(error) => store
            .hold(volume)?
            .record(|it| it.suspect(format!("it cannot be checked: {error}")))?,
    }
    result
}

/// Makes a scrub due if a copy's manifest is damaged, which fails every update.
pub(super) fn check_manifest(store: &Store, volume: &str) -> Result<()> {
    let held = store.hold(volume)?;
    match intact_manifest(&held) {
        Some(_) => Ok(()),
        None => held.record(|it| it.suspect("its manifest is damaged".to_owned())),
    }
}

fn compare(store: &Store, volume: &str, is_wanted: &dyn Fn() -> bool) -> Result<()> {
    let began = clock::steady();
    let mut suspects = None::<Faults>;
    let suspicions = store.hold(volume)?.generation.health.suspicions;
    for _ in 0..CONCURRENT_PASSES {
        let held = store.hold(volume)?;
        let manifest = intact_manifest(&held);
        let tree = held.tree();
        fs::create_dir_all(&tree)?;
        drop(held);
        // Without it, a pass would not look into directories, and so suspect nothing in them.
        let Some(manifest) = manifest else {
            continue;
        };
        let faults = audit(manifest, (&tree, store.ids), suspects.as_ref(), is_wanted)?;
        if suspects.insert(faults).is_empty() {
            break;
        }
    }
    let held = store.hold(volume)?;
    // Without a manifest, all files are unexpected, and are sent again.
    let manifest = intact_manifest(&held);
    let has_manifest = manifest.is_some();
    let faults = match suspects.as_ref().is_some_and(Faults::is_empty) && has_manifest {
        true => Faults::new(),
        false => audit(
            manifest.unwrap_or_default(),
            (&held.tree(), store.ids),
            suspects.as_ref(),
            is_wanted,
        )?,
    };
    let why = match faults.keys().next() {
        _ if !has_manifest => "its manifest is damaged".to_owned(),
        None if held.generation.health.suspicions != suspicions => {
            return Err(Error::ChangedDuringScrub);
        }
        // Another scrub in progress would take a change of the count for a new suspicion.
        None => {
            return held.record(|_| Health {
                suspicions,
                ..Health::intact(began)
            });
        }
        Some(path) if faults.len() == 1 => format!("{path} differs"),
        Some(path) => format!("{path} and {} other files differ", faults.len() - 1),
    };
    let manifest = has_manifest
        .then(|| Reader::open(&held.manifest()))
        .transpose()?;
    let digest = correct(manifest.unwrap_or_default(), held.next_manifest()?, &faults)?;
    held.replace_manifest(digest, Health::damaged(why.clone()))?;
    let volume = volume.to_owned();
    Err(Error::DamagedCopy { volume, why })
}

fn intact_manifest(held: &Held<'_>) -> Option<Reader> {
    let digest = Reader::open(&held.manifest())
        .and_then(manifest::digest_of)
        .ok()?;
    (digest == held.generation.digest).then(|| Reader::open(&held.manifest()).ok())?
}

//! Stores the [grants](flotilla_keeper_decisions::grants) of a standby.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use flotilla_keeper_decisions::copies::Generation;
use flotilla_keeper_decisions::grants::{Grants, SAVE_INTERVAL};
use flotilla_keeper_decisions::leases::Request;
use flotilla_protocol::keeper::{Configuration, CopyStatus};
use parking_lot::Mutex;

use crate::context::Context;
use crate::host::{clock, files, own_file};

const EPOCHS: &str = "grants.json";
const TIMES: &str = "grant-times.json";

/// The leases that this node grants.
pub(crate) struct Grantor(Mutex<Grants>);

impl Grantor {
    pub(crate) fn open() -> Self {
        // Without these records, the standby confirms less.
        let epochs = files::load(&own_file(EPOCHS)).ok().flatten();
        let times = files::load(&own_file(TIMES)).ok().flatten();
        Self(Mutex::new(Grants::restore(
            epochs.unwrap_or_default(),
            &times.unwrap_or_default(),
            clock::monotonic(),
            clock::steady(),
        )))
    }

    /// Records when each lease was last granted. Never returns.
    pub(crate) fn keep_saving(&self) {
        loop {
            thread::sleep(SAVE_INTERVAL);
            let times = self.0.lock().times(clock::monotonic(), clock::wall());
            if times.is_empty() || files::save(&own_file(TIMES), &times).is_err() {
                // An outdated time would hide lost writes.
                let _ = fs::remove_file(own_file(TIMES));
            }
        }
    }

    /// Handles a node's request for a lease. Returns true if it is granted.
    pub(crate) fn request(&self, context: &Context, node: &str, request: &Request) -> bool {
        // The configuration is read under the lock, so no grant follows a report that the node is fenced.
        let mut grants = self.0.lock();
        let verdict = grants.request(&context.configuration(), node, request, clock::monotonic());
        if verdict.outdates_times {
            let _ = fs::remove_file(own_file(TIMES));
        }
        if verdict.changes_epochs {
            let _ = files::save_volatile(&own_file(EPOCHS), &grants.epochs());
        }
        verdict.is_granted
    }

    pub(crate) fn status(
        &self,
        configuration: &Configuration,
        mut copies: BTreeMap<String, Option<Generation>>,
    ) -> BTreeMap<String, CopyStatus> {
        // The real clock may be too close to 1970 to subtract an age from.
        let mut grants = self.0.lock();
        let now = Duration::MAX;
        for copy in copies.values_mut().flatten() {
            copy.taken = now.saturating_sub(age_of(copy));
        }
        grants.status(configuration, copies, clock::monotonic(), now)
    }
}

/// Returns the time since the volume had a copy's content.
pub(super) fn age_of(copy: &Generation) -> Duration {
    match &copy.moment {
        Some((boot, moment)) if boot == clock::boot() => clock::since(*moment),
        _ => clock::age_of(copy.taken),
    }
}

//! Copies each group of volumes to its standby at the configured interval. No manager is needed for that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_switch_protocol::keeper::{Configuration, Primary, PrimaryStatus, Round};
use parking_lot::Mutex;

use super::sender;
use super::store::Offer;
use crate::capture::{Stages, capture};
use crate::context::{Context, spawn};
use crate::error::{Error, Result};
use crate::host::clock;
use crate::link::Link;

/// The directory of the stages.
pub(crate) const STAGES: &str = "replica-stages";
/// The most groups that are copied at once.
const MAX_CONCURRENCY: usize = 4;
/// Writers run at least this many times as long as they were paused.
const RUN_RATIO: u32 = 9;
/// The delay after a first failure. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The volumes that are copied together, by name.
type Group = BTreeMap<String, Primary>;

/// The rounds of all volumes.
#[derive(Default)]
pub(crate) struct Rounds(Mutex<BTreeMap<String, State>>);

#[derive(Default)]
struct State {
    /// The group of the last round. A change makes the next one due.
    group: Group,
    is_running: bool,
    due: Duration,
    failures: u32,
    error: Option<String>,
    is_replaced: bool,
    last: Option<Round>,
}

impl Rounds {
    pub(crate) fn is_any_running(&self) -> bool {
        self.0.lock().values().any(|it| it.is_running)
    }

    pub(crate) fn status(
        &self,
        context: &Context,
        configuration: &Configuration,
    ) -> BTreeMap<String, PrimaryStatus> {
        let (leases, fenced) = (context.fence.leases(), context.host.freezer.fenced());
        let (states, now) = (self.0.lock(), clock::monotonic());
        let volumes = configuration
            .primaries
            .keys()
            .chain(leases.holders().keys())
            .chain(&fenced);
        let status = |volume: &String| {
            let (state, contact) = (states.get(volume), leases.contact(volume).cloned());
            let status = PrimaryStatus {
                lease: leases
                    .holders()
                    .get(volume)
                    .map(|it| (it.epoch, it.silence(now))),
                error: contact
                    .and_then(Result::err)
                    .or_else(|| state?.error.clone()),
                is_replaced: state.is_some_and(|it| it.is_replaced),
                round: state.and_then(|it| it.last),
            };
            (volume.clone(), status)
        };
        volumes.map(status).collect()
    }
}

/// Finds the volumes that may not be those of their copies. This does not wait for a round, which needs the standby.
pub(crate) fn check_identities(context: &Context) {
    for (name, primary) in &context.configuration().primaries {
        let is_same = |expected| {
            context
                .host
                .volume(name)
                .is_ok_and(|it| it.identity == expected)
        };
        let is_replaced = !primary.identity.as_deref().is_none_or(is_same);
        context
            .rounds
            .0
            .lock()
            .entry(name.clone())
            .or_default()
            .is_replaced = is_replaced;
    }
}

/// Starts the rounds that are due, longest waiting first.
pub(crate) fn start_due(context: &Arc<Context>) -> io::Result<()> {
    // The configuration is read under the lock, so no round follows a report that the keeper is idle.
    let (mut states, configuration) = (context.rounds.0.lock(), context.configuration());
    states.retain(|volume, it| it.is_running || configuration.primaries.contains_key(volume));
    let running = states.values().filter(|it| it.is_running);
    let running: BTreeSet<_> = running.filter_map(|it| it.group.keys().next()).collect();
    let free = MAX_CONCURRENCY.saturating_sub(running.len());
    let leases = context.fence.leases();
    let due_at = |group: &Group| {
        let mut due = Duration::MAX;
        for volume in group.keys() {
            // There is no use in pausing writers for a standby that does not respond.
            leases.contact(volume)?.as_ref().ok()?;
            due = match states.get(volume) {
                Some(state) if state.is_running => return None,
                Some(state) if is_same(&state.group, group) => due.min(state.due),
                _ => Duration::ZERO,
            };
        }
        Some(due).filter(|it| *it <= clock::monotonic())
    };
    let due = groups(&configuration).filter_map(|group| Some((due_at(&group)?, group)));
    let mut due: Vec<_> = due.collect();
    due.sort_by_key(|(at, _)| *at);
    for (_, group) in due.into_iter().take(free) {
        for volume in group.keys() {
            let state = states.entry(volume.clone()).or_default();
            (state.is_running, state.group) = (true, group.clone());
        }
        spawn(context, move |context| run_and_record(context, &group))?;
    }
    Ok(())
}

/// Copies the current content of volumes, with the rest of their groups.
pub(crate) fn flush(context: &Context, volumes: &BTreeSet<String>) -> Result<()> {
    let configuration = context.configuration();
    if let Some(other) = volumes
        .iter()
        .find(|it| !configuration.primaries.contains_key(*it))
    {
        return Err(Error::NoStandby(other.clone()));
    }
    let mut affected = groups(&configuration).filter(|it| it.keys().any(|it| volumes.contains(it)));
    affected.try_for_each(|group| run(context, &group).map(drop))
}

/// Returns true if nothing has changed that calls for a round. The identity only confirms the last one.
fn is_same(one: &Group, other: &Group) -> bool {
    let options = |(name, it): (&String, &Primary)| {
        (
            name.clone(),
            Primary {
                identity: None,
                ..it.clone()
            },
        )
    };
    one.iter().map(options).eq(other.iter().map(options))
}

fn groups(configuration: &Configuration) -> impl Iterator<Item = Group> {
    let mut groups = BTreeMap::<_, Group>::new();
    for (volume, primary) in &configuration.primaries {
        let group = groups
            .entry((&primary.group, &primary.standby))
            .or_default();
        group.insert(volume.clone(), primary.clone());
    }
    groups.into_values()
}

fn run_and_record(context: &Context, group: &Group) {
    let started = clock::monotonic();
    let result = run(context, group);
    let interval = group
        .values()
        .map(|it| it.interval)
        .min()
        .unwrap_or_default();
    let (mut states, now) = (context.rounds.0.lock(), clock::monotonic());
    for volume in group.keys() {
        let state = states.entry(volume.clone()).or_default();
        state.is_running = false;
        state.error = result.as_ref().err().map(ToString::to_string);
        state.failures = if result.is_ok() {
            0
        } else {
            state.failures + 1
        };
        state.last = result.as_ref().ok().copied().or(state.last);
        state.due = match &result {
            Ok(round) => (started + interval).max(now + round.pause * RUN_RATIO),
            Err(error) => now + retry_delay(error, state.failures, interval),
        };
    }
}

/// Returns the delay after this many failures in a row. A pause that exceeded its budget is not repeated sooner than
/// a successful one would be.
fn retry_delay(error: &Error, failures: u32, interval: Duration) -> Duration {
    let first = match error {
        Error::OverBudget { .. } => interval,
        _ => RETRY_DELAY,
    };
    let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
    first
        .saturating_mul(factor)
        .min(MAX_RETRY_DELAY.max(interval))
}

fn run(context: &Context, group: &Group) -> Result<Round> {
    let host = &context.host;
    let _claim = context
        .stages
        .take(group.keys().map(|it| format!("{STAGES}/{it}")));
    let (mut stages, mut offers) = (Stages::new(), Vec::new());
    for (name, primary) in group {
        let volume = host.volume(name)?;
        if (primary.identity.as_ref()).is_some_and(|it| *it != volume.identity) {
            return Err(Error::Recreated(name.clone()));
        }
        stages.insert(name.clone(), host.stage(STAGES, name, &volume)?);
        offers.push(Offer {
            volume: name.clone(),
            pairing: primary.pairing,
            identity: volume.identity,
        });
    }
    let options = group.iter().map(|(name, it)| (&**name, &it.consistency));
    let captured = capture(host, &mut stages, &options.collect())?;
    // A volume that was removed during the copy would look like one whose files were deleted.
    for offer in &offers {
        if host.volume(&offer.volume)?.identity != offer.identity {
            return Err(Error::ReplacedDuringCopy);
        }
    }
    let standby = group.values().next().map_or("", |it| &it.standby);
    let peer = context.peer(standby)?;
    let mut link = Link::connect(&context.identity, &peer)?;
    let volumes: Vec<_> = offers.into_iter().zip(stages.values()).collect();
    sender::send(&mut link, &volumes, captured.moment).map_err(|error| Error::Transfer {
        node: peer.name,
        source: Box::new(error),
    })?;
    Ok(Round {
        pause: captured.pause,
        sent_bytes: link.sent,
    })
}

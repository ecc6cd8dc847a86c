//! Identifies the directories of the volumes that the leader has asked about.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_protocol::keeper::Job;

use crate::context::Context;
use crate::error::Error;
use crate::host::clock;

/// The interval at which a directory that was found is identified again.
const INTERVAL: Duration = Duration::from_secs(10);

/// Updates the identities. `last` is when all of them were.
pub(crate) fn refresh(context: &Context, last: &mut Duration) {
    let configuration = context.configuration();
    *context.unconfirmed.lock() = identify(context, &configuration.unconfirmed, true);
    let is_due = clock::since(*last) >= INTERVAL;
    if is_due {
        *last = clock::monotonic();
    }
    let mut known = context.inspected.lock();
    known.retain(|name, _| configuration.inspected.contains(name));
    let names = configuration.inspected.iter();
    let names =
        Vec::from_iter(names.filter(|it| is_due || !matches!(known.get(*it), Some(Some(_)))));
    drop(known);
    update(context, names);
}

/// Updates the identities of a job's volumes, so that they are reported with its result.
pub(crate) fn refresh_for(context: &Context, job: &Job) {
    match job {
        Job::Settle(volumes) => update(context, Vec::from_iter(volumes)),
        Job::Backup(_, sources) => update(context, Vec::from_iter(sources.keys())),
        _ => {}
    }
}

fn update(context: &Context, names: Vec<&String>) {
    let found = identify(context, names.iter().copied(), false);
    let mut known = context.inspected.lock();
    known.retain(|name, _| !names.contains(&name));
    known.extend(found);
}

/// Leaves out the volumes whose engine does not respond.
fn identify<'a>(
    context: &Context,
    names: impl IntoIterator<Item = &'a String>,
    may_be_replaced: bool,
) -> BTreeMap<String, Option<String>> {
    let one = |name: &String| match context.host.volume(name) {
        Err(Error::Engine(_)) => None,
        found => {
            let found = found.ok().filter(|it| may_be_replaced || !it.is_replaced);
            Some((name.clone(), found.map(|it| it.identity)))
        }
    };
    names.into_iter().filter_map(one).collect()
}

//! Takes over the containers that an earlier keeper or its watchdog has left frozen. They count as fenced, so they run
//! again unless a lease has expired.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use flotilla_protocol::keeper::Job;

use crate::context::{Context, Subject, spawn};
use crate::error::{Error, Result};
use crate::host::watchdog::Writers;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Begins the recovery. That must precede the release of any lease.
pub(crate) fn start(context: &Arc<Context>) -> io::Result<()> {
    let volumes = volumes(context);
    end_pauses_unless_expired(context);
    spawn(context, move |context| {
        let freezer = &context.host.freezer;
        while let Err(error) = adopt(context, &volumes) {
            let record = freezer.unreadable_record().map(|it| format!("{it}, and "));
            let record = record.unwrap_or_default();
            let problem = format!("containers may still be frozen: {record}{error}");
            context.report(Subject::Recovery, Err(problem));
            thread::sleep(RETRY_DELAY);
            end_pauses_unless_expired(context);
        }
        freezer.end_inherited_pauses();
        context.report(Subject::Recovery, Result::<()>::Ok(()));
        context.is_recovering.store(false, Ordering::SeqCst);
    })
}

/// After a lease has expired, the record of a pause may be that of a container which the watchdog has fenced since.
fn end_pauses_unless_expired(context: &Context) {
    if context.with_situation(|(_, expired)| expired.is_empty()) {
        context.host.freezer.end_inherited_pauses();
    }
}

/// Returns the volumes whose writers may have been frozen.
fn volumes(context: &Context) -> BTreeSet<String> {
    let configuration = context.configuration();
    let leases = context.fence.leases();
    let sources = configuration.jobs.values().filter_map(|job| match job {
        Job::Backup(_, sources) => Some(sources.keys()),
        _ => None,
    });
    (sources.flatten())
        .chain(configuration.primaries.keys())
        .chain(&configuration.backed_up)
        .chain(leases.holders().keys())
        .cloned()
        .collect()
}

fn adopt(context: &Context, volumes: &BTreeSet<String>) -> Result<()> {
    let host = &context.host;
    let mut writers = Writers::new();
    for volume in volumes {
        match host.writers_of(volume, &[]) {
            // No keeper has frozen these. The volume's copies report the error.
            Err(Error::NoCgroup(_) | Error::ForeignEngine) => {}
            found => drop(writers.insert(volume.clone(), found?)),
        }
    }
    host.freezer.adopt(&host.engine, &writers)
}

//! Runs the jobs in the configuration, each on its own thread, and keeps their results until they disappear from it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use flotilla_switch_protocol::keeper::{Configuration, Job, Location, Outcome, Peer};
use parking_lot::Mutex;

use crate::context::{Context, spawn};
use crate::error::Result;
use crate::replica::rounds;
use crate::{backup, install};

type Results = BTreeMap<String, Option<Result<Outcome, String>>>;

/// The jobs that have started.
#[derive(Default)]
pub(crate) struct Jobs(Mutex<Results>);

impl Jobs {
    pub(crate) fn status(&self) -> Results {
        self.0.lock().clone()
    }
}

pub(crate) fn start_new(context: &Arc<Context>) -> io::Result<()> {
    let (configuration, mut results) = (context.configuration(), context.jobs.0.lock());
    results.retain(|id, result| result.is_none() || configuration.jobs.contains_key(id));
    for (id, job) in &configuration.jobs {
        if results.contains_key(id) || !is_ready(&configuration, job) {
            continue;
        }
        results.insert(id.clone(), None);
        let (id, job, first_server) = (id.clone(), job.clone(), server(&configuration, job));
        spawn(context, move |context| {
            let result = run(context, &id, &job).map_err(|error| error.to_string());
            // The repository's node has another keeper now, so the job starts again.
            match result.is_err() && server(&context.configuration(), &job) != first_server {
                true => context.jobs.0.lock().remove(&id),
                false => context.jobs.0.lock().insert(id, Some(result)),
            };
        })?;
    }
    Ok(())
}

/// Returns false until the key of the repository's node is known.
fn is_ready(configuration: &Configuration, job: &Job) -> bool {
    match job.location() {
        Some(Location::Directory { node, .. }) => {
            *node == configuration.node || configuration.peers.contains_key(node)
        }
        Some(Location::S3(_)) | None => true,
    }
}

/// Returns the other node that has the job's repository.
pub(crate) fn server(configuration: &Configuration, job: &Job) -> Option<Peer> {
    match job.location()? {
        Location::Directory { node, .. } => configuration.peers.get(node).cloned(),
        Location::S3(_) => None,
    }
}

fn run(context: &Context, id: &str, job: &Job) -> Result<Outcome> {
    match job {
        Job::Flush(volumes) => rounds::flush(context, volumes).map(|()| Outcome::Done),
        Job::Install(installation) => {
            install::install(context, installation).map(|()| Outcome::Done)
        }
        _ => backup::run(context, id, job),
    }
}

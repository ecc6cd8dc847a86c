//! The releases that specs have, and that the tasks on the engines run or have run.

use std::collections::BTreeSet;

use api_compat::extensions::labels;
use flotilla_model::Service;

use crate::world::World;

/// One run of a task that has printed its release.
#[derive(Debug)]
pub(crate) struct Run {
    /// The name of its service.
    pub(crate) service: String,
    pub(crate) service_id: String,
    pub(crate) container: String,
    pub(crate) release: u64,
    /// When it was started, in nanoseconds since 1970.
    pub(crate) started: i64,
    /// When it exited with 0.
    pub(crate) succeeded: Option<i64>,
}

impl Run {
    /// Returns true for the run of a pre-deploy command.
    pub(crate) fn is_command(&self) -> bool {
        self.service.ends_with("-pre-deploy")
    }
}

/// Returns the release in a spec, in a create body or in a line that a container prints.
pub(crate) fn release_in(text: &str) -> Option<u64> {
    let (_, rest) = text.split_once("release ")?;
    rest.split('"').next()?.parse().ok()
}

/// Returns all runs so far, the oldest first.
pub(crate) fn runs(world: &World) -> Vec<Run> {
    let hosts = world.hosts.iter();
    let all = hosts.flat_map(|host| host.engine.printing_runs());
    let mut runs = Vec::from_iter(all.filter_map(|run| {
        Some(Run {
            service: label(&run.labels, labels::SERVICE_NAME)?.to_owned(),
            service_id: label(&run.labels, labels::SERVICE_ID)?.to_owned(),
            container: run.id,
            release: release_in(&run.line)?,
            started: run.started,
            succeeded: run.succeeded,
        })
    }));
    runs.sort_by(|one, other| (one.started, &one.service).cmp(&(other.started, &other.service)));
    runs
}

/// Returns the release of each running container of a service, in ascending order.
pub(crate) fn running(world: &World, service: &Service) -> Vec<u64> {
    let id = service.id.to_string();
    let all = world.hosts.iter().flat_map(|host| host.engine.containers());
    let own = all.filter(|container| {
        container.phase.is_up() && label(&container.labels, labels::SERVICE_ID) == Some(&id)
    });
    let mut releases = Vec::from_iter(own.filter_map(|container| release_in(&container.prints?)));
    releases.sort_unstable();
    releases
}

/// Returns the releases in a revision of the project or stack with this name, unless the leader cannot read it.
pub(crate) async fn of_revision(world: &World, name: &str, number: u64) -> Option<BTreeSet<u64>> {
    let seen = world.seen();
    let (_, history) = seen.histories_named(name).next()?;
    let revision = history.revisions.iter().find(|it| it.number == number)?;
    let specs = world.specs_of(revision).await?;
    // The worker of the Compose project prints none.
    let printing = specs.iter().filter(|(service, _)| *service != "worker");
    let releases = printing.map(|(_, saved)| release_in(&saved.spec));
    releases.collect()
}

fn label<'a>(all: &'a [(String, String)], key: &str) -> Option<&'a str> {
    let (_, value) = all.iter().find(|(name, _)| name == key)?;
    Some(value)
}

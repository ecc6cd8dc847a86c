//! Gives jobs to keepers, and waits for their results.
//!
//! `plan_keepers` adds each job to its keeper's configuration, [`super::sync`] sends that to the node, and the keeper's
//! `jobs.rs` runs the job. The result returns in the keeper's status.
//!
//! **Invariant**: a job is in its keeper's configuration for as long as its handle exists. A new leader cancels it.

use std::time::Duration;

use flotilla_model::{NodeId, RequestId};
use flotilla_planner::agents::Status;
use flotilla_planner::protection::{keeper_obstacle, peer_obstacle};
use flotilla_planner::view::View;
use flotilla_protocol::keeper::{Job, Location, Outcome};
use flotilla_runtime::clock;

use crate::agents::tracker::REPORT_POLL_INTERVAL;
use crate::leader::term::Term;
use crate::{Core, Error};

/// Timeout for a keeper that does not report the job. Its image may have to be sent first.
const START_TIMEOUT: Duration = Duration::from_secs(150);

/// A job in progress.
pub(crate) struct KeeperJob<'a> {
    core: &'a Core,
    term: &'a Term,
    pub(crate) id: String,
    node: NodeId,
    /// The other node that has the repository.
    server: Option<NodeId>,
}

impl<'a> KeeperJob<'a> {
    /// Runs a job to its end.
    pub(crate) async fn run(
        core: &'a Core,
        term: &'a Term,
        node: NodeId,
        job: Job,
    ) -> Result<Outcome, Error> {
        Self::start(core, term, node, job)?.outcome().await
    }

    /// Starts a job.
    pub(crate) fn start(
        core: &'a Core,
        term: &'a Term,
        node: NodeId,
        job: Job,
    ) -> Result<Self, Error> {
        let server = match job.location() {
            Some(Location::Directory { node: server, .. }) => {
                server.parse().ok().filter(|it| *it != node)
            }
            Some(Location::S3(_)) | None => None,
        };
        let id = RequestId::from_bytes(clock::random_bytes()).to_string();
        let started = Self {
            core,
            term,
            id: id.clone(),
            node,
            server,
        };
        core.view(|view| started.check_nodes(view))?;
        term.agents.jobs.lock().insert(id, (node, job));
        term.agents.rounds.request();
        Ok(started)
    }

    /// Waits for the result. Fails if a node goes down or the term ends.
    pub(crate) async fn outcome(&self) -> Result<Outcome, Error> {
        let mut deadline = clock::deadline(START_TIMEOUT);
        loop {
            self.term.ensure_current()?;
            let report = self.core.view(|view| {
                self.check_nodes(view)?;
                Ok::<_, Error>(self.term.agents.keeper_report(view, self.node))
            })?;
            let status = report.as_deref().and_then(Status::of_keeper);
            match status.and_then(|it| it.jobs.get(&self.id)) {
                Some(Some(result)) => return result.clone().map_err(Error::Conflict),
                Some(None) => deadline = clock::deadline(START_TIMEOUT),
                None if clock::instant() < deadline => {}
                None => {
                    let node = self.core.view(|view| view.node_name(self.node));
                    let why = report.and_then(|it| it.error.clone());
                    let why =
                        why.unwrap_or_else(|| "does not respond: see the leader's log".to_owned());
                    return Err(Error::Conflict(format!("the keeper on node {node} {why}")));
                }
            }
            tokio::time::sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    fn check_nodes(&self, view: &View<'_>) -> Result<(), Error> {
        let of_server = || {
            let why = match view.cluster.node(self.server?) {
                Some(node) => peer_obstacle(view, node.id)?,
                None => "its node was removed: set it again with `flotilla volume repository`"
                    .to_owned(),
            };
            Some(format!("the repository is unavailable: {why}"))
        };
        let obstacle = keeper_obstacle(view, self.node).or_else(of_server);
        obstacle.map_or(Ok(()), |why| Err(Error::Conflict(why)))
    }
}

impl Drop for KeeperJob<'_> {
    fn drop(&mut self) {
        self.term.agents.jobs.lock().remove(&self.id);
        self.term.agents.rounds.request();
    }
}

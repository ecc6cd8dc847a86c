//! Prepares the scoped socket of a container.
//!
//! **Invariant**: the cluster creates or starts such a container only once its socket accepts connections.

use std::time::Duration;

use api_compat::containers::create::Create;
use bytes::Bytes;
use flotilla_engine::Host;
use flotilla_model::{ContainerId, Placement, RequestId};
use flotilla_planner::overlay::Program;
use flotilla_planner::sockets::{for_engine, link_target, linked_paths};
use flotilla_planner::view::overlay::program_image;
use flotilla_runtime::clock;
use futures_util::future::BoxFuture;

use super::Containers;
use super::links::create_links;
use crate::Error;
use crate::agents::tracker::REPORT_POLL_INTERVAL;

/// Timeout for a node's socket agent, whose image may have to be sent first.
const AGENT_TIMEOUT: Duration = Duration::from_secs(50);
/// Timeout for reading the image, and for writing the links.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(30);

impl Containers {
    /// Waits until the scoped socket of a placement accepts connections, if it has one.
    pub(crate) async fn until_socket_listens(
        &self,
        host: &Host,
        request: RequestId,
    ) -> Result<(), Error> {
        let core = &self.core;
        let placement = core.cluster().placement(request).cloned();
        let Some(scope) = placement.and_then(|it| it.socket_scope()) else {
            return Ok(());
        };
        let fail = |why: String| {
            let node = &host.info.name;
            Error::Conflict(format!(
                "the container's Docker socket cannot be served on node {node}: {why}"
            ))
        };
        core.view(|view| program_image(view, &host.observed(), Program::Agents).map(drop))
            .map_err(|missing| fail(missing.to_string()))?;
        let term = core.term();
        let scope = scope.name();
        let deadline = clock::deadline(AGENT_TIMEOUT);
        loop {
            term.ensure_current()?;
            host.ready()?;
            match core.view(|view| term.agents.check_socket(view, host.info.id, &scope)) {
                Ok(()) => return Ok(()),
                Err(_) if core.cluster().placement(request).is_none() => {
                    return Err(fail("the container was removed".to_owned()));
                }
                Err(why) if deadline <= clock::instant() => {
                    return Err(fail(format!("its socket agent {why}")));
                }
                Err(_) => tokio::time::sleep(REPORT_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns an engine's create body with the container's scoped socket, if it has one.
    pub(super) async fn with_scoped_socket(
        &self,
        host: &Host,
        request: RequestId,
        wanted: &Create<'_>,
        image: &str,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        self.until_socket_listens(host, request).await?;
        let cluster = self.core.cluster();
        let id = self.core.cluster_id().to_string();
        // If the image is missing, the create reports that.
        let image = match cluster
            .placement(request)
            .is_some_and(|it| it.if_lost.socket.is_some())
        {
            true => {
                host.within(ENGINE_TIMEOUT, host.inspect_image(&image))
                    .await?
                    .body
            }
            false => Bytes::new(),
        };
        for_engine(&cluster, &id, request, wanted, (body, &image)).map_err(Error::Rejected)
    }

    /// Prepares the scoped socket of a container that is about to start, if it has one.
    pub fn prepare_socket<'a>(
        &'a self,
        host: &'a Host,
        placement: &'a Placement,
        id: ContainerId,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.until_socket_listens(host, placement.request).await?;
            Ok(self.link_scoped_socket(host, placement, id).await?)
        })
    }

    /// Writes the links to a container's scoped socket, unless it has none or is running.
    pub(crate) async fn link_scoped_socket(
        &self,
        host: &Host,
        placement: &Placement,
        id: ContainerId,
    ) -> Result<(), flotilla_engine::Error> {
        let inventory = &self.core.fleet.inventory;
        let is_up = || inventory.get(&id).is_some_and(|it| it.state.is_up());
        if placement.if_lost.socket.is_none() || is_up() {
            return Ok(());
        }
        let linking = async {
            let paths = linked_paths(&host.inspect_container(&id).await?);
            create_links(host, id, &paths, &link_target()).await
        };
        host.within(ENGINE_TIMEOUT, linking).await
    }
}

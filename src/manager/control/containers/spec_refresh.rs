//! Refreshes the create specs of modified and adopted containers by inspecting them.
//!
//! **Invariant**: a create spec is either current or marked as outdated in the state, so reconciliation retries a
//! failed or missed refresh.

use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::create::Body;
use api_compat::containers::restart_policy::{self, RestartPolicy};
use api_compat::extensions::dns_names;
use api_compat::extensions::policies::Policies;
use api_compat::json::view::Malformed;
use api_compat::networks::members::with_aliases;
use flotilla_model::inventory::Container;
use flotilla_model::{BlobId, Caller, RequestId};
use flotilla_planner::scheduler::{adopted_ingress, adopted_ports, reschedule_info_of};
use flotilla_runtime::clock;
use flotilla_state::{Command, NewCreateSpec, Refusal};
use futures_util::FutureExt as _;

use super::Containers;
use crate::Error;
use crate::containers::create_spec::CreateSpec;
use crate::leader::log::Proposal;
use crate::leader::passes::Pass;
use crate::leader::term::Term;

/// Maximum number of concurrent refreshes. After an upgrade, all containers may need one.
pub(super) const MAX_CONCURRENCY: usize = 4;
/// Timeout for one read.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a read has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// How long a client waits for its change to reach the create spec.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

impl Containers {
    /// Refreshes a container's create spec in the background, unless that is in progress.
    pub(crate) fn spawn_spec_refresh(self: &Arc<Self>, term: &Arc<Term>, request: RequestId) {
        let this = Arc::clone(self);
        let of = Arc::clone(term);
        let refreshing = async move {
            let _permit = of.containers.spec_refreshes.acquire().await;
            // Boxed, so that a waiting refresh needs little memory.
            let refreshed = Box::pin(async {
                this.settle_exclusivity(&of, request).await?;
                this.refresh_spec(&of, request).await
            });
            let error = refreshed.await.err()?;
            tracing::warn!(%request, %error, "failed to refresh a create spec");
            Some(RETRY_DELAY)
        };
        let refreshing = self
            .core
            .tasks
            .stopping()
            .run(refreshing)
            .map(Option::flatten);
        let refreshing = term.tasks.stopping().run(refreshing).map(Option::flatten);
        term.spawn_pass(Pass::SpecRefresh(request), refreshing);
    }

    /// Marks a container's create spec as outdated. Call it before a change that is not committed otherwise. `leaves`
    /// is the name of the network if that change is a disconnect.
    pub async fn invalidate_create_spec(
        &self,
        container: &Container,
        leaves: Option<String>,
        caller: &Caller,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let Some(placement) = cluster.placement_of(container.id) else {
            return Ok(());
        };
        let request = placement.request;
        let outdate = Command::InvalidateCreateSpec { request, leaves };
        match self.core.commit_for(request, caller.clone(), outdate).await {
            Ok(_) | Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits briefly until a container's create spec includes a client's change.
    pub async fn until_create_spec_refreshed(&self, container: &Container) {
        let Some(request) = container.request else {
            return;
        };
        let stored = self.core.until_state(|cluster| {
            let placement = cluster.placement(request);
            placement.is_none_or(|placement| placement.create_spec_outdated == 0)
        });
        let _ = tokio::time::timeout(STORE_TIMEOUT, stored).await;
    }

    /// Inspects a container and commits its create spec.
    async fn refresh_spec(&self, term: &Term, request: RequestId) -> Result<(), Error> {
        let cluster = term.log.expected();
        let placement = cluster.placement(request);
        let Some(placement) = placement.filter(|placement| placement.lacks_create_spec()) else {
            return Ok(());
        };
        let (Some(host), Some(container)) =
            (self.core.fleet.host(&placement.node), placement.container)
        else {
            return Ok(());
        };
        // Checked after reading the state: a later change marks the result as outdated, and requeues the container when
        // it ends.
        if term.containers.busy.contains(&request) {
            return Ok(());
        }
        let response = host
            .within(TIMEOUT, host.inspect_container(&container))
            .await?;
        if term.containers.busy.contains(&request) {
            return Ok(());
        }
        let before = self.create_spec(request).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "rebuilding an unreadable create spec");
            None
        });
        let unreadable = |why: String| Error::Conflict(format!("an inspect cannot be read: {why}"));
        let malformed = |error: Malformed| unreadable(error.to_string());
        // The engine's own policy is `no` if the cluster restarts the container.
        let exclusive = placement.if_lost.exclusive;
        // The label outlasts exclusivity that has ended.
        let labelled = restart_policy::from_inspect(&response);
        let exclusive =
            exclusive.or(labelled.filter(|_| !placement.if_lost.is_exclusive_by_default));
        // It has got its policy back if its node was out of the cluster.
        let applied = restart_policy::of_engine(&response);
        if exclusive.is_some() && applied.is_some_and(|it| it != RestartPolicy::No) {
            host.within(TIMEOUT, host.disable_restarts(&container))
                .await?;
        }
        let inspect = match exclusive {
            Some(policy) => restart_policy::set_in_inspect(&response, policy).map_err(malformed)?,
            None => response.to_vec(),
        };
        let inspect = dns_names::restored(&inspect).map_err(malformed)?;
        let aliases = cluster.connected_aliases(container);
        let inspect = with_aliases(&inspect, &aliases).map_err(malformed)?;
        let spec = CreateSpec::inspected(before, &inspect, &host.facts().hostname);
        let spec = spec.map_err(malformed)?;
        let body = Body::parse(&spec.body).map_err(|error| unreadable(error.message))?;
        let wanted = body.read().map_err(|error| unreadable(error.message))?;
        let labels = wanted.labels.iter().map(|(key, value)| (&**key, &**value));
        let policies = Policies::of_valid_labels(&labels.collect::<Vec<_>>());
        let preferences = reschedule_info_of(&wanted, &policies);
        let Some(blob) = self.encrypt_spec(&spec, request) else {
            return Ok(());
        };
        let command = Command::SetCreateSpec(NewCreateSpec {
            request,
            create_spec_id: BlobId::from_bytes(blob.id.0),
            outdated: placement.create_spec_outdated,
            restarts: preferences.restarts,
            own_policy: preferences.own_policy,
            exclusive,
            adopted_ports: adopted_ports(&cluster, placement, &wanted),
            adopted_ingress: adopted_ingress(&cluster, placement, &response),
        });
        let proposal = Proposal {
            request: RequestId::from_bytes(clock::random_bytes()),
            caller: self.core.as_caller(),
            command,
            blobs: vec![blob],
        };
        match term.log.commit(proposal).await {
            Ok(_) | Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

//! Rolls Compose projects back. The leader sends itself the requests that Compose would send for the former files, so a service
//! is replaced exactly as in an update. [`flotilla_planner::rollouts::compose`] plans them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_compat::containers::create::Body;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::hidden::without_values;
use flotilla_control::{CreateSpec, InProgress, Leader, Periodic};
use flotilla_model::revision::ProjectKey;
use flotilla_model::{Caller, ClientRole, ContainerId, RequestId};
use flotilla_planner::access::redaction::redact_error;
use flotilla_planner::revisions::compose::{SavedReplica, anonymous_mounts};
use flotilla_planner::revisions::{self, SavedSpecs};
use flotilla_planner::rollouts::compose::{self, ServicePlan};
use flotilla_planner::scheduler::CreateInput;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_runtime::wait::poll_until;
use flotilla_state::Cluster;
use flotilla_state::projects::Rollout;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::Value;

use crate::docker::containers::read_create;
use crate::forward::exchange::Peer;
use crate::forward::reply::from_manager;
use crate::server::cross_origin::Transport;
use crate::server::internal_client::{InternalClient, escaped};
use crate::{Proxy, access};

/// The interval at which rollbacks are started, and at which they check their conditions, which include the time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Carries out the rollbacks of Compose projects whenever this manager leads. Never returns.
pub fn roll_back_projects(proxy: Arc<Proxy>, tasks: Tasks) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let rollbacks = Rollbacks {
            proxy: &proxy,
            tasks,
            running: InProgress::default(),
        };
        proxy.manager.core.background.repeat(rollbacks).await;
    })
}

/// The background task that starts them.
struct Rollbacks<'a> {
    proxy: &'a Arc<Proxy>,
    tasks: Tasks,
    running: InProgress<RequestId>,
}

impl Periodic for Rollbacks<'_> {
    const NAME: &'static str = "project-rollbacks";
    type Error = std::convert::Infallible;

    fn pause(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn until_due(&mut self) {
        let has_work = |cluster: &Cluster| cluster.rollouts().any(|(project, _)| !project.is_stack);
        self.proxy.manager.core.until_state(has_work).await;
        tokio::time::sleep(self.pause()).await;
    }

    async fn run(&mut self) -> Result<(), Self::Error> {
        let manager = &self.proxy.manager;
        for (project, rollout) in manager.cluster().rollouts() {
            if !project.is_stack
                && manager.leader() == Leader::Me
                && !self.running.contains(&rollout.id)
            {
                let mark = self.running.mark(rollout.id);
                let rollback = Rollback::new(self.proxy, project, rollout);
                self.tasks
                    .spawn_until_stopped(tracing::info_span!("rollback"), async move {
                        Box::pin(rollback.run_while_leading()).await;
                        drop(mark);
                    });
            }
        }
        Ok(())
    }
}

/// One rollback.
struct Rollback {
    api: InternalClient,
    project: ProjectKey,
    rollout: Rollout,
}

impl Rollback {
    fn new(proxy: &Arc<Proxy>, project: &ProjectKey, rollout: &Rollout) -> Self {
        // An operator may roll back, and the new containers belong to the project's owner whoever does.
        let role = if project.team.is_some() {
            ClientRole::Deployer
        } else {
            ClientRole::Admin
        };
        let caller = Caller {
            role,
            team: project.team.clone(),
            certificate: None,
            ..rollout.caller.clone()
        };
        let peer = Peer::new(caller, rollout.caller.identity.clone(), Transport::Unix);
        Self {
            api: InternalClient {
                proxy: Arc::clone(proxy),
                peer,
            },
            project: project.clone(),
            rollout: rollout.clone(),
        }
    }

    /// Ends the rollout, or leaves it to the next attempt.
    async fn run_while_leading(&self) {
        let manager = &self.api.proxy.manager;
        let is_open = || {
            manager
                .cluster()
                .rollout(&self.project)
                .is_some_and(|open| open.id == self.rollout.id)
        };
        if manager.core.catch_up().await.is_err() || !is_open() {
            return;
        }
        let failure = tokio::select! {
            biased;
            () = manager.core.until_leader_changes(Leader::Me) => return,
            outcome = self.restore() => outcome.err(),
        };
        if failure
            .as_ref()
            .is_some_and(|error| error.status == StatusCode::MISDIRECTED_REQUEST)
        {
            return;
        }
        let failure = failure.map(|error| {
            format!(
                "the rollback of {} has stopped: {:.8000}",
                self.project,
                without_values(&error.message)
            )
        });
        if let Err(error) = manager
            .projects
            .finish(&self.project, &self.rollout, failure)
            .await
        {
            tracing::warn!(project = self.project.name, %error, "failed to record the end of a rollback");
        }
    }

    async fn restore(&self) -> Result<(), ApiError> {
        let manager = &self.api.proxy.manager;
        let project = &self.project;
        self.api.proxy.fleet.until_listed().await;
        // A deploy that the last leader has begun ends by itself.
        self.wait("an earlier deploy has not ended", || {
            manager.view(|view| compose::is_idle(view, project))
        })
        .await?;
        manager
            .deploys
            .before_list(&project.name, &self.api.peer.caller)
            .await;
        let cluster = manager.cluster();
        let number = self.rollout.restores.unwrap_or_default();
        let revision = revisions::numbered(project, cluster.revisions(project), number)?;
        let specs = manager
            .projects
            .specs_of(revision)
            .await
            .map_err(from_manager)?;
        let plans = manager
            .projects
            .plan_containers(project, revision, &specs)
            .await
            .map_err(from_manager)?;
        // An engine would notice a missing network only at the start.
        for network in plans.iter().flat_map(|plan| &plan.networks) {
            self.api
                .call(
                    Method::GET,
                    &format!("/networks/{}", escaped(network)),
                    None,
                )
                .await?;
        }
        // In a deploy, the old version serves until all services are good. Without one, each service is down while it changes.
        let is_whole = manager.view(|view| compose::is_deployed_whole(view, project));
        let mut restored = Vec::new();
        for batch in plans.chunks(if is_whole { plans.len().max(1) } else { 1 }) {
            restored.extend(
                batch
                    .iter()
                    .zip(self.restore_services(batch, &specs).await?),
            );
        }
        let is_intact = manager.view(|view| {
            restored
                .iter()
                .try_for_each(|(plan, started)| compose::check_still_there(view, plan, started))
        });
        is_intact.map_err(|failure| ApiError::conflict(failure.reason))
    }

    /// Returns the containers of each plan that it has seen become healthy.
    async fn restore_services(
        &self,
        plans: &[ServicePlan],
        specs: &SavedSpecs,
    ) -> Result<Vec<Vec<ContainerId>>, ApiError> {
        let manager = &self.api.proxy.manager;
        let mut all = Vec::new();
        for plan in plans {
            all.push(self.replace(plan, specs).await?);
        }
        for id in plans.iter().flat_map(|plan| &plan.surplus) {
            self.remove_surplus(*id).await?;
        }
        let caller = &self.api.peer.caller;
        if let Some(failure) = manager
            .deploys
            .before_list(&self.project.name, caller)
            .await
        {
            return Err(ApiError::internal(failure));
        }
        let mut began = clock::instant();
        for id in all.iter().flatten() {
            began = clock::instant();
            self.post(*id, "start").await?;
        }
        for (plan, started) in plans.iter().zip(&mut all) {
            started.extend(&plan.unproven);
            let known = OnceLock::new();
            self.wait(&format!("{} is not healthy", plan.change.object), || {
                let outcome = manager.view(|view| {
                    compose::start_outcome(view, plan, started, clock::instant() - began)
                });
                outcome.is_some_and(|outcome| known.set(outcome).is_ok())
            })
            .await?;
            if let Some(Err(failure)) = known.into_inner() {
                return Err(ApiError::conflict(manager.projects.explain(failure).await));
            }
        }
        Ok(all)
    }

    /// Creates the containers of a service in place of its present ones. Returns the containers to start.
    async fn replace(
        &self,
        plan: &ServicePlan,
        specs: &SavedSpecs,
    ) -> Result<Vec<ContainerId>, ApiError> {
        for id in &plan.leftovers {
            self.remove(*id).await?;
        }
        let mut unstarted = plan.stopped.clone();
        for (replica, replaced) in &plan.creates {
            let id = self.create(replica, *replaced, specs).await?;
            if let Some(replaced) = replaced {
                self.remove(*replaced).await?;
                self.post(id, &format!("rename?name={}", escaped(&replica.name)))
                    .await?;
            }
            unstarted.push(id);
        }
        Ok(unstarted)
    }

    async fn remove_surplus(&self, id: ContainerId) -> Result<(), ApiError> {
        let proxy = &self.api.proxy;
        let manager = &proxy.manager;
        if let Some(placement) = manager.cluster().placement_of(id) {
            manager
                .deploys
                .spare(placement)
                .await
                .map_err(from_manager)?;
        }
        self.post(id, "stop").await?;
        // A deploy keeps the log when it removes the container.
        if let Some(container) = proxy
            .fleet
            .inventory
            .get(&id)
            .filter(|it| !it.state.is_up())
        {
            manager.history.keep_replaced_log(&container).await;
        }
        self.remove(id).await
    }

    /// Creates a container from its saved spec, under the temporary name of a successor if it replaces one.
    async fn create(
        &self,
        replica: &SavedReplica,
        replaced: Option<ContainerId>,
        specs: &SavedSpecs,
    ) -> Result<ContainerId, ApiError> {
        let proxy = &self.api.proxy;
        let caller = &self.api.peer.caller;
        let spec = CreateSpec::decode(replica.create_spec.as_bytes())
            .map_err(|error| ApiError::internal(error.to_string()))?;
        let (name, mounts) = match replaced {
            Some(id) => (
                format!("{:.12}_{}", id.to_string(), replica.name),
                anonymous_mounts(
                    &self
                        .api
                        .call(Method::GET, &format!("/containers/{id}/json"), None)
                        .await?,
                ),
            ),
            None => (replica.name.clone(), replica.mounts.clone()),
        };
        let team = access::team_of(proxy, caller)?;
        let bytes = proxy.manager.view(|view| {
            compose::restored_body(
                view,
                team.as_deref(),
                specs,
                &spec.body,
                spec.image.as_deref(),
                &mounts,
            )
        })?;
        let request = read_create(
            proxy,
            caller.team.as_ref(),
            &mut Body::parse(&bytes)?,
            spec.version,
        )
        .await?;
        let input = CreateInput {
            name: Some(name),
            body: &bytes,
            query: spec.query.clone(),
            pins: proxy
                .manager
                .view(|view| compose::data_pins(view, &request.wanted, &bytes, replaced)),
            ..request.input(caller.clone(), RequestId::from_bytes(clock::random_bytes()))
        };
        let reply = proxy
            .manager
            .containers
            .create(input)
            .await
            .map_err(from_manager)?
            .reply;
        let created: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        let id = created["Id"]
            .as_str()
            .and_then(|id| id.parse().ok())
            .ok_or_else(|| ApiError::conflict(redact_error(&reply.message(), &bytes)))?;
        if let Err(error) = self.complete(id, &spec).await {
            self.api
                .call(Method::DELETE, &format!("/containers/{id}"), None)
                .await?;
            return Err(error);
        }
        Ok(id)
    }

    /// Checks that a team still has the grants for a new container, and gives it the files that Compose had copied.
    async fn complete(&self, id: ContainerId, spec: &CreateSpec) -> Result<(), ApiError> {
        let proxy = &self.api.proxy;
        if let Some(team) = access::team_of(proxy, &self.api.peer.caller)? {
            access::withdrawn::check_one(proxy, &team, &id.to_string()).await?;
        }
        let (host, container) = proxy.container(&id.to_string())?;
        let containers = &proxy.manager.containers;
        containers
            .repeat_copies(&host, id, spec)
            .await
            .map_err(from_manager)?;
        containers
            .keep_copies(&container, &spec.copies)
            .await
            .map_err(from_manager)
    }

    /// Stops and removes a container, but not its volumes.
    async fn remove(&self, id: ContainerId) -> Result<(), ApiError> {
        self.post(id, "stop").await?;
        self.api
            .call(Method::DELETE, &format!("/containers/{id}"), None)
            .await
            .map(drop)
    }

    async fn post(&self, id: ContainerId, verb: &str) -> Result<(), ApiError> {
        self.api
            .call(Method::POST, &format!("/containers/{id}/{verb}"), None)
            .await
            .map(drop)
    }

    async fn wait(&self, problem: &str, condition: impl Fn() -> bool) -> Result<(), ApiError> {
        let seconds = self.rollout.timeout_seconds;
        let waited = tokio::time::timeout(
            Duration::from_secs(seconds.into()),
            poll_until(POLL_INTERVAL, condition),
        )
        .await;
        waited.map_err(|_| ApiError::conflict(format!("{problem} after {seconds} seconds")))
    }
}

//! Creates the containers of a Compose project's rollback, with the checks of a client's create. They join a deploy, which the
//! reconciler starts and decides. [`flotilla_planner::rollouts::compose`] plans them.

use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::create::Body;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::hidden::without_values;
use flotilla_control::{CreateSpec, InProgress, Leader, Periodic};
use flotilla_model::deploy::ComposeService;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{Caller, ClientRole, ContainerId, RequestId};
use flotilla_planner::access::redaction::redact_error;
use flotilla_planner::deploys::{membership, service_of};
use flotilla_planner::revisions::SavedSpecs;
use flotilla_planner::revisions::compose::SavedReplica;
use flotilla_planner::rollouts::compose;
use flotilla_planner::scheduler::CreateInput;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_state::projects::{Rollout, RolloutStep};
use flotilla_state::{Cluster, DeployStep};
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::Value;

use crate::docker::containers::read_create;
use crate::forward::exchange::Peer;
use crate::forward::reply::from_manager;
use crate::server::cross_origin::Transport;
use crate::server::internal_client::{InternalClient, escaped};
use crate::{Proxy, access};

/// The interval at which rollbacks are started.
const INTERVAL: Duration = Duration::from_millis(200);

/// Creates the containers of rollbacks whenever this manager leads. Never returns.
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

/// Returns the rollbacks that lack containers.
fn growing(cluster: &Cluster) -> impl Iterator<Item = (&ProjectKey, &Rollout)> {
    cluster.rollouts().filter(|(project, _)| {
        !project.is_stack && cluster.is_rollback_growing(&ComposeService::any_of(project))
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
        INTERVAL
    }

    async fn until_due(&mut self) {
        let has_work = |cluster: &Cluster| growing(cluster).next().is_some();
        self.proxy.manager.core.until_state(has_work).await;
        tokio::time::sleep(self.pause()).await;
    }

    async fn run(&mut self) -> Result<(), Self::Error> {
        let manager = &self.proxy.manager;
        for (project, rollout) in growing(&manager.cluster()) {
            if manager.leader() == Leader::Me && !self.running.contains(&rollout.id) {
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

    /// Completes or fails the rollout, or leaves it to the next attempt.
    async fn run_while_leading(&self) {
        let manager = &self.api.proxy.manager;
        if manager.core.catch_up().await.is_err() || !self.is_growing() {
            return;
        }
        let step = tokio::select! {
            biased;
            () = manager.core.until_leader_changes(Leader::Me) => return,
            outcome = self.create_all() => match outcome {
                Ok(()) => RolloutStep::Complete,
                Err(error) if error.status == StatusCode::MISDIRECTED_REQUEST => return,
                Err(error) => RolloutStep::Revert(format!("{:.8000}", without_values(&error.message))),
            },
        };
        if let Err(error) = manager
            .projects
            .step(&self.project, &self.rollout, step)
            .await
        {
            tracing::warn!(project = self.project.name, %error, "failed to commit a step of a rollback");
        }
    }

    fn is_growing(&self) -> bool {
        growing(&self.api.proxy.manager.cluster()).any(|(_, it)| it.id == self.rollout.id)
    }

    async fn create_all(&self) -> Result<(), ApiError> {
        let manager = &self.api.proxy.manager;
        let projects = &manager.projects;
        let project = &self.project;
        let service = ComposeService::any_of(project);
        self.api.proxy.fleet.until_listed().await;
        if manager.cluster().undecided_with(&service).next().is_some() {
            let retry = projects.step(project, &self.rollout, RolloutStep::Retry);
            retry.await.map_err(from_manager)?;
        }
        manager.deploys.until_cleaned_up(&service).await;
        let planned = projects.plan_containers(project, self.rollout.restores.unwrap_or_default());
        let (specs, plans) = planned.await.map_err(from_manager)?;
        // An engine would notice a missing network only at the start.
        for network in plans.iter().flat_map(|plan| &plan.networks) {
            let target = format!("/networks/{}", escaped(network));
            self.api.call(Method::GET, &target, None).await?;
        }
        for id in plans.iter().flat_map(|plan| &plan.leftovers) {
            let target = format!("/containers/{id}?force=1");
            self.api.call(Method::DELETE, &target, None).await?;
        }
        // A service that returns may need the name of a container that goes.
        for id in plans.iter().flat_map(|plan| &plan.surplus) {
            let (_, container) = self.api.proxy.container(&id.to_string())?;
            let spare = manager.view(|view| membership::as_surplus(view, &container));
            for step in spare.into_iter().chain([DeployStep::AcknowledgeRemoval]) {
                self.step(*id, step).await?;
            }
        }
        for (replica, replaced) in plans.iter().flat_map(|plan| &plan.creates) {
            let id = self.create(replica, *replaced, &specs).await?;
            if let Some(replaced) = replaced {
                self.step(*replaced, DeployStep::AcknowledgeRemoval).await?;
                self.step(id, DeployStep::Swap).await?;
            }
        }
        for id in plans.iter().flat_map(|plan| &plan.stopped) {
            let (_, container) = self.api.proxy.container(&id.to_string())?;
            if let Some(service) = manager.view(|view| service_of(view, &container)) {
                self.step(*id, DeployStep::Resume { service }).await?;
            }
        }
        Ok(())
    }

    /// Commits a step for a container, unless another client has taken the deploy over.
    async fn step(&self, id: ContainerId, step: DeployStep) -> Result<(), ApiError> {
        let proxy = &self.api.proxy;
        let (_, container) = proxy.container(&id.to_string())?;
        let request = container.request.filter(|_| self.is_growing());
        let request = request.ok_or_else(|| ApiError::conflict("the deploy has changed"))?;
        let step = proxy.manager.deploys.step_and_rename(request, step);
        step.await.map_err(from_manager)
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
        let name = replaced.map_or_else(
            || replica.name.clone(),
            |id| format!("{:.12}_{}", id.to_string(), replica.name),
        );
        let team = access::team_of(proxy, caller)?;
        let bytes = proxy.manager.view(|view| {
            compose::restored_body(
                view,
                team.as_deref(),
                specs,
                &spec.body,
                spec.image.as_deref(),
                replica,
            )
        })?;
        let mut request = read_create(
            proxy,
            caller.team.as_ref(),
            &mut Body::parse(&bytes)?,
            spec.version,
        )
        .await?;
        let update = request.update.as_mut();
        update
            .ok_or_else(|| ApiError::conflict("the deploy has changed"))?
            .is_restored = true;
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
        self.complete(id, &spec).await?;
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
}

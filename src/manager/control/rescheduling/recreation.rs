//! Creates and starts replacement and task containers from their create specs.
//!
//! **Invariant**: any later leader can repeat both steps. The engine refuses a duplicate name, and the inventory then
//! shows its owner. A request ID is sent in only one term, so a late create is always recognised.

use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::create::Body;
use api_compat::containers::recreate::{Endpoint, with_one_network};
use api_compat::extensions::original_request::Requested;
use api_compat::extensions::policies::Policies;
use api_compat::json::view::Malformed;
use api_compat::networks::members as network_members;
use api_compat::protocol::filters::Filters;
use api_compat::swarm::task_state::TaskState;
use flotilla_engine::{EngineReply, Host, StartOutcome};
use flotilla_model::inventory::{Container, RunState, tag_name};
use flotilla_model::{BlobId, ContainerId, NetworkId, Placement, RequestId};
use flotilla_planner::access::redaction::redact_error;
use flotilla_planner::reconcile::{Job, unchecked_replacement};
use flotilla_planner::requests::containers::create::uses_exposed_ports;
use flotilla_planner::scheduler::{Choice, CreateInput, retained_port_numbers};
use flotilla_planner::view::{Joins, OriginalImage, images, moves, networks, overlay};
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use flotilla_state::{Command, RestartStep};

use super::Rescheduler;
use crate::Error;
use crate::agents::stops::until_copied;
use crate::containers::create_spec::{CreateSpec, SEVERAL_NETWORKS};
use crate::containers::engine_create::created;
use crate::engine_calls::stop;
use crate::job_error::{JobError, log_if_failed};
use crate::leader::log::Proposal;
use crate::leader::term::Term;

/// Timeout for one start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long requests and dependent containers wait for a container that is being recreated.
const RECREATE_TIMEOUT: Duration = Duration::from_secs(20);
/// The polling interval for such a container. With a signal, a waiting request would always overtake the container's start.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Rescheduler {
    /// Recreates a container on its reserved node.
    pub(crate) async fn recreate(
        &self,
        term: &Arc<Term>,
        host: &Arc<Host>,
        request: RequestId,
    ) -> Result<(), JobError> {
        let cluster = term.log.expected();
        let placement = cluster.placement(request);
        let Some(placement) = placement.filter(|placement| placement.container.is_none()) else {
            return Ok(());
        };
        // The create spec is readable once the reservation is committed, and that commit triggers this job again.
        if self.core.cluster().placement(request).is_none() {
            return Ok(());
        }
        let _busy = term.busy_with(request);
        let unknown = || Error::Conflict("its create spec is missing".to_owned());
        let spec = self
            .containers
            .create_spec(request)
            .await
            .map_err(Error::from);
        let is_unanswered = term.containers.unanswered.lock().contains(&request);
        let (spec, outcome) = match spec.and_then(|spec| spec.ok_or_else(unknown)) {
            Ok(spec) if is_unanswered => {
                let again = RequestId::from_bytes(clock::random_bytes());
                self.renew_request(term, request, again, &spec).await?;
                return Ok(());
            }
            Ok(spec) => {
                let outcome = self.create_from_spec(&spec, placement, host).await;
                (Some(spec), outcome)
            }
            Err(error) => (None, Err(error)),
        };
        let container = outcome.as_ref().ok().and_then(created);
        match container {
            Some(container) if !term.log.is_over() => {
                self.bind_or_discard(term, placement, spec.as_ref(), container)
                    .await
            }
            Some(_) => Err(JobError::Pending("the term has ended")),
            None => {
                let ended =
                    self.services
                        .end_if_refused(term, placement, TaskState::Rejected, &outcome);
                match ended.await {
                    Ok(true) => return Ok(()),
                    ended => self.core.log_failure(ended),
                }
                if let (Err(Error::Engine(_)), Some(spec)) = (&outcome, &spec) {
                    let renewed = self.retry_with_new_id(term, placement, spec).await;
                    self.core.log_failure(renewed);
                }
                let body = spec.as_ref().map_or(&[][..], |it| &it.body);
                Err(failure(placement, outcome, body))
            }
        }
    }

    /// Completes the create of a replacement that was interrupted before its binding.
    pub(crate) async fn check_replacement(
        &self,
        term: &Arc<Term>,
        id: ContainerId,
    ) -> Result<(), JobError> {
        let cluster = term.log.expected();
        let container = self.core.fleet.inventory.get(&id);
        let Some(placement) = container.and_then(|it| unchecked_replacement(&cluster, &it)) else {
            return Ok(());
        };
        let _busy = term.busy_with(placement.request);
        let spec = match self
            .containers
            .create_spec(placement.request)
            .await
            .map_err(Error::from)
        {
            Err(error @ Error::Late(_)) => return Err(error.into()),
            // If the create spec is damaged, no other container can be created.
            spec => spec.ok().flatten(),
        };
        self.bind_or_discard(term, placement, spec.as_ref(), id)
            .await
    }

    /// Binds a container that the cluster has created, unless it is a replacement with another image than its original had.
    async fn bind_or_discard(
        &self,
        term: &Term,
        placement: &Placement,
        spec: Option<&CreateSpec>,
        container: ContainerId,
    ) -> Result<(), JobError> {
        let name = &placement.name;
        if let Some(spec) = spec.filter(|_| !placement.belongs_to_task()) {
            // Its image is unknown until its node lists it.
            if self.core.fleet.inventory.get(&container).is_none() {
                return Err(JobError::Pending("the container is not listed yet"));
            }
            if let Some(pinned) = self.pinned_spec(spec, container) {
                tracing::warn!(name, %container, "a replacement has the wrong image; recreating it by image id");
                self.retry_with_new_id(term, placement, &pinned).await?;
                return Err(JobError::Pending("the replacement has the wrong image"));
            }
            if let Some(host) = self.core.fleet.host(&placement.node) {
                self.containers
                    .repeat_copies(&host, container, spec)
                    .await?;
            }
        }
        self.containers
            .bind(term, placement.request, container, &self.core.as_caller())
            .await;
        tracing::info!(name, %container, "container recreated");
        Ok(())
    }

    /// Assigns a new request ID for the next attempt. An unresponsive engine may still create the container, which is
    /// then removed.
    async fn retry_with_new_id(
        &self,
        term: &Term,
        placement: &Placement,
        spec: &CreateSpec,
    ) -> Result<(), Error> {
        let request = placement.request;
        let again = RequestId::from_bytes(clock::random_bytes());
        let job = Job::Recreate(request);
        let next = Job::Recreate(again);
        let now = clock::instant();
        term.reconciler
            .attempts
            .lock()
            .replace(placement.node, &job, next, now);
        self.renew_request(term, request, again, spec).await
    }

    /// Moves a reservation to the request ID `again`.
    async fn renew_request(
        &self,
        term: &Term,
        request: RequestId,
        again: RequestId,
        spec: &CreateSpec,
    ) -> Result<(), Error> {
        let Some(blob) = self.containers.encrypt_spec(spec, again) else {
            return Ok(());
        };
        let proposal = Proposal {
            request: again,
            caller: self.core.as_caller(),
            command: Command::RetryCreate {
                request,
                again,
                create_spec_id: BlobId::from_bytes(blob.id.0),
            },
            blobs: vec![blob],
        };
        term.containers.unanswered.lock().insert(request);
        term.log.commit(proposal).await?;
        term.containers.unanswered.lock().remove(&request);
        Ok(())
    }

    async fn create_from_spec(
        &self,
        spec: &CreateSpec,
        placement: &Placement,
        host: &Arc<Host>,
    ) -> Result<EngineReply, Error> {
        let unreadable =
            |error: api_compat::protocol::error::ApiError| Error::Conflict(error.message);
        let mut body = Body::parse(&spec.body).map_err(unreadable)?;
        let named = body.read().map_err(unreadable)?.image.to_string();
        if let Some(image) = self.image_before(spec, placement, &named)? {
            body.set_image(&image);
        }
        let full_body = Requested::record_more(&spec.body, body.finish(), None);
        let body = Body::parse(&full_body).map_err(unreadable)?;
        let mut wanted = body.read().map_err(unreadable)?;
        wanted.exclusive = placement.if_lost.exclusive;
        if uses_exposed_ports(&wanted) {
            let exposed = self.images.exposed_by(&wanted.image).await;
            wanted.exposed.extend(exposed.into_iter().map(Into::into));
        }
        for needed in wanted.needed() {
            self.until_recreated(&needed).await;
        }
        let takes_several = host.facts().window.max >= SEVERAL_NETWORKS;
        let unsplit = |error: Malformed| Error::Conflict(error.to_string());
        let (first, others) = match takes_several {
            true => (full_body.clone(), Vec::new()),
            false => with_one_network(&full_body).map_err(unsplit)?,
        };
        let first = self.services.with_files(first, placement)?;
        let first = self
            .services
            .with_node_socket(first, placement, host)
            .await?;
        let policies = Policies::default();
        let input = CreateInput {
            name: Some(placement.name.clone()),
            body: &first,
            query: spec.query.clone(),
            version: spec.version,
            ..CreateInput::new(&wanted, &policies, self.core.as_caller(), placement.request)
        };
        let choice = Choice {
            node: placement.node,
            numbers: retained_port_numbers(&wanted, &placement.ports),
            ports: placement.ports.clone(),
            ingress: placement.ingress.clone(),
            joins: self
                .core
                .view(|view| networks::joins_on_recreate(view, &wanted, placement)),
            is_foreign: false,
        };
        let name = &placement.name;
        let request = placement.request;
        let outcome = self
            .containers
            .prepare_and_create(&input, name, request, &choice, host);
        let outcome = outcome.await?;
        if let Some(container) = created(&outcome).filter(|_| !others.is_empty()) {
            let joined = self.join_others(host, container, request, &choice.joins, others);
            if let Err(error) = joined.await {
                let removed = self.cleanup.remove_container(host, container, true).await;
                log_if_failed(host, &container, &removed);
                return Err(error);
            }
        }
        Ok(outcome)
    }

    /// Joins the networks that an old engine does not take in a create.
    async fn join_others(
        &self,
        host: &Arc<Host>,
        container: ContainerId,
        request: RequestId,
        joins: &Joins,
        others: Vec<Endpoint>,
    ) -> Result<(), Error> {
        let known = self.networks.joined_on(host, joins).await?;
        let change = host.change(container).await;
        for Endpoint { network, settings } in others {
            let id = known.get(&network).map_or(&network, |joined| &joined.id);
            let body = format!(r#"{{"Container":"{container}","EndpointConfig":{settings}}}"#);
            if let Some(network) = joins.0.get(&network) {
                self.record_names(request, *network, &body).await?;
            }
            host.connect_endpoint(id, body.into()).await?;
        }
        change.finish(None).await;
        Ok(())
    }

    /// Records the names that a container gets in a network that it joins after its create.
    async fn record_names(
        &self,
        request: RequestId,
        network: NetworkId,
        connect: &str,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let is_overlay = cluster.network(network).is_some_and(|it| it.is_overlay());
        let member = network_members::Change::Connect.read(connect.as_bytes());
        let aliases = member.map_or_else(|_| Vec::new(), |member| member.aliases);
        if !is_overlay || aliases.is_empty() {
            return Ok(());
        }
        let join = Command::JoinNetwork {
            request,
            network,
            aliases,
            observed: false,
        };
        self.core.commit(join).await.map(drop)
    }

    /// Returns the ID of the image that a container had, if `name` no longer resolves to it. Fails if no node that is
    /// up has the image, except for a task, which follows its service.
    fn image_before(
        &self,
        spec: &CreateSpec,
        placement: &Placement,
        name: &str,
    ) -> Result<Option<String>, Error> {
        let Some(had) = &spec.image else {
            return Ok(None);
        };
        if self
            .images
            .find(name)
            .is_some_and(|it| it.ids.contains(had))
        {
            return Ok(None);
        }
        match self
            .core
            .view(|view| images::original_image(view, name, had))
        {
            OriginalImage::ById(id) => Ok(Some(id)),
            OriginalImage::Missing if !placement.belongs_to_task() => Err(Error::Conflict(
                format!("no node that is up has its image {had} ({name})"),
            )),
            OriginalImage::ByName | OriginalImage::Missing => Ok(None),
        }
    }

    /// Returns the create spec with the image's ID in place of its tag, if the engine has created `container` from
    /// another image. That happens if the tag moves during the create.
    fn pinned_spec(&self, spec: &CreateSpec, container: ContainerId) -> Option<CreateSpec> {
        let had = spec.image.as_ref()?;
        let has = self
            .images
            .image_id_of(container)
            .filter(|has| has != had)?;
        let mut body = Body::parse(&spec.body).ok()?;
        tag_name(&body.read().ok()?.image)?;
        let may_be_same = self.core.view(|view| {
            images::has_mixed_image_stores(view)
                || view
                    .image_ids_of([had.as_str()])
                    .all(had)
                    .any(|id| id == has)
        });
        if may_be_same {
            return None;
        }
        body.set_image(had);
        Some(CreateSpec {
            body: Requested::record_more(&spec.body, body.finish(), None).into(),
            ..spec.clone()
        })
    }

    /// Finds the placement of a rescheduled container by name or former ID. Returns `None` if it was never moved.
    pub fn find_rescheduled(&self, reference: &str) -> Option<Arc<Placement>> {
        self.core.view(|view| view.find_rescheduled(reference))
    }

    /// Fails if a container that is being rescheduled together with this one depends on it and does not exist yet.
    pub async fn check_no_move_needs(&self, container: &Container) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let Some(own) = container
            .request
            .and_then(|id| cluster.placement(id))
            .filter(|own| own.is_rescheduled())
        else {
            return Ok(());
        };
        let others: Vec<_> = cluster
            .being_rescheduled()
            .filter(|other| other.node == own.node)
            .cloned()
            .collect();
        for other in others {
            let spec = self.containers.create_spec(other.request).await?;
            if spec.is_some_and(|spec| self.is_needed_by(&spec, own.request)) {
                return Err(Error::Conflict(format!(
                    "container {} needs {} and is being rescheduled with it: try again in a moment",
                    other.name, own.name
                )));
            }
        }
        Ok(())
    }

    fn is_needed_by(&self, spec: &CreateSpec, moved: RequestId) -> bool {
        let is_it = |needed: String| {
            self.find_rescheduled(&needed)
                .is_some_and(|one| one.request == moved)
        };
        Body::parse(&spec.body)
            .is_ok_and(|body| body.read().is_ok_and(|wanted| wanted.needed().any(is_it)))
    }

    /// Waits until a container that is being recreated exists.
    pub async fn until_recreated(&self, reference: &str) {
        let is_seen = |id| self.core.fleet.inventory.get(&id).is_some();
        let exists = poll_until(POLL_INTERVAL, || {
            let placement = self.find_rescheduled(reference);
            placement.is_none_or(|placement| placement.container.is_some_and(is_seen))
        });
        let _ = tokio::time::timeout(RECREATE_TIMEOUT, exists).await;
    }

    /// Adds the current IDs of rescheduled containers to an ID filter.
    pub fn add_new_ids(&self, filters: &mut Filters, key: &str) {
        let cluster = self.core.cluster();
        let moved = filters.get(key);
        let moved = moved.filter_map(|id| cluster.placement_by_past_id(id)?.container);
        for id in moved.collect::<Vec<_>>() {
            filters.add(key, &id.to_string());
        }
    }

    /// Starts a container that was recreated, or that the cluster restarts.
    pub(crate) async fn start_container(
        &self,
        term: &Term,
        host: &Arc<Host>,
        id: ContainerId,
    ) -> Result<(), JobError> {
        let cluster = term.log.expected();
        let Some(placement) = cluster.placement_of(id) else {
            return Ok(());
        };
        if self
            .core
            .view_of(&cluster, |view| moves::must_not_start(view, placement))
        {
            return Err(JobError::Pending("the container must not start yet"));
        }
        let seen = self.core.fleet.inventory.get(&id);
        let taken =
            seen.and_then(|seen| self.core.view(|view| overlay::why_not_started(view, &seen)));
        if let Some(reason) = taken {
            let error = Error::Conflict(reason);
            return Err(JobError::container(&placement.name, error));
        }
        self.containers.files.before_start(host, placement).await?;
        self.containers
            .until_socket_listens(host, placement.request)
            .await?;
        self.containers
            .release_ports(host.info.id, &placement.ports)
            .await;
        let change = host.change(id).await;
        let starting = self
            .services
            .start_with_files(&cluster, placement, host, id);
        let started = host.within(START_TIMEOUT, starting).await;
        let has_event = matches!(started, Ok(StartOutcome::Started));
        change.finish(has_event.then_some("start")).await;
        let outcome = match started {
            Ok(StartOutcome::Started) => {
                tracing::info!(name = placement.name, node = %host.info.name, "a container was started");
                return Ok(());
            }
            Ok(StartOutcome::AlreadyRunning) => return Ok(()),
            Ok(StartOutcome::Refused(error)) => Ok(EngineReply::refusal(&error)),
            Err(error) => Err(error),
        };
        // A prune may have taken the container, which says nothing about its spec. Reconciliation ends its task.
        let now = self.core.fleet.inventory.get(&id);
        if placement.belongs_to_task() && now.is_none_or(|it| it.state == RunState::Removing) {
            return Err(JobError::Pending("the container was removed"));
        }
        let ended = self
            .services
            .end_if_refused(term, placement, TaskState::Failed, &outcome);
        match ended.await? {
            true => Ok(()),
            false => Err(failure(placement, outcome, &[])),
        }
    }

    /// Starts a container again.
    pub(crate) async fn restart(
        &self,
        term: &Arc<Term>,
        host: &Arc<Host>,
        id: ContainerId,
        run: u32,
    ) -> Result<(), JobError> {
        until_copied(&self.core, term, host, id).await;
        let request = match term.log.expected().placement_of(id) {
            Some(placement) if placement.run == run => placement.request,
            _ => return Ok(()),
        };
        let is_stopped = || {
            let cluster = term.log.expected();
            let placement = cluster.placement(request);
            placement.is_none_or(|placement| placement.restarts.is_stopped)
        };
        let _busy = term.busy_with(request);
        let _starting = term.containers.starting.mark(request);
        if !is_stopped() {
            self.start_container(term, host, id).await?;
        }
        if is_stopped() {
            let change = host.change(id).await;
            stop(host, id).await;
            change.finish(None).await;
            return Ok(());
        }
        let step = RestartStep::RunsAgain;
        let command = Command::Restart { request, run, step };
        self.core.commit(command).await?;
        Ok(())
    }
}

/// Returns the error for a create or start that failed or was refused.
fn failure(placement: &Placement, outcome: Result<EngineReply, Error>, body: &[u8]) -> JobError {
    let error = outcome.map_or_else(
        |error| error,
        |reply| Error::Conflict(redact_error(&reply.message(), body)),
    );
    JobError::container(&placement.name, error)
}

//! Pulls the image of a service into the cluster if no node has it. From there it goes to the nodes that need it, like
//! any other ([`images`](crate::images::tags)).
//!
//! **Invariant**: an image that a node has is not pulled here ([`tag_pulls`](crate::services::tag_pulls) does that), and all tasks of a service wait for the same pull.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::ApiVersion;
use api_compat::images::reference::ImageRef;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory::tag_name;
use flotilla_model::{Availability, Key, NodeId, Service};
use flotilla_planner::access::builder::check_implicit_pull;
use flotilla_planner::scheduler::{self, Waiting};
use flotilla_planner::view::{Image, View, services};
use flotilla_transport::empty;
use http::header::HeaderName;
use http::{HeaderValue, Method, Request, Response};
use hyper::body::Incoming;

use super::Services;
use crate::images::transfer::{Reason, finished};
use crate::leader::term::Term;

/// Header with the registry credentials.
const REGISTRY_AUTH: HeaderName = HeaderName::from_static("x-registry-auth");
/// Timeout for a registry's first response to a pull.
const PULL_START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a pull without any progress.
pub(crate) const PULL_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of nodes that try to pull an image.
const MAX_PULL_NODES: usize = 3;
/// Timeout for the nodes to list their images before one is pulled.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

impl Services {
    /// Resolves the image in a service's spec, if a node that is up has it.
    pub(crate) fn image_for_task(&self, reference: &str) -> Option<Arc<Image>> {
        let of_tasks = || {
            self.core
                .view(|view| services::image_of_tasks(view, reference))
                .map(Arc::new)
        };
        self.images.find(reference).or_else(of_tasks)
    }

    /// Ensures that a node has the image. The error says why none has it, as an engine would.
    pub(crate) async fn fetch_image(&self, service: &Service, image: &str) -> Result<(), Reason> {
        if self.image_for_task(image).is_some() {
            return Ok(());
        }
        let _ = tokio::time::timeout(SYNC_TIMEOUT, self.wait_for_image_lists()).await;
        let _guard = self.pulls.lock(image.to_owned()).await;
        match self.image_for_task(image) {
            Some(_) => Ok(()),
            None => self.pull_on_any_node(service, image).await,
        }
    }

    /// Sends the image of an update to the nodes of later batches, when its first task is placed.
    pub(super) fn prefetch_image(&self, term: &Term, waiting: &Waiting) {
        let service = &waiting.service;
        let spec = &waiting.spec;
        let is_updating = |it: &Service| {
            it.update
                .as_ref()
                .is_some_and(|it| it.state.is_in_progress())
        };
        if !is_updating(service) {
            return;
        }
        let mut prefetched = term.services.prefetched.lock();
        if prefetched.get(&service.id) == Some(&service.spec.version) {
            return;
        }
        let cluster = term.log.expected();
        prefetched.retain(|id, _| cluster.service(*id).is_some_and(|it| is_updating(it)));
        prefetched.insert(service.id, service.spec.version);
        drop(prefetched);
        let nodes = self.core.view_of(&cluster, |view| {
            services::nodes_awaiting_update(view, service, spec)
        });
        self.images
            .prefetch(term, &spec.task.container.image, &nodes);
    }

    /// Waits until all nodes that are not down are synced. A newly started manager knows no images.
    async fn wait_for_image_lists(&self) {
        let is_pending = |view: &View<'_>, id| {
            !view.is_listed(id) && view.cluster.node(id).is_some_and(|node| !node.is_down())
        };
        let first_pending = |view: &View<'_>| {
            let mut nodes = view.cluster.nodes().map(|node| node.id);
            nodes.find(|id| is_pending(view, *id))
        };
        // One node at a time, so that a change does not cause a scan of all nodes.
        while let Some(id) = self.core.view(first_pending) {
            self.core
                .until_view(|_| vec![Key::Node(id)], |view| !is_pending(view, id))
                .await;
        }
    }

    async fn pull_on_any_node(&self, service: &Service, image: &str) -> Result<(), Reason> {
        let cluster = self.core.cluster();
        check_implicit_pull(&cluster, image).map_err(|error| Reason {
            text: error.message,
            // A node that is down may have it.
            is_transient: cluster.nodes().any(|node| node.is_down()),
        })?;
        let auth = self.registry_auth(service);
        let mut reasons = Vec::new();
        for host in self.pulling_hosts(service, &[]) {
            match pull(&host, image, auth.as_deref()).await {
                Ok(()) => {
                    self.record_pull(&host, image).await;
                    tracing::info!(image, node = %host.info.name, "an image was pulled for a service");
                    return Ok(());
                }
                Err(why) => reasons.push(why.about(&host.info.name)),
            }
        }
        if reasons.is_empty() {
            // No node is available. The task reports that it is waiting for one.
            return Ok(());
        }
        let texts: Vec<_> = reasons.iter().map(|reason| reason.text.as_str()).collect();
        Err(Reason {
            text: format!("No such image: {image} ({})", texts.join("; ")),
            // One refusal counts: all nodes ask the same registry.
            is_transient: reasons.iter().all(|reason| reason.is_transient),
        })
    }

    /// Makes the image that a node has just pulled the cluster's image of that tag, as `docker pull` does.
    pub(super) async fn record_pull(&self, host: &Host, reference: &str) {
        host.reread(ListKind::Images).await;
        let pulled =
            tag_name(reference).and_then(|tag| Some(host.images().named(&tag)?.id.clone()));
        let Some(pulled) = pulled else {
            return;
        };
        // The two kinds of image store have different IDs for one image.
        let is_recorded = self.images.tag_before(reference).is_some_and(|tag| {
            let ids = self.core.view(|view| view.image_ids_of(tag.ids()));
            ids.all(&tag.image).any(|id| id == pulled)
        });
        if !is_recorded {
            let moved = self
                .images
                .move_tag(reference, &pulled, &self.core.as_caller())
                .await;
            self.core.log_failure(moved);
        }
    }

    /// Returns the nodes that may pull for a service: some that could run its tasks. Those in `preferred` come first.
    pub(super) fn pulling_hosts(&self, service: &Service, preferred: &[NodeId]) -> Vec<Arc<Host>> {
        let placement = service.spec.read().map(|spec| spec.task.placement);
        let unfit = placement.map(|placement| {
            self.core
                .view(|view| scheduler::unfit_for(view, &placement))
        });
        let unfit = unfit.unwrap_or_default();
        let cluster = self.core.cluster();
        let accepts_containers = |host: &Arc<Host>| {
            let node = cluster.node(host.info.id);
            node.is_some_and(|node| node.is_ready() && node.availability == Availability::Active)
        };
        let hosts = self.core.fleet.hosts();
        let preferred = preferred.iter().filter_map(|node| hosts.get(node));
        let mut seen = BTreeSet::new();
        let chosen = preferred
            .chain(hosts.values())
            .filter(|host| {
                host.is_up() && accepts_containers(host) && !unfit.contains(&host.info.id)
            })
            .filter(|host| seen.insert(host.info.id));
        chosen.take(MAX_PULL_NODES).cloned().collect()
    }
}

async fn pull(host: &Arc<Host>, image: &str, auth: Option<&str>) -> Result<(), Reason> {
    let name = ImageRef::parse(image).map_err(|error| Reason::permanent(error.to_string()))?;
    let reply = begin_pull(host, name, auth).await?;
    finished(reply, host, PULL_STALL_TIMEOUT).await
}

/// Starts a pull. An engine responds once it has the registry's first response.
pub(crate) async fn begin_pull(
    host: &Arc<Host>,
    name: ImageRef,
    auth: Option<&str>,
) -> Result<Response<Incoming>, Reason> {
    let name = name.or_latest();
    let version = name.digest.as_deref().or(name.tag.as_deref());
    let mut query = Query::default();
    query.set("fromImage", &name.familiar_name());
    query.set("tag", version.unwrap_or_default());
    let target = format!("{}?{}", Operation::ImageCreate.target(&[]), query.encode());
    let mut request = Request::new(empty());
    *request.method_mut() = Method::POST;
    if let Some(auth) = auth.and_then(|auth| HeaderValue::from_str(auth).ok()) {
        request.headers_mut().insert(REGISTRY_AUTH, auth);
    }
    let begun = host.send(ApiVersion::MAX, &target, request);
    match tokio::time::timeout(PULL_START_TIMEOUT, begun).await {
        Ok(reply) => reply.map_err(|error| Reason::of(&error)),
        // The engine still responds to probes, so it is the registry that is silent.
        Err(_) => Err(Reason::permanent(
            host.timeout_error(PULL_START_TIMEOUT).to_string(),
        )),
    }
}

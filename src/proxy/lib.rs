//! Docker's API over the cluster: one file per kind of object, and the code that they share.
//!
//! [`listen`](serve) accepts a request, `api_compat::route` matches it to an operation, and one handler answers it.
//! Handlers answer from the replicated state and the inventory, or pass the request to the engine that has the
//! object.
//!
//! **Invariant**: only this module answers clients. Bodies that Flotilla does not change are neither parsed nor
//! collected.

mod admin;
mod dashboard;
mod docker;
mod failover;
mod forward;
mod server;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use api_compat::error::ApiError;
use api_compat::headers::Identity;
use api_compat::route::{self, Lookup, Match, Operation};
use api_compat::version::ApiVersion;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use tracing::Instrument as _;

pub use crate::docker::swarm::follow_services;
pub use crate::server::listener::{Listener, Open, SocketFile, serve, serve_manager, serve_one};
pub use crate::server::local_node::serve_own_node;
pub use crate::server::node_sockets::serve_nodes;
pub use crate::server::tls::end_revoked;
pub use dashboard::team::Team;

use flotilla_control::Manager;
use flotilla_dashboard::Role;
use flotilla_engine::{Fleet, Host};
use flotilla_ingress::EntryPoint;
use flotilla_model::inventory::{Container, Found};
use flotilla_model::{Placement, Realm};
use flotilla_peers::Managers;
use flotilla_planner::reconcile::unchecked_replacement;
use flotilla_planner::scheduler::PullTo;
use flotilla_planner::view::View;
use flotilla_runtime::spawn::to_its_end;
use flotilla_state::Cluster;
use flotilla_transport::certificates::Server;

use crate::failover::operations::{is_about_a_container, is_finished_without_its_client};
use crate::forward::exchange::{Exchange, Peer};
use crate::forward::reply::{Outcome, Reply};
use crate::server::body_drain::{CutOff, Leftover};
use crate::server::cross_origin::Sender;

/// The endpoint's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Largest body, in bytes, that is read whole.
    pub max_body: usize,
    /// The cluster's name in `docker info`.
    pub cluster_name: String,
    /// `Api-Version` to advertise, in place of the newest one that the nodes support.
    pub advertise: Option<ApiVersion>,
    /// The number of nodes that get an image from a pull or a load.
    pub pull_to: PullTo,
    /// Meets clients that come in by TLS. `None` without such a listener.
    pub tls: Option<Arc<Server>>,
    /// The `HOST:PORT` that clients are told for TLS.
    pub tls_address: Option<String>,
    /// Lets a team's browsers in. `None` without such a listener.
    pub team: Option<Arc<Team>>,
    /// The managers of the cluster. `None` in a simulation.
    pub managers: Option<Arc<Managers>>,
    /// The cluster's own unix socket, if it has one.
    pub socket: Option<PathBuf>,
    /// The cluster takes services for good.
    pub keeps_services: bool,
}

/// A request being handled. The type is spelt out because the compiler cannot infer that the borrowed proxy may move
/// between threads.
type Handling<'a> = std::pin::Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

/// The cluster as a Docker Engine.
#[derive(Debug)]
pub struct Proxy {
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    entry: Arc<EntryPoint>,
    settings: Settings,
    execs: crate::docker::exec::Execs,
    builders: crate::docker::build::builders::Builders,
    services: crate::docker::swarm::Listed,
    versions: crate::docker::system::Advertised,
    dashboard: dashboard::Shared,
    open: Open,
    admitted: crate::server::tls::Admitted,
}

impl Proxy {
    /// Creates an endpoint for `manager`'s cluster.
    pub fn new(
        manager: Arc<Manager>,
        fleet: Arc<Fleet>,
        entry: Arc<EntryPoint>,
        settings: Settings,
    ) -> Self {
        Self {
            manager,
            fleet,
            entry,
            settings,
            execs: crate::docker::exec::Execs::default(),
            builders: crate::docker::build::builders::Builders::default(),
            services: crate::docker::swarm::Listed::default(),
            versions: crate::docker::system::Advertised::default(),
            dashboard: dashboard::Shared::default(),
            open: Open::default(),
            admitted: crate::server::tls::Admitted::default(),
        }
    }

    /// The open client connections and streams.
    pub fn open(&self) -> &Open {
        &self.open
    }

    /// Answers one request, and notes if its body is cut off. Errors become replies.
    async fn answer(
        self: &Arc<Self>,
        request: Request<Incoming>,
        peer: Peer,
        cut_off: CutOff,
    ) -> Reply {
        let drain_body = Leftover::new(cut_off);
        let request = request.map(|body| drain_body.lend(body));
        let reply = self.answer_from(request, peer).await;
        drain_body.read_on();
        reply
    }

    async fn answer_from(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        peer: Peer,
    ) -> Reply {
        if peer.is_manager() {
            return crate::failover::peer_api::answer_manager(self, request, peer).await;
        }
        self.answer_client(request, peer).await
    }

    async fn answer_client(
        self: &Arc<Self>,
        mut request: Request<flotilla_transport::Body>,
        mut peer: Peer,
    ) -> Reply {
        let identity = self.identity();
        let checked = Sender::of(request.headers()).check(peer.transport);
        if let Err(error) = checked.and_then(|()| self.check_certificate(&peer)) {
            tracing::debug!(error = error.message, "refused");
            let mut reply = crate::forward::reply::error(&error);
            identity.put(reply.headers_mut());
            return reply;
        }
        let uri = request.uri();
        if uri.path().starts_with(flotilla_model::admin_api::DASHBOARD) {
            return dashboard::answer(self, request, peer, Role::All).await;
        }
        if crate::admin::metrics::is_scrape(&request) {
            return crate::admin::metrics::answer(self, uri.query())
                .unwrap_or_else(|error| crate::forward::reply::error(&error));
        }
        if crate::admin::is_ours(uri.path()) {
            let is_change = !request.method().is_safe();
            let mut is_repeated = false;
            let elsewhere = crate::failover::leader::answer_elsewhere(
                self,
                &mut request,
                &peer,
                &mut is_repeated,
            )
            .await;
            let mut reply = match elsewhere {
                Some(outcome) => {
                    outcome.unwrap_or_else(|error| crate::forward::reply::error(&error))
                }
                None if crate::failover::leader::asks_for_link(&request) => {
                    let link = dashboard::team::link(self, request.into_body(), peer).await;
                    link.unwrap_or_else(|error| crate::forward::reply::error(&error))
                }
                None => {
                    crate::failover::leader::attempt(request.headers(), &mut peer);
                    crate::admin::answer(self, request, peer.caller, peer.transport).await
                }
            };
            if is_change && is_repeated {
                reply = crate::failover::precondition::unknown_if_conflict(
                    reply,
                    self.settings.max_body,
                )
                .await;
            }
            identity.put(reply.headers_mut());
            return reply;
        }
        let mut reply = match route::lookup(request.method(), uri.path(), uri.query()) {
            Lookup::Found(route) => {
                match ApiVersion::negotiate(route.version.as_deref(), ApiVersion::MAX) {
                    Ok(version) => self.perform(request, route, version, peer).await,
                    Err(unsupported) => {
                        return crate::forward::reply::unsupported(&unsupported, &identity);
                    }
                }
            }
            Lookup::Options { version } => {
                match ApiVersion::negotiate(version.as_deref(), ApiVersion::MAX) {
                    Ok(_) => crate::forward::reply::status(StatusCode::OK),
                    Err(unsupported) => {
                        return crate::forward::reply::unsupported(&unsupported, &identity);
                    }
                }
            }
            // The engine answers these before its version middleware adds any header.
            Lookup::NotFound => return crate::forward::reply::error(&ApiError::page_not_found()),
            Lookup::Redirect(location) => return crate::forward::reply::redirect(&location),
            Lookup::Undecodable => return crate::forward::reply::undecodable(),
        };
        if reply.status() != StatusCode::SWITCHING_PROTOCOLS
            && !crate::forward::reply::is_in_place_of_a_stream(&reply)
        {
            identity.put(reply.headers_mut());
        }
        reply
    }

    /// Refuses a client whose certificate was revoked. Its connection is about to end.
    fn check_certificate(&self, peer: &Peer) -> Result<(), ApiError> {
        let is_admitted = |serial| self.manager.cluster().admits(serial);
        if peer.certificate.is_none_or(is_admitted) {
            return Ok(());
        }
        Err(ApiError::forbidden(format!(
            "the certificate of {} was revoked: `flotilla client-cert` makes a new one",
            peer.caller
        )))
    }

    async fn perform(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        route: Match,
        version: ApiVersion,
        mut peer: Peer,
    ) -> Reply {
        let attempt = crate::failover::leader::attempt(request.headers(), &mut peer);
        let operation = route.operation;
        let is_from_manager = peer.is_manager();
        let span =
            tracing::debug_span!("request", operation = operation.name(), object = route.name);
        let mut exchange = Exchange {
            request,
            route,
            version,
            peer,
            max_body: self.settings.max_body,
            attempt,
        };
        if exchange.peer.scope == crate::server::node_scope::Scope::Node {
            match Box::pin(crate::server::node_scope::dispatch(self, exchange)).await {
                Ok(ControlFlow::Continue(for_cluster)) => exchange = for_cluster,
                Ok(ControlFlow::Break(reply)) => return reply,
                Err(error) => return crate::forward::reply::error(&error),
            }
        }
        crate::docker::lookup_history::note(self, &exchange);
        async {
            let outcome = if is_finished_without_its_client(operation) {
                let proxy = Arc::clone(self);
                let handling =
                    async move { crate::failover::leader::change(&proxy, exchange).await };
                let broken = || Err(ApiError::internal("the manager failed: its log says why"));
                to_its_end(handling).await.unwrap_or_else(broken)
            } else if is_about_a_container(operation) {
                crate::failover::leader::look_up_container(self, exchange).await
            } else {
                crate::failover::leader::look_up(self, exchange).await
            };
            match outcome {
                Ok(reply) => {
                    tracing::debug!(status = reply.status().as_u16(), "answered");
                    reply
                }
                Err(error) => {
                    let error = crate::failover::attempt::for_client(error, is_from_manager);
                    let status = error.status.as_u16();
                    tracing::debug!(status, error = error.message, "refused");
                    crate::forward::reply::error(&error)
                }
            }
        }
        .instrument(span)
        .await
    }

    /// Maps each operation to its handler.
    fn handle(&self, exchange: Exchange) -> Handling<'_> {
        use Operation as O;
        match exchange.route.operation {
            O::Ping | O::PingHead | O::Version | O::Info | O::DiskUsage | O::Auth => {
                Box::pin(crate::docker::system::handle(self, exchange))
            }
            O::Events => Box::pin(crate::docker::events::handle(self, exchange)),
            O::ContainerList
            | O::ContainerCreate
            | O::ContainerPrune
            | O::ContainerInspect
            | O::ContainerTop
            | O::ContainerLogs
            | O::ContainerChanges
            | O::ContainerExport
            | O::ContainerStats
            | O::ContainerAttachWebsocket
            | O::ContainerStatPath
            | O::ContainerArchive
            | O::ContainerExtract
            | O::ContainerStart
            | O::ContainerStop
            | O::ContainerRestart
            | O::ContainerKill
            | O::ContainerPause
            | O::ContainerUnpause
            | O::ContainerWait
            | O::ContainerResize
            | O::ContainerAttach
            | O::ContainerRename
            | O::ContainerUpdate
            | O::ContainerRemove
            | O::CheckpointDelete
            | O::CheckpointList
            | O::CheckpointCreate
            | O::Commit => Box::pin(crate::docker::containers::handle(self, exchange)),
            O::ExecCreate | O::ExecStart | O::ExecResize | O::ExecInspect => {
                Box::pin(crate::docker::exec::handle(self, exchange))
            }
            O::ImageList
            | O::ImageSearch
            | O::ImageSaveMany
            | O::ImageSave
            | O::ImageHistory
            | O::ImageInspect
            | O::ImageLoad
            | O::ImageCreate
            | O::ImagePush
            | O::ImageTag
            | O::ImagePrune
            | O::ImageRemove
            | O::DistributionInspect => Box::pin(crate::docker::images::handle(self, exchange)),
            O::Build | O::BuildPrune | O::BuildCancel | O::Session | O::Grpc => {
                Box::pin(crate::docker::build::handle(self, exchange))
            }
            O::NetworkList
            | O::NetworkInspect
            | O::NetworkCreate
            | O::NetworkConnect
            | O::NetworkDisconnect
            | O::NetworkPrune
            | O::NetworkRemove => Box::pin(crate::docker::networks::handle(self, exchange)),
            O::VolumeList
            | O::VolumeInspect
            | O::VolumeCreate
            | O::VolumePrune
            | O::VolumeUpdate
            | O::VolumeRemove => Box::pin(crate::docker::volumes::handle(self, exchange)),
            O::DebugVars
            | O::DebugProfiles
            | O::PluginList
            | O::PluginInspect
            | O::PluginPrivileges
            | O::PluginRemove
            | O::PluginEnable
            | O::PluginDisable
            | O::PluginPull
            | O::PluginPush
            | O::PluginUpgrade
            | O::PluginSet
            | O::PluginCreate => Box::pin(crate::docker::unsupported::handle(self, exchange)),
            O::SwarmInspect
            | O::SwarmInit
            | O::SwarmJoin
            | O::SwarmLeave
            | O::SwarmUpdate
            | O::SwarmUnlockKey
            | O::SwarmUnlock
            | O::ServiceList
            | O::ServiceInspect
            | O::ServiceCreate
            | O::ServiceUpdate
            | O::ServiceRemove
            | O::ServiceLogs
            | O::NodeList
            | O::NodeInspect
            | O::NodeUpdate
            | O::NodeRemove
            | O::TaskList
            | O::TaskInspect
            | O::TaskLogs
            | O::SecretList
            | O::SecretInspect
            | O::SecretCreate
            | O::SecretUpdate
            | O::SecretRemove
            | O::ConfigList
            | O::ConfigInspect
            | O::ConfigCreate
            | O::ConfigUpdate
            | O::ConfigRemove => Box::pin(crate::docker::swarm::handle(self, exchange)),
        }
    }

    /// The identity headers of a reply sent now.
    fn identity(&self) -> Identity {
        crate::docker::system::identity(self)
    }

    /// Finds the container that `reference` names, and its node.
    pub(crate) fn container(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        let cluster = self.manager.cluster();
        let name = reference.trim_start_matches('/');
        // An engine has carried out a rename late, and has not reverted it yet.
        let is_renamed_late =
            |it: &Container| is_reserved_for_another(&cluster, it, name) && it.name() == name;
        // While a node is down, the state decides which names its containers have.
        let is_outdated = |it: &Container| {
            let is_down = self
                .fleet
                .host(&it.host.id)
                .is_some_and(|host| !host.is_up());
            is_down && self.manager.view(|view| view.is_former_holder(it, name))
        };
        let is_misnamed = |it: &Container| is_renamed_late(it) || is_outdated(it);
        let found = match self.fleet.inventory.find(reference) {
            Found::One(container) if is_misnamed(&container) => Found::None,
            // One of them is leaving for another node, where the other one takes its place, or is about to be renamed back.
            Found::SameName(twins) => {
                let stays = |twin: &Arc<Container>| {
                    let stone = twin.request.and_then(|request| cluster.tombstone(request));
                    stone.is_none()
                        && cluster.replacement_of(twin.id).is_none()
                        && !is_misnamed(twin)
                };
                let mut staying = twins.iter().filter(|twin| stays(twin));
                match (staying.next().cloned(), staying.next()) {
                    (Some(one), None) => Found::One(one),
                    _ => Found::SameName(twins),
                }
            }
            found => found,
        };
        let found = found.sole(reference);
        let found = found.map_err(|ambiguous| ApiError::bad_parameter(ambiguous.to_string()))?;
        // The engine's id of a kept container refers to its replacement.
        let is_former_id = |it: &Container| it.alias().is_some() && is_id_of(it, reference);
        let is_former_name = |it: &Container| {
            cluster.replacement_of(it.id).is_some()
                && !is_id_of(it, reference)
                && self.manager.view(|view| view.has_released_its_name(it))
        };
        let found = found.filter(|it| !is_former_id(it) && !is_former_name(it));
        let by_alias = || self.fleet.inventory.read().find_by_alias(reference);
        let made_anew = || self.manager.made_anew(reference);
        let has_new_id = || self.fleet.inventory.get(&made_anew()?.container?);
        let Some(container) = found.or_else(has_new_id).or_else(by_alias) else {
            if let Some((host, _)) = self.manager.last_known(reference) {
                host.ready().map_err(crate::forward::reply::from_engine)?;
                return Err(not_listed_yet(host.info.name.as_str()));
            }
            let not_met = |view: &View<'_>| view.node_not_met(reference).map(not_listed_yet);
            if let Some(not_met) = self.manager.view(not_met) {
                return Err(not_met);
            }
            if let Some(placement) = made_anew() {
                return Err(self.is_being_made_anew(&placement));
            }
            // A single manager acknowledges a create before it has committed the container's ID.
            let unlisted =
                |view: &View<'_>| view.node_with_unknown_ids(reference).map(not_listed_yet);
            if self.manager.is_alone()
                && let Some(unlisted) = self.manager.view(unlisted)
            {
                return Err(unlisted);
            }
            return Err(ApiError::not_found(format!(
                "No such container: {reference}"
            )));
        };
        let host = self.fleet.host(&container.host.id).ok_or_else(|| {
            ApiError::unavailable(format!("node {} has left the cluster", container.host.name))
        })?;
        Ok((host, container))
    }

    /// Waits for nodes that have not listed their containers yet, if there seems to be no such container, or only its
    /// reservation is known.
    async fn until_container_listed(&self, reference: &str) {
        let is_reserved = || {
            let last_known = self.manager.last_known(reference);
            last_known.is_some_and(|(host, it)| host.is_up() && it.container.is_none())
        };
        let found = self.container(reference);
        if found.is_err_and(|error| error.status == StatusCode::NOT_FOUND || is_reserved()) {
            self.fleet.until_listed().await;
        }
    }

    /// Finds the container that a change is about. If it is leaving its node, that is the one that takes its place: the
    /// change would be lost with the old one. A superseded one stays, and is meant itself.
    pub(crate) async fn container_to_change(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        self.until_container_listed(reference).await;
        let refreshed = self.manager.refresh_named(reference).await;
        refreshed.map_err(crate::forward::reply::from_manager)?;
        let found = self.current_container(reference).await?;
        let confirmed = self.manager.confirm_move_of(&found.1).await;
        if confirmed.map_err(crate::forward::reply::from_manager)? {
            return Ok(found);
        }
        let found = self.current_container(reference).await?;
        let confirmed = self.manager.confirm_move_of(&found.1).await;
        confirmed.map_err(crate::forward::reply::from_manager)?;
        Ok(found)
    }

    /// Waits if `reference` names a replacement that may still be discarded.
    async fn until_replacement_checked(&self, reference: &str) -> Result<(), ApiError> {
        let unchecked = || {
            let (_, container) = self.container(reference).ok()?;
            unchecked_replacement(&self.manager.cluster(), &container).cloned()
        };
        if let Some(placement) = unchecked() {
            self.manager.until_made_anew(&placement.name).await;
        }
        unchecked().map_or(Ok(()), |it| Err(self.is_being_made_anew(&it)))
    }

    /// Finds the container that `reference` names, or waits for its replacement.
    async fn current_container(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        self.until_replacement_checked(reference).await?;
        let found = self.container(reference)?;
        let replacement = self.replacement(&found.1).await?;
        Ok(replacement.unwrap_or(found))
    }

    /// Waits for the replacement of a container that is being rescheduled. `None` if the container stays.
    pub(crate) async fn replacement(
        &self,
        container: &Container,
    ) -> Result<Option<(Arc<Host>, Arc<Container>)>, ApiError> {
        let manager = &self.manager;
        let replacement = || manager.view(|view| view.replacement(container).cloned());
        let Some(new) = replacement() else {
            return Ok(None);
        };
        manager.until_made_anew(&new.name).await;
        match replacement().and_then(|new| new.container) {
            Some(id) => self.container(&id.to_string()).map(Some),
            // The move was cancelled meanwhile.
            None if manager.cluster().placement_of(container.id).is_some() => Ok(None),
            None => Err(self.is_being_made_anew(&new)),
        }
    }

    fn is_being_made_anew(&self, placement: &Placement) -> ApiError {
        match self.manager.check_former_gone(placement.request) {
            Err(error) => crate::forward::reply::from_manager(error),
            Ok(()) => ApiError::unavailable(format!(
                "container {} is being made anew on another node: try again in a moment",
                placement.name
            )),
        }
    }

    /// Finds the node that has an exec instance.
    pub(crate) async fn exec_host(&self, id: &str) -> Result<Arc<Host>, ApiError> {
        crate::docker::exec::host(self, id).await
    }
}

/// Returns true if `reference` is the container's ID or a prefix of it.
fn is_id_of(container: &Container, reference: &str) -> bool {
    let id = container.id.to_string();
    id.starts_with(reference.trim_start_matches('/'))
}

/// Returns true if the container has a placement, and another one has this name.
fn is_reserved_for_another(cluster: &Cluster, container: &Container, name: &str) -> bool {
    let holder = cluster.placement_named(Realm::DEFAULT, name);
    let both = holder.zip(cluster.placement_of(container.id));
    both.is_some_and(|(holder, own)| holder.request != own.request)
}

fn not_listed_yet(node: &str) -> ApiError {
    ApiError::unavailable(format!(
        "node {node} has not listed its containers yet: try again in a moment"
    ))
}

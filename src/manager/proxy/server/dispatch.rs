//! Checks each request and dispatches it to its handler. A request of the Docker API passes these methods in order:
//!
//! | method | step |
//! | --- | --- |
//! | `respond_to_client` | checks the origin and the certificate, and finds the route; [`own_routes`] takes the admin API |
//! | `admit` | checks the role, and starts the audit entry |
//! | `perform` | diverts the requests for one node's socket, and adds the files of a local client |
//! | `execute` | diverts a team's builds to its builder |
//! | `execute_in_cluster` | sends a change to the leader, where the remaining steps run |
//! | `handle` | shows and checks the owners of objects |
//! | `handle_by_role` | confines a client that is not an admin |
//! | `run_handler` | calls the operation's handler |

use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::headers::Identity;
use api_compat::protocol::hidden::without_values;
use api_compat::protocol::route::{self, Lookup, Match, Operation};
use api_compat::protocol::version::ApiVersion;
use flotilla_planner::access::redaction::has_values;
use flotilla_planner::routes::{Coordination, Route};
use flotilla_runtime::spawn::run_to_completion;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use tracing::Instrument as _;

use crate::access::{self, Action};
use crate::admin::{self, metrics};
use crate::docker::{
    build, containers, events, exec, images, lookup_history, networks, swarm, system, unsupported,
    volumes,
};
use crate::failover::{attempt, leader, peer_api};
use crate::files::local_client;
use crate::forward::exchange::{Exchange, Peer};
use crate::forward::reply::Outcome;
use crate::forward::reply::{self, Reply};
use crate::server::body_drain::{BodyDrain, CutOff};
use crate::server::cross_origin::Sender;
use crate::server::{node_scope, own_routes};
use crate::{Handling, Proxy, audit};

impl Proxy {
    /// Handles one request and records whether its body was cut off. Errors become responses.
    pub(crate) async fn respond(
        self: &Arc<Self>,
        request: Request<Incoming>,
        peer: Peer,
        cut_off: CutOff,
    ) -> Reply {
        let drain_body = BodyDrain::new(cut_off);
        let request = request.map(|body| drain_body.track(body));
        let reply = self.respond_to_peer(request, peer).await;
        drain_body.drain();
        reply
    }

    async fn respond_to_peer(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        peer: Peer,
    ) -> Reply {
        if peer.is_manager() {
            return peer_api::respond_to_manager(self, request, peer).await;
        }
        self.respond_in_turn(request, peer).await
    }

    /// Queues a client's request, which another manager may have forwarded, and then handles it.
    pub(crate) async fn respond_in_turn(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        peer: Peer,
    ) -> Reply {
        if let Err(error) = self.turns.wait().await {
            let mut reply = reply::error(&error);
            self.identity().put(reply.headers_mut());
            return reply;
        }
        let responding = pin!(self.respond_to_client(request, peer));
        self.turns.count(responding).await
    }

    pub(crate) async fn respond_to_client(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        peer: Peer,
    ) -> Reply {
        let identity = self.identity();
        let checked = Sender::of(request.headers()).check(peer.transport);
        if let Err(error) = checked.and_then(|()| self.check_certificate(&peer)) {
            tracing::debug!(error = error.message, "request rejected");
            audit::record_refusal(self, &peer.caller, "client.connect", &error);
            let mut reply = reply::error(&error);
            identity.put(reply.headers_mut());
            return reply;
        }
        let uri = request.uri();
        if admin::is_admin_path(uri.path()) || metrics::is_scrape(&request) {
            return Box::pin(own_routes::respond(self, request, peer)).await;
        }
        let mut reply = match route::lookup(request.method(), uri.path(), uri.query()) {
            Lookup::Found(route) => {
                match ApiVersion::negotiate(route.version.as_deref(), ApiVersion::MAX) {
                    Ok(version) if Action::is_plain(route.operation, &peer) => {
                        self.perform(request, route, version, peer).await
                    }
                    Ok(version) => Box::pin(self.admit(request, route, version, peer)).await,
                    Err(unsupported) => {
                        return reply::unsupported(&unsupported, &identity);
                    }
                }
            }
            Lookup::Options { version } => {
                match ApiVersion::negotiate(version.as_deref(), ApiVersion::MAX) {
                    Ok(_) => reply::status(StatusCode::OK),
                    Err(unsupported) => {
                        return reply::unsupported(&unsupported, &identity);
                    }
                }
            }
            // The engine responds to these before its version middleware adds any header.
            Lookup::NotFound => return reply::error(&ApiError::page_not_found()),
            Lookup::Redirect(location) => return reply::redirect(&location),
            Lookup::Undecodable => return reply::undecodable(),
        };
        if reply.status() != StatusCode::SWITCHING_PROTOCOLS && !reply::is_stream_error(&reply) {
            identity.put(reply.headers_mut());
        }
        reply
    }

    /// Rejects a client that is suspended, or whose certificate was revoked. That one's connection is about to be closed.
    pub(super) fn check_certificate(&self, peer: &Peer) -> Result<(), ApiError> {
        let caller = &peer.caller;
        if peer.is_manager() || (caller.certificate.is_none() && caller.team.is_none()) {
            return Ok(());
        }
        let cluster = self.manager.cluster();
        if caller
            .certificate
            .is_none_or(|serial| !cluster.is_revoked(serial))
        {
            return flotilla_planner::access::suspension::check_caller(&cluster, caller);
        }
        Err(ApiError::forbidden(format!(
            "the certificate of {} was revoked: `flotilla client-cert` issues a new one",
            peer.caller
        )))
    }

    /// Checks the client's role, and records the request.
    async fn admit(
        self: &Arc<Self>,
        mut request: Request<flotilla_transport::Body>,
        route: Match,
        version: ApiVersion,
        peer: Peer,
    ) -> Reply {
        let action = Action::docker(&route, request.uri().query());
        let (record, admitted) = action.admit(self, &peer, &mut request).await;
        let mut reply = match admitted {
            Ok(()) => self.perform(request, route, version, peer).await,
            Err(error) => reply::error(&error),
        };
        record.finish(&mut reply).await;
        reply
    }

    async fn perform(
        self: &Arc<Self>,
        request: Request<flotilla_transport::Body>,
        route: Match,
        version: ApiVersion,
        peer: Peer,
    ) -> Reply {
        let attempt = leader::attempt(request.headers(), &peer);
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
        if exchange.peer.scope == node_scope::Scope::Node {
            match Box::pin(node_scope::dispatch(self, exchange)).await {
                Ok(ControlFlow::Continue(for_cluster)) => exchange = for_cluster,
                Ok(ControlFlow::Break(reply)) => return reply,
                Err(error) => return reply::error(&error),
            }
        }
        lookup_history::record(self, &exchange);
        async {
            let outcome = match local_client::applies(&exchange) {
                true => Box::pin(local_client::handle(self, exchange)).await,
                false => self.execute(exchange).await,
            };
            match outcome {
                Ok(reply) => {
                    tracing::debug!(status = reply.status().as_u16(), "request completed");
                    reply
                }
                Err(error) => {
                    let error = attempt::for_client(error, is_from_manager);
                    let status = error.status.as_u16();
                    // An error may quote the request's body, or a log driver's options.
                    let quotes = has_values(operation) || operation == Operation::ContainerLogs;
                    let why = (!quotes).then(|| without_values(&error.message));
                    tracing::debug!(status, error = why.as_deref(), "request rejected");
                    reply::error(&error)
                }
            }
        }
        .instrument(span)
        .await
    }

    /// Handles a request in the cluster, or on the builder of the client's team.
    pub(crate) async fn execute(self: &Arc<Self>, exchange: Exchange) -> Outcome {
        match access::builder::team_of(self, &exchange) {
            Some(team) => Box::pin(access::builder::handle(self, team, exchange)).await,
            None => self.execute_in_cluster(exchange).await,
        }
    }

    /// Handles a request here or on the leader.
    pub(crate) async fn execute_in_cluster(self: &Arc<Self>, exchange: Exchange) -> Outcome {
        match Route::of(exchange.route.operation).coordination {
            Coordination::Leader
                if exchange.route.operation == Operation::ContainerCreate
                    && !exchange.peer.is_manager() =>
            {
                Box::pin(containers::waiting::create(self, exchange)).await
            }
            Coordination::Leader => self.change_to_completion(exchange).await,
            Coordination::Container if containers::copied_files::applies(self, &exchange) => {
                Box::pin(leader::change(self, exchange)).await
            }
            Coordination::Container => leader::look_up_container(self, exchange).await,
            Coordination::State | Coordination::Local => leader::look_up(self, exchange).await,
        }
    }

    /// Executes a change on the leader. It continues if the client disconnects.
    pub(crate) async fn change_to_completion(self: &Arc<Self>, exchange: Exchange) -> Outcome {
        let proxy = Arc::clone(self);
        let handling = async move { leader::change(&proxy, exchange).await };
        let broken = || Err(ApiError::internal("internal error: see the manager's log"));
        run_to_completion(handling).await.unwrap_or_else(broken)
    }

    /// Handles a request on this manager, within the client's rights.
    pub(crate) fn handle(&self, exchange: Exchange) -> Handling<'_> {
        if access::owners::applies(self, &exchange) {
            return Box::pin(access::owners::handle(self, exchange));
        }
        self.handle_by_role(exchange)
    }

    pub(crate) fn handle_by_role(&self, exchange: Exchange) -> Handling<'_> {
        match exchange.peer.caller.role.is_admin() {
            true => self.run_handler(exchange),
            false => Box::pin(access::handle(self, exchange)),
        }
    }

    /// Maps each operation to its handler.
    pub(crate) fn run_handler(&self, exchange: Exchange) -> Handling<'_> {
        use Operation as O;
        match exchange.route.operation {
            O::Ping | O::PingHead | O::Version | O::Info | O::DiskUsage | O::Auth => {
                Box::pin(system::handle(self, exchange))
            }
            O::Events => Box::pin(events::handle(self, exchange)),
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
            | O::Commit => Box::pin(containers::handle(self, exchange)),
            O::ExecCreate | O::ExecStart | O::ExecResize | O::ExecInspect => {
                Box::pin(exec::handle(self, exchange))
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
            | O::DistributionInspect => Box::pin(images::handle(self, exchange)),
            O::Build | O::BuildPrune | O::BuildCancel | O::Session | O::Grpc => {
                Box::pin(build::handle(self, exchange))
            }
            O::NetworkList
            | O::NetworkInspect
            | O::NetworkCreate
            | O::NetworkConnect
            | O::NetworkDisconnect
            | O::NetworkPrune
            | O::NetworkRemove => Box::pin(networks::handle(self, exchange)),
            O::VolumeList
            | O::VolumeInspect
            | O::VolumeCreate
            | O::VolumePrune
            | O::VolumeUpdate
            | O::VolumeRemove => Box::pin(volumes::handle(self, exchange)),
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
            | O::PluginCreate => Box::pin(unsupported::handle(self, exchange)),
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
            | O::ConfigRemove => Box::pin(swarm::handle(self, exchange)),
        }
    }

    /// Returns the current identity headers for responses.
    pub(crate) fn identity(&self) -> Identity {
        system::identity(self)
    }
}

//! One request being handled: its content, its client and its API version.

use std::net::SocketAddr;
use std::sync::Arc;

use api_compat::containers::create::check_content_type;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Match;
use api_compat::protocol::version::ApiVersion;
use bytes::Bytes;
use flotilla_model::files::Process;
use flotilla_model::{Caller, ManagerId};
use flotilla_planner::access::accounts::Account;
use flotilla_transport::{Body, CollectError, collect_limited, empty, full};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, Request};

use crate::docker::lookup_history::LookupHistory;
use crate::failover::attempt::Attempt;
use crate::server::cross_origin::Transport;
use crate::server::node_scope::Scope;

/// The client at the other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The client's identity for the cluster.
    pub(crate) caller: Caller,
    /// The key by which builds of one client stay on one node.
    pub(crate) identity: String,
    /// How the client connected.
    pub(crate) transport: Transport,
    /// The networks, volumes and projects that the client has looked up.
    pub(crate) lookups: LookupHistory,
    /// The scope of the client's requests.
    pub(crate) scope: Scope,
    /// The client's process, if it is on this machine.
    pub(crate) process: Option<Process>,
    /// The client's account on this machine, unless that is always an admin.
    pub(crate) account: Option<String>,
    /// The client's and the manager's address of a loopback connection whose account has not been looked up.
    pub(crate) unidentified: Option<Arc<(SocketAddr, SocketAddr)>>,
}

impl Peer {
    /// Creates a peer.
    pub(crate) fn new(caller: Caller, identity: String, transport: Transport) -> Self {
        Self {
            caller,
            identity,
            transport,
            lookups: LookupHistory::default(),
            scope: Scope::Cluster,
            process: None,
            account: None,
            unidentified: None,
        }
    }

    /// Records the account of a client on this machine.
    pub(crate) fn with_account(self, account: &Account) -> Self {
        let account = (*account != Account::Privileged).then(|| account.name());
        Self { account, ..self }
    }

    /// Creates the peer for another manager.
    pub(crate) fn manager(id: ManagerId) -> Self {
        let caller = Caller::manager(id);
        Self::new(caller.clone(), caller.identity, Transport::Manager)
    }

    /// Returns true if the peer is another manager.
    pub(crate) fn is_manager(&self) -> bool {
        self.transport == Transport::Manager
    }
}

/// One request being handled.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The request. Its body has not been read.
    pub(crate) request: Request<Body>,
    /// The matched operation and its path parameters.
    pub(crate) route: Match,
    /// The negotiated API version.
    pub(crate) version: ApiVersion,
    /// The client.
    pub(crate) peer: Peer,
    /// Maximum size of a buffered body, in bytes.
    pub(crate) max_body: usize,
    /// The request's ID and retry status.
    pub(crate) attempt: Attempt,
}

impl Exchange {
    /// Returns the object named in the path.
    pub(crate) fn name(&self) -> &str {
        &self.route.name
    }

    /// Returns the query, parsed as the engine parses it. Malformed pairs are a 400.
    pub(crate) fn query(&self) -> Result<Query, ApiError> {
        Query::parse(self.raw_query())
    }

    /// Returns the unparsed query.
    pub(crate) fn raw_query(&self) -> &str {
        self.request.uri().query().unwrap_or_default()
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    /// Takes and buffers the body.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, ApiError> {
        read_body(self.request.body_mut(), self.max_body).await
    }

    /// Like [`Self::read_body`], but rejects content types other than JSON.
    pub(crate) async fn read_json(&mut self) -> Result<Bytes, ApiError> {
        let body = self.read_body().await?;
        let content_type = self.headers().get(CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        check_content_type(content_type, !body.is_empty())?;
        Ok(body)
    }

    /// Copies the request with this body, to send it once more.
    pub(crate) fn with_body(&self, body: Bytes) -> Self {
        let mut request = Request::new(full(body));
        *request.method_mut() = self.request.method().clone();
        *request.uri_mut() = self.request.uri().clone();
        *request.headers_mut() = self.request.headers().clone();
        // The length is recomputed for the new body.
        request.headers_mut().remove(CONTENT_LENGTH);
        Self {
            request,
            route: self.route.clone(),
            version: self.version,
            peer: self.peer.clone(),
            max_body: self.max_body,
            attempt: self.attempt,
        }
    }
}

/// Takes and buffers a body of up to `max` bytes.
pub(crate) async fn read_body(body: &mut Body, max: usize) -> Result<Bytes, ApiError> {
    let body = std::mem::replace(body, empty());
    collect_limited(body, max)
        .await
        .map_err(|error| match error {
            CollectError::TooLong => ApiError::too_large(format!(
                "the request body is larger than {max} bytes, this manager's limit (--max-body)"
            )),
            CollectError::Broken(error) => {
                ApiError::bad_parameter(format!("the request body was interrupted: {error}"))
            }
        })
}

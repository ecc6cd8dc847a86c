//! The HTTP server: listeners, TLS, connection handling and request dispatch.

pub(crate) mod accounts;
pub(crate) mod admitted;
pub(crate) mod body_drain;
pub(crate) mod cross_origin;
mod dispatch;
pub(crate) mod http2;
pub(crate) mod internal_client;
pub(crate) mod linger;
pub(crate) mod listener;
pub(crate) mod local_node;
pub(crate) mod node_scope;
pub(crate) mod node_sockets;
pub(crate) mod own_routes;
pub(crate) mod raw_hijack;
pub(crate) mod raw_http;
pub(crate) mod read_ahead;
pub(crate) mod repoll;
pub(crate) mod scoped_sockets;
pub(crate) mod tls;
pub(crate) mod turns;

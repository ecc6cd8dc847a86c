//! Inbound peer connections, which share the API's TLS port.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::Connection;
use flotilla_transport::certificates::Subject;
use futures_util::future::BoxFuture;
use raft_store::MemberId;
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;

use crate::purpose::Purpose;
use crate::stream::enable_keepalive;
use crate::{Managers, link_thread};

/// How long the connection of a manager that is too old stays open. It dials again as soon as that closes.
const OUTDATED_DELAY: Duration = Duration::from_secs(5);

/// An inbound connection from a peer or a joining manager.
pub enum InboundPeer {
    /// Raft messages.
    Log(Connection, ManagerId),
    /// HTTP requests for the proxy.
    Api(Connection, ManagerId),
    /// Raft messages with a retired key. The only response is a notice of the removal.
    Removed(Connection, ManagerId),
    /// Raft messages from a manager that is too old. They are not read.
    Outdated(Connection),
    /// A join request.
    Join(Connection),
    /// A request during a key rotation.
    Keys(Connection),
}

impl Managers {
    /// Completes the handshake of a connection with this purpose.
    pub fn accept_handshake(
        &self,
        start: StartHandshake<TcpStream>,
        purpose: Purpose,
    ) -> BoxFuture<'_, io::Result<InboundPeer>> {
        Box::pin(async move {
            let (trust, is_retired) = self.links.keys().chosen_by(&start.client_hello(), purpose);
            let config = trust.server(purpose, clock::now());
            let mut stream = start.into_stream(config.map_err(io::Error::other)?).await?;
            enable_keepalive(stream.get_ref().0, purpose)?;
            if purpose == Purpose::Join {
                return Ok(InboundPeer::Join(Box::new(stream)));
            }
            let certificate = stream.get_ref().1.peer_certificates();
            let subject = certificate.and_then(|all| Subject::of(all.first()?));
            let member = subject.and_then(|subject| subject.name.parse::<ManagerId>().ok());
            let member =
                member.ok_or_else(|| io::Error::other("its certificate names no manager"))?;
            // After a restore, this is the only member in whose name a former manager could connect.
            if member == self.me() && self.store.view().are_keys_exposed() {
                return Err(io::Error::other("its certificate names this manager"));
            }
            let id = MemberId(*member.as_bytes());
            let is_member = self.store.status().borrow().members.contains_key(&id);
            if is_retired {
                return match is_member {
                    true => Err(io::Error::other("its key is retired")),
                    false => Ok(InboundPeer::Removed(Box::new(stream), member)),
                };
            }
            if purpose == Purpose::Log {
                let protocol = stream.get_ref().1.alpn_protocol();
                if (self.links.guard().check(&self.store, member, protocol)).is_err() {
                    return Ok(InboundPeer::Outdated(Box::new(stream)));
                }
                link_thread::adopt(stream.get_mut().0)?;
                // Accept removed members too, so that the store can notify them of their removal.
                return Ok(InboundPeer::Log(Box::new(stream), member));
            }
            match is_member {
                true if purpose == Purpose::Keys => Ok(InboundPeer::Keys(Box::new(stream))),
                true => Ok(InboundPeer::Api(Box::new(stream), member)),
                false => Err(io::Error::other(
                    "it is no longer a manager of this cluster",
                )),
            }
        })
    }

    /// Serves a connection in the background. Returns it if it has HTTP requests, which are for the proxy.
    pub fn receive(self: &Arc<Self>, visit: InboundPeer) -> Option<(Connection, ManagerId)> {
        match visit {
            InboundPeer::Api(stream, member) => return Some((stream, member)),
            InboundPeer::Log(stream, member) => {
                let receiving =
                    self.links
                        .clone()
                        .receive(stream, member, self.store.clone(), false);
                link_thread::spawn(tracing::info_span!("manager", %member), receiving);
            }
            InboundPeer::Removed(stream, member) => {
                let links = self.links.clone();
                let store = self.store.clone();
                let receiving = links.receive(stream, member, store, true);
                spawn_detached(tracing::info_span!("removed manager", %member), receiving);
            }
            InboundPeer::Outdated(stream) => {
                spawn_detached(tracing::info_span!("outdated manager"), async move {
                    tokio::time::sleep(OUTDATED_DELAY).await;
                    drop(stream);
                });
            }
            InboundPeer::Keys(stream) => {
                let managers = Arc::clone(self);
                spawn_detached(tracing::info_span!("keys"), async move {
                    if let Err(error) = managers.serve_keys(stream).await {
                        tracing::info!(%error, "key request failed");
                    }
                });
            }
            InboundPeer::Join(stream) => {
                let managers = Arc::clone(self);
                spawn_detached(tracing::info_span!("join"), async move {
                    if let Err(error) = managers.admit(stream).await {
                        tracing::info!(%error, "join request failed");
                    }
                });
            }
        }
        None
    }
}

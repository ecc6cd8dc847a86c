//! TLS connections from clients and other managers, which share one port.
//!
//! **Invariant**: revoking a certificate closes its connections, and none of its requests is served afterwards.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use flotilla_model::files::Hasher;
use flotilla_model::{Caller, ClientCertificate, ClientName, Serial};
use flotilla_peers::{InboundPeer, Managers, Purpose};
use flotilla_runtime::clock;
use flotilla_transport::Connection;
use flotilla_transport::certificates::{HostNames, Subject};
use jiff::{SignedDuration, Timestamp};
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

use crate::Proxy;
use crate::forward::exchange::Peer;
use crate::server::admitted::{ClientStream, Credential};
use crate::server::cross_origin::Transport;
use crate::server::raw_hijack;

/// Timeout for a client's handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long before a certificate expires its client is warned.
const EXPIRY_WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
/// The name of HTTP/2 in ALPN.
const HTTP2: &[u8] = b"h2";
/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

/// A peer that has completed the TLS handshake.
pub(crate) enum TlsPeer {
    /// A client.
    Client(Connection, Peer),
    /// Another manager, or one that is joining.
    Manager(Arc<Managers>, InboundPeer),
}

/// Performs the handshake with a client or manager. An error explains the rejection.
pub(crate) async fn handshake(stream: TcpStream, proxy: &Proxy) -> io::Result<TlsPeer> {
    let none = || io::Error::other("there are no certificates");
    let server = proxy.settings.tls.as_ref().ok_or_else(none)?;
    let accepting = async {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first[0] != HANDSHAKE {
            let error = ApiError::bad_parameter(
                "this port requires TLS with a client certificate: run `flotilla client-cert NAME --role ROLE` on the manager's \
                 host to create one",
            );
            raw_hijack::reject_client(stream, &error, &proxy.identity()).await;
            return Err(io::Error::other("the client did not use TLS"));
        }
        let local = stream.local_addr()?.ip();
        let address = stream.peer_addr()?.ip();
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        if let Some(purpose) = Purpose::of(&start.client_hello())
            && let Some(managers) = &proxy.settings.managers
        {
            let visit = managers.accept_handshake(start, purpose).await?;
            return Ok(TlsPeer::Manager(Arc::clone(managers), visit));
        }
        let serial = Serial::from_random(clock::random_bytes());
        let config = server.config(&HostNames::of_this_machine(), local, serial, clock::now());
        let mut config = config.map_err(io::Error::other)?;
        // Only for clients that offer it: the handshake fails if both sides name protocols and none is common.
        let offered = start
            .client_hello()
            .alpn()
            .into_iter()
            .flatten()
            .any(|name| name == HTTP2);
        if offered {
            Arc::make_mut(&mut config).alpn_protocols = vec![HTTP2.to_vec()];
        }
        let stream = start.into_stream(config).await?;
        let presented = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        let fingerprint = presented.map(Hasher::of);
        let subject = presented.and_then(|it| Subject::of(it));
        let subject = subject.ok_or_else(|| io::Error::other("its certificate has no subject"))?;
        // An external CA may issue names that are reserved for other callers here.
        let caller = match subject.name.parse::<ClientName>() {
            Ok(name) => Caller::client(&name),
            Err(_) => Caller::client_at(address),
        };
        let certificate = subject.serial.filter(|_| server.uses_cluster_ca());
        let entry = certificate.map(|serial| {
            proxy
                .admitted
                .enter(Credential::Certificate(serial), stream.get_ref().0)
        });
        let connection = ClientStream {
            stream,
            _entry: entry.transpose()?,
        };
        // Checked after registering the connection, so that no revocation is missed.
        let cluster = proxy.manager.cluster();
        let record = certificate.and_then(|serial| cluster.certificate(serial));
        let caller = record.map_or(caller, |record| Caller::holder_of(record));
        if certificate.is_some_and(|serial| cluster.is_revoked(serial)) {
            let revoked = ApiError::forbidden("its certificate was revoked");
            crate::audit::record_refusal(proxy, &caller, "client.connect", &revoked);
            return Err(io::Error::other(revoked.message));
        }
        if let Some((record, fingerprint)) = record.zip(fingerprint)
            && record.access.fingerprint.is_none()
            && cluster.admits(record.serial)
        {
            proxy
                .manager
                .core
                .record_fingerprint(record.serial, fingerprint);
        }
        let peer = Peer::new(caller.clone(), caller.identity, Transport::Tls);
        Ok(TlsPeer::Client(Box::new(connection), peer))
    };
    let timed_out = |_| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "TLS handshake timed out",
        ))
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting)
        .await
        .unwrap_or_else(timed_out)
}

/// Returns the warning for a client whose certificate expires soon.
pub(crate) fn expiry_warning(proxy: &Proxy, peer: &Peer) -> Option<String> {
    let cluster = proxy.manager.cluster();
    expires_soon(cluster.certificate(peer.caller.certificate?)?, clock::now())
}

fn expires_soon(certificate: &ClientCertificate, now: Timestamp) -> Option<String> {
    let ClientCertificate {
        name,
        expires,
        access,
        ..
    } = certificate;
    let is_soon = expires.duration_since(now) < EXPIRY_WARNING_PERIOD;
    is_soon.then(|| {
        let day = expires.strftime("%Y-%m-%d");
        // The client may have other certificates, with other roles.
        let role = access.role;
        let team = access.team.as_ref().map(|team| format!(" --team {team}"));
        let team = team.unwrap_or_default();
        format!(
            "WARNING: your certificate expires on {day}: `flotilla client-cert {name} --role {role}{team} --force` renews it"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_warned_a_month_before_expiry() {
        let day = |number: i64| Timestamp::from_second(number * 86_400).expect("a time");
        let certificate = ClientCertificate {
            serial: Serial::from_bytes([1; 16]),
            name: "alice".parse().expect("a name"),
            issued_by: "local".to_owned(),
            issued: day(0),
            expires: day(365),
            revoked: None,
            access: Default::default(),
        };
        assert_eq!(expires_soon(&certificate, day(300)), None);
        let warning = expires_soon(&certificate, day(340)).unwrap_or_default();
        assert!(warning.contains("expires on 1971-01-01: `flotilla client-cert alice"));
    }
}

//! Signs, lists and revokes the certificates of clients.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{CertificateRequest, SignedCertificate};
use flotilla_model::{BadClientName, Caller};
use flotilla_runtime::clock;

use super::validity::{expiry, render, revocable};
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Signs a certificate for a client.
pub(super) async fn sign(proxy: &Proxy, request: CertificateRequest, caller: Caller) -> Outcome {
    let name = request.name.parse();
    let name = name.map_err(|error: BadClientName| ApiError::bad_parameter(error.to_string()))?;
    let tls = proxy.settings.tls.as_ref();
    if tls.is_some_and(|server| !server.uses_cluster_ca()) {
        return Err(ApiError::conflict(
            "this manager uses an external CA for client certificates (--tls): request one from that CA",
        ));
    }
    let expires = expiry(clock::now(), request.days)?;
    let manager = &proxy.manager;
    let signed = manager
        .core
        .sign_client(&request.request, name, expires, caller);
    let certificate = signed.await.map_err(from_manager)?;
    let authority = manager
        .cluster()
        .authority()
        .map(|it| it.certificate.clone());
    reply::ok_json(&SignedCertificate {
        certificate,
        authority: authority.unwrap_or_default(),
        expires,
        address: proxy.settings.tls_address.clone(),
        cluster: proxy.settings.cluster_name.clone(),
    })
}

/// Revokes the valid certificates of a client, or the one with this ID.
pub(super) async fn revoke(proxy: &Proxy, client: &str, caller: Caller) -> Outcome {
    let cluster = proxy.manager.cluster();
    let serials = revocable(cluster.certificates(), client, clock::now());
    if serials.is_empty() {
        return Err(ApiError::not_found(format!(
            "No such certificate: {client} (`flotilla client-cert ls` shows those that can be revoked)"
        )));
    }
    let core = &proxy.manager.core;
    let revoked = core.revoke_certificates(serials.clone(), caller);
    revoked.await.map_err(from_manager)?;
    let cluster = proxy.manager.cluster();
    let revoked = cluster
        .certificates()
        .filter(|it| serials.contains(&it.serial));
    reply::ok_json(&revoked.map(|it| render(it)).collect::<Vec<_>>())
}

/// Lists the certificates that were signed, by client.
pub(super) fn list(proxy: &Proxy) -> Outcome {
    let cluster = proxy.manager.cluster();
    let mut all: Vec<_> = cluster.certificates().collect();
    all.sort_by(|a, b| (&a.name, a.issued, a.serial).cmp(&(&b.name, b.issued, b.serial)));
    reply::ok_json(&all.into_iter().map(|it| render(it)).collect::<Vec<_>>())
}

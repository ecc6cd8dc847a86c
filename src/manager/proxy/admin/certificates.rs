//! Signs, lists and revokes the certificates of clients.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{ClientCertificateRequest, SignedCertificate};
use flotilla_model::{BadClientName, Caller, ClientAccess, RenewalError, renewed_access};
use flotilla_runtime::clock;

use super::requests::read_json;
use super::teams::team_for_role;
use super::validity::{expiry, render, revocable};
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Signs a certificate for a client.
pub(super) async fn sign(proxy: &Proxy, body: &[u8], caller: Caller) -> Outcome {
    let request: ClientCertificateRequest = read_json(body)?;
    let name = request.name.parse();
    let name = name.map_err(|error: BadClientName| ApiError::bad_parameter(error.to_string()))?;
    let tls = proxy.settings.tls.as_ref();
    if tls.is_some_and(|server| !server.uses_cluster_ca()) {
        return Err(ApiError::conflict(
            "this manager uses an external CA for client certificates (--tls): request one from that CA",
        ));
    }
    let expires = expiry(clock::now(), request.days)?;
    let all: Vec<_> = proxy
        .manager
        .cluster()
        .certificates()
        .map(|it| render(it))
        .collect();
    let requested = (request.role, request.team.as_deref());
    let (role, team) = renewed_access(&all, &request.name, requested, clock::now()).map_err(
        |error| match error {
            RenewalError::NoRole(_) => ApiError::bad_parameter(error.to_string()),
            RenewalError::Ambiguous(_) => ApiError::conflict(error.to_string()),
        },
    )?;
    let team = team_for_role(proxy, role, team.as_deref())?;
    let access = ClientAccess {
        role,
        team: team.clone(),
        issuer: caller.certificate,
        ..ClientAccess::default()
    };
    let manager = &proxy.manager;
    let signed = manager
        .core
        .sign_client(&request.request, name, expires, access, caller);
    let certificate = signed.await.map_err(from_manager)?;
    let cluster = manager.cluster();
    let authorities = cluster.authorities_in_use(clock::now());
    reply::ok_json(&SignedCertificate {
        certificate,
        authority: authorities.map(|it| it.certificate.as_str()).collect(),
        expires,
        address: proxy.settings.tls_address.clone(),
        cluster: proxy.settings.cluster_name.clone(),
        role,
        team: team.map(String::from),
    })
}

/// Revokes the valid certificates of a client, or the one with this ID, and optionally those issued with them.
pub(super) async fn revoke(
    proxy: &Proxy,
    client: &str,
    with_issued: bool,
    caller: Caller,
) -> Outcome {
    let cluster = proxy.manager.cluster();
    let all: Vec<_> = cluster.certificates().collect();
    let named = revocable(&all, client, false, clock::now());
    let serials = revocable(&all, client, with_issued, clock::now());
    if caller
        .certificate
        .is_some_and(|own| serials.contains(&own) && !named.contains(&own))
    {
        return Err(ApiError::conflict(format!(
            "your own certificate was issued with that of {client}, and would be revoked too: add --keep-issued, or run this on a \
             manager's host"
        )));
    }
    if serials.is_empty() {
        return Err(ApiError::not_found(format!(
            "No such certificate: {client} (`flotilla client-cert ls` shows those that can be revoked)"
        )));
    }
    let core = &proxy.manager.core;
    let revoked = core.revoke_certificates(serials.clone(), with_issued, caller);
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

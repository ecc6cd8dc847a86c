//! Signs, lists and revokes the certificates of clients.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{ClientCertificateRequest, SignedCertificate};
use flotilla_model::{BadClientName, Caller, ClientAccess, ClientRole};
use flotilla_runtime::clock;

use super::validity::{expiry, render, revocable};
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Signs a certificate for a client.
pub(super) async fn sign(
    proxy: &Proxy,
    request: ClientCertificateRequest,
    caller: Caller,
) -> Outcome {
    let name = request.name.parse();
    let name = name.map_err(|error: BadClientName| ApiError::bad_parameter(error.to_string()))?;
    let tls = proxy.settings.tls.as_ref();
    if tls.is_some_and(|server| !server.uses_cluster_ca()) {
        return Err(ApiError::conflict(
            "this manager uses an external CA for client certificates (--tls): request one from that CA",
        ));
    }
    let expires = expiry(clock::now(), request.days)?;
    let access = access_of(proxy, &request, &caller)?;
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
    })
}

fn access_of(
    proxy: &Proxy,
    request: &ClientCertificateRequest,
    caller: &Caller,
) -> Result<ClientAccess, ApiError> {
    let team = match (request.role, request.team.as_deref()) {
        (ClientRole::Admin, Some(_)) => {
            return Err(ApiError::bad_parameter(
                "an admin has no team: choose a role, as in --role deployer",
            ));
        }
        (ClientRole::Deployer, None) => {
            return Err(ApiError::bad_parameter(
                "a deployer needs a team: add --team TEAM",
            ));
        }
        (_, team) => team
            .map(|team| super::teams::find(proxy, team))
            .transpose()?,
    };
    let records_issuers = proxy.manager.cluster().feature_level() >= flotilla_state::ACCESS;
    Ok(ClientAccess {
        role: request.role,
        team: team.map(|team| team.name),
        issuer: caller.certificate.filter(|_| records_issuers),
        ..ClientAccess::default()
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

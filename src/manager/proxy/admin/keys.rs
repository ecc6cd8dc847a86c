//! Rotates the cluster's keys, and confirms restored credentials.

use std::collections::BTreeSet;

use api_compat::protocol::error::ApiError;
use flotilla_model::Caller;
use flotilla_model::admin_api::{Credentials, KeyRotation, KeyRotationRequest};
use flotilla_planner::access::suspension;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, protection};
use http::StatusCode;

use super::managers::{managers, member_error};
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Lists the suspended credentials, and reports whether the keys need a rotation.
pub(super) fn credentials(proxy: &Proxy) -> Outcome {
    let cluster = proxy.manager.cluster();
    let is_safe = cluster.tracks_credentials()
        && !cluster.are_keys_exposed()
        && !cluster.key_rotations().is_empty();
    reply::ok_json(&Credentials {
        suspended: (cluster.suspension()).map(|_| suspension::list(&cluster, clock::now())),
        rotation: is_safe.then(|| describe(&cluster, Vec::new())),
    })
}

/// Ends the suspension after a restore, and locks the former managers out.
pub(super) async fn confirm_restore(proxy: &Proxy, caller: Caller) -> Outcome {
    let confirmed = proxy.manager.core.confirm_restore(caller.clone()).await;
    confirmed.map_err(from_manager)?;
    if proxy.manager.cluster().are_keys_exposed() {
        try_to_rotate(proxy, caller).await;
    }
    Ok(reply::status(StatusCode::NO_CONTENT))
}

/// Rotates the keys after a change that has succeeded either way. If they stay exposed, an alert reports that.
pub(super) async fn try_to_rotate(proxy: &Proxy, caller: Caller) {
    if let Err(error) = rotate(proxy, KeyRotationRequest::default(), caller).await {
        tracing::warn!(error = error.message, "failed to rotate the cluster's keys");
    }
}

/// Replaces the cluster key, with all that is derived from it, and the CA.
pub(super) async fn rotate(proxy: &Proxy, request: KeyRotationRequest, caller: Caller) -> Outcome {
    let managers = managers(proxy)?;
    let core = &proxy.manager.core;
    let revokes = request.revoke_certificates;
    if revokes && caller.certificate.is_some() {
        return Err(ApiError::conflict(
            "your own certificate would be revoked too: run this on a manager's host",
        ));
    }
    if !revokes {
        let checked = core.cluster().check_fingerprints(clock::now());
        checked.map_err(|refusal| ApiError::conflict(refusal.to_string()))?;
    }
    let leadership = core.leadership();
    let pending = managers.distribute_key().await.map_err(member_error)?;
    let rotated = core.rotate_keys(
        &leadership,
        pending.generation,
        &pending.key,
        revokes,
        caller,
    );
    rotated.await.map_err(from_manager)?;
    let unconfirmed = managers.confirm_key(&pending).await;
    proxy.manager.agents.until_updated().await;
    tracing::info!(
        generation = pending.generation,
        "rotated the cluster's keys"
    );
    reply::ok_json(&describe(&core.cluster(), unconfirmed))
}

fn describe(cluster: &Cluster, unconfirmed: Vec<String>) -> KeyRotation {
    let outdated = cluster.outdated_certificates(clock::now());
    let clients: BTreeSet<_> = outdated.map(|it| it.name.to_string()).collect();
    KeyRotation {
        generation: cluster.key_rotations().len(),
        unconfirmed,
        clients_to_renew: clients.into_iter().collect(),
        not_replaced: not_replaced(cluster),
    }
}

/// Lists the credentials that others have issued.
fn not_replaced(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.nodes().filter(|node| node.tls_files.is_some());
    let nodes: BTreeSet<_> = nodes.map(|node| node.name.as_str()).collect();
    let engines = (!nodes.is_empty()).then(|| {
        let names = Vec::from_iter(nodes).join(", ");
        format!("the TLS keys for the engines of {names}")
    });
    let repository = protection::repository(cluster)
        .map(|_| "the backup repository's key and credentials".to_owned());
    let always = [
        "the ssh keys on a removed manager's host",
        "secrets, registry passwords and the environments of containers",
    ];
    engines
        .into_iter()
        .chain(repository)
        .chain(always.map(str::to_owned))
        .collect()
}

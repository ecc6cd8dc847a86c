//! Rotates the cluster's keys.

use std::collections::BTreeSet;

use api_compat::protocol::error::ApiError;
use flotilla_model::Caller;
use flotilla_model::admin_api::{KeyRotation, KeyRotationRequest};
use flotilla_runtime::clock;
use flotilla_state::{Cluster, protection};

use super::managers::{managers, member_error};
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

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
    let cluster = core.cluster();
    let outdated = cluster.outdated_certificates(clock::now());
    let clients: BTreeSet<_> = outdated.map(|it| it.name.to_string()).collect();
    reply::ok_json(&KeyRotation {
        generation: pending.generation,
        unconfirmed,
        clients_to_renew: clients.into_iter().collect(),
        not_replaced: not_replaced(&cluster),
    })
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

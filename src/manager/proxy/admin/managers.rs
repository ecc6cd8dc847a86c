//! Lists and removes managers, and hands out the token for new ones.

use api_compat::protocol::error::ApiError;
use flotilla_model::Caller;
use flotilla_model::admin_api::{JoinToken, JoinTokenRequest, Manager};
use flotilla_peers::{Managers, MemberError};
use http::StatusCode;

use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Lists the managers, by address.
pub(super) fn list(proxy: &Proxy) -> Outcome {
    let mut all = managers(proxy)?.list();
    all.sort_by(|a, b| (&a.address, a.id).cmp(&(&b.address, b.id)));
    reply::ok_json(&Vec::from_iter(all.into_iter().map(Manager::from)))
}

/// Responds with the join token for managers.
pub(super) async fn token(proxy: &Proxy, request: JoinTokenRequest, caller: Caller) -> Outcome {
    let managers = managers(proxy)?;
    let Some(address) = managers.address() else {
        return Err(ApiError::conflict(
            "this manager does not listen for other managers: start it with `--listen tcp://0.0.0.0:2376` besides its \
             socket",
        ));
    };
    // Restored managers stay alone until the former ones are locked out.
    if proxy.manager.cluster().are_keys_exposed() && proxy.manager.core.is_alone() {
        super::keys::try_to_rotate(proxy, caller.clone()).await;
    }
    if request.rotate {
        let rotated = proxy.manager.core.rotate_join_token(caller).await;
        rotated.map_err(from_manager)?;
    }
    reply::ok_json(&JoinToken {
        address: address.to_owned(),
        token: managers.token().reveal(),
    })
}

/// Transfers leadership to another manager.
pub(super) async fn step_down(proxy: &Proxy) -> Outcome {
    managers(proxy)?.step_down().await.map_err(member_error)?;
    Ok(reply::status(StatusCode::NO_CONTENT))
}

/// Removes a manager by address or ID prefix, and replaces the keys that it has.
pub(super) async fn remove(proxy: &Proxy, manager: &str, force: bool, caller: Caller) -> Outcome {
    let removed = managers(proxy)?.remove(manager, force).await;
    removed.map_err(member_error)?;
    if proxy.manager.cluster().tracks_credentials() {
        let exposed = proxy.manager.core.expose_keys(caller.clone()).await;
        exposed.map_err(from_manager)?;
    }
    super::keys::try_to_rotate(proxy, caller).await;
    Ok(reply::status(StatusCode::NO_CONTENT))
}

pub(super) fn managers(proxy: &Proxy) -> Result<&Managers, ApiError> {
    let managers = proxy.settings.managers.as_deref();
    managers.ok_or_else(|| ApiError::unavailable("this manager has no peers"))
}

pub(super) fn member_error(error: MemberError) -> ApiError {
    let text = error.to_string();
    match error {
        MemberError::Unknown(_) => ApiError::not_found(text),
        MemberError::Ambiguous(_) => ApiError::bad_parameter(text),
        MemberError::IsLeader(_)
        | MemberError::StillReachable(_)
        | MemberError::NoSuccessor
        | MemberError::KeyNotStored(_) => ApiError::conflict(text),
        // This status makes the forwarding manager retry on the new leader.
        MemberError::NotLeader(_) => ApiError {
            status: StatusCode::MISDIRECTED_REQUEST,
            message: text,
        },
        MemberError::Change(_) | MemberError::Behind(_) => ApiError::unavailable(text),
    }
}

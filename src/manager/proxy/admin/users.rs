//! Lists, adds and removes users.

use std::sync::Arc;

use api_compat::containers::create::check_content_type;
use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{self, UserRequest};
use flotilla_model::{BadClientName, Caller, ClientName, User};
use flotilla_planner::access::accounts::{are_restricted, entry_of_caller};
use flotilla_planner::access::roles::Permission;
use flotilla_runtime::spawn::run_to_completion;
use flotilla_transport::Body;
use http::Request;
use http::header::CONTENT_TYPE;

use super::requests::read_json;
use super::routes::{Operation, lookup};
use super::teams::team_for_role;
use crate::Proxy;
use crate::access::Action;
use crate::audit::Pending;
use crate::failover::attempt::for_client;
use crate::forward::exchange::{Peer, read_body};
use crate::forward::reply::{self, Outcome, from_manager};
use crate::server::accounts;

const OTHERS_REFUSED: &str =
    "the managers now refuse accounts that are not in `flotilla user ls`, except root";

pub(super) fn list(proxy: &Proxy) -> Outcome {
    let cluster = proxy.manager.cluster();
    reply::ok_json(&cluster.users().map(describe).collect::<Vec<_>>())
}

pub(super) async fn set(proxy: &Proxy, request: UserRequest, caller: Caller) -> Outcome {
    let is_first = !are_restricted(&proxy.manager.cluster());
    let warnings = Vec::from_iter(is_first.then(|| OTHERS_REFUSED.to_owned()));
    commit(proxy, user_of(proxy, &request)?, caller, warnings).await
}

/// Returns true if the request adds the cluster's first user. The manager that the client has reached handles that,
/// because only it knows the client's account.
pub(crate) fn adds_first<B>(proxy: &Proxy, request: &Request<B>) -> bool {
    matches!(
        lookup(request.method(), request.uri().path()),
        Some(Operation::SetUser)
    ) && !are_restricted(&proxy.manager.cluster())
}

/// Adds the first user, after an entry that keeps the client's account an admin.
pub(crate) async fn add_first(
    proxy: &Arc<Proxy>,
    mut request: Request<Body>,
    peer: Peer,
) -> Outcome {
    let body = read_body(request.body_mut(), proxy.settings.max_body).await?;
    let content_type = request.headers().get(CONTENT_TYPE);
    check_content_type(
        content_type.and_then(|it| it.to_str().ok()),
        !body.is_empty(),
    )?;
    let user = user_of(proxy, &read_json(&body)?)?;
    let peer = accounts::identified(peer).await;
    let own = entry_of_caller(peer.account.as_deref(), &user)?;
    let mut warnings = vec![OTHERS_REFUSED.to_owned()];
    warnings.extend(
        own.iter()
            .map(|own| format!("your account {} was added as an admin", own.name)),
    );
    let proxy = Arc::clone(proxy);
    let adding = async move {
        if let Some(own) = own {
            let mut action =
                Action::change("user.add", Permission::Administer, own.name.to_string());
            action.details = "Role=admin".to_owned();
            let record = Pending::start(&proxy, &peer.caller, &action);
            let added = proxy.manager.core.set_user(own, peer.caller.clone()).await;
            let added = added.map_err(from_manager);
            record.finish_with(added.as_ref().copied());
            added?;
        }
        commit(&proxy, user, peer.caller, warnings).await
    };
    let broken = || Err(ApiError::internal("internal error: see the manager's log"));
    let outcome = run_to_completion(adding).await.unwrap_or_else(broken);
    outcome.map_err(|error| for_client(error, false))
}

fn user_of(proxy: &Proxy, request: &UserRequest) -> Result<User, ApiError> {
    let name = name_of(&request.name)?;
    let role = request.role;
    let before = proxy
        .manager
        .cluster()
        .user(&name)
        .and_then(|it| it.team.clone());
    let team = match request.team.as_deref() {
        Some("") => None,
        Some(team) => Some(team),
        None => before
            .as_ref()
            .filter(|_| !role.is_admin())
            .map(|team| team.as_str()),
    };
    let team = team_for_role(proxy, role, team)?;
    let role = Some(role);
    Ok(User { name, role, team })
}

pub(super) async fn remove(proxy: &Proxy, name: &str, caller: Caller) -> Outcome {
    let name = name_of(name)?;
    if proxy.manager.cluster().user(&name).is_none() {
        return Err(ApiError::not_found(format!(
            "No such user: {name} (`flotilla user ls` lists the users)"
        )));
    }
    let role = None;
    let team = None;
    commit(proxy, User { name, role, team }, caller, Vec::new()).await
}

async fn commit(proxy: &Proxy, user: User, caller: Caller, warnings: Vec<String>) -> Outcome {
    let described = admin_api::User {
        warnings,
        ..describe(&user)
    };
    let core = &proxy.manager.core;
    core.set_user(user, caller).await.map_err(from_manager)?;
    reply::ok_json(&described)
}

fn describe(user: &User) -> admin_api::User {
    admin_api::User {
        name: user.name.to_string(),
        role: user.role,
        team: user.team.clone().map(String::from),
        warnings: Vec::new(),
    }
}

fn name_of(text: &str) -> Result<ClientName, ApiError> {
    match text.trim() {
        "root" => Err(ApiError::bad_parameter(
            "root is always an admin: give each person an account of their own",
        )),
        name => name
            .parse()
            .map_err(|error: BadClientName| ApiError::bad_parameter(error.to_string())),
    }
}

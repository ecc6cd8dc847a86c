//! Lists, adds and removes users.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{self, UserRequest};
use flotilla_model::{BadClientName, Caller, ClientName, User};

use super::teams::team_for_role;
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

pub(super) fn list(proxy: &Proxy) -> Outcome {
    let cluster = proxy.manager.cluster();
    reply::ok_json(&cluster.users().map(describe).collect::<Vec<_>>())
}

pub(super) async fn set(proxy: &Proxy, request: UserRequest, caller: Caller) -> Outcome {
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
    commit(proxy, User { name, role, team }, caller).await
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
    commit(proxy, User { name, role, team }, caller).await
}

async fn commit(proxy: &Proxy, user: User, caller: Caller) -> Outcome {
    let mut described = describe(&user);
    let core = &proxy.manager.core;
    core.set_user(user, caller).await.map_err(from_manager)?;
    if !proxy.manager.cluster().policy().refuses_unlisted_users {
        described.warnings.push(
            "other accounts that can open a manager's socket are admins: `flotilla settings unlisted-users=refuse` refuses them"
                .to_owned(),
        );
    }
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

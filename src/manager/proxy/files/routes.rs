//! `/flotilla/v1/files` and `/flotilla/v1/uploads`. Unlike the rest of the admin API, their bodies are streamed, so a
//! request is not retried if the leader changes.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_control::{Leader, VolumeRemoval, VolumeRemovalRequest};
use flotilla_engine::EngineCall;
use flotilla_model::admin_api::{FILES, UPLOADS};
use flotilla_model::files::paths::below;
use flotilla_model::files::{Need, Report, Storage, Wanted};
use flotilla_model::{Caller, Digest, ManagerId};
use flotilla_planner::access::roles::Permission;
use flotilla_planner::files::edits::PushMode;
use flotilla_planner::files::stored;
use flotilla_runtime::spawn::run_to_completion;
use flotilla_transport::Body;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt as _;

use crate::Proxy;
use crate::access::Action;
use crate::failover::attempt::put_caller;
use crate::failover::leader_wait::LeaderWait;
use crate::forward::exchange::Peer;
use crate::forward::reply::{self, Outcome, from_manager};

/// Returns true for a path of these routes.
pub(crate) fn matches(path: &str) -> bool {
    below(path, FILES).or(below(path, UPLOADS)).is_some()
}

/// Describes a request of these routes.
pub(crate) fn action_of(method: &Method, path: &str) -> Option<Action<'static>> {
    let parts: Vec<_> = path.split('/').skip(3).collect();
    let change = |name, object: &str| Action::change(name, Permission::Deploy, object.to_owned());
    Some(match (method.as_str(), parts.as_slice()) {
        ("GET", ["files"]) => Action::read("files.list", Permission::Deploy, ""),
        ("GET", ["files", name, "archive"]) => change("files.download", name),
        ("GET", ["files", _, "base"]) => Action::read("files.inspect", Permission::Deploy, ""),
        ("POST", ["files", name, "push"]) => change("files.push", name),
        ("POST", ["files", name, "compare"]) => change("files.compare", name),
        ("DELETE", ["files", name]) => change("files.remove", name),
        ("GET", ["uploads", _] | ["uploads", _, "manifest"]) => {
            Action::read("upload.inspect", Permission::Deploy, "")
        }
        ("PUT", ["uploads", upload]) => change("upload.create", upload),
        _ => return None,
    })
}

/// Handles a request, on the leader.
pub(crate) async fn respond(proxy: &Proxy, request: Request<Body>, peer: &Peer) -> Outcome {
    let path = request.uri().path().to_owned();
    let mut wait = LeaderWait::default();
    while !peer.is_manager() && !proxy.manager.core.is_alone() {
        match proxy.manager.leader() {
            Leader::Me => break,
            Leader::Other(leader) => {
                return forward(proxy, leader, &path, request, &peer.caller).await;
            }
            Leader::Nobody => wait.wait(Leader::Nobody).await?,
        }
    }
    let files = &proxy.manager.files;
    let method = request.method().clone();
    let parts: Vec<_> = path.split('/').skip(3).collect();
    let id = |text: &str| {
        text.parse::<Digest>()
            .map_err(|error| ApiError::bad_parameter(error.to_string()))
    };
    let missing = |error: flotilla_control::Error| ApiError::not_found(error.to_string());
    let caller = &peer.caller;
    let team = peer.caller.team.as_ref();
    let visible = || proxy.manager.view(|view| stored::list(view, caller));
    if let (["files", name, ..], Some(_)) = (parts.as_slice(), team)
        && visible().iter().all(|it| it.name != *name)
    {
        return Err(ApiError::not_found(format!("No such data: {name}")));
    }
    let own = |upload| Ok::<_, ApiError>(files.upload_for(team, id(upload)?).map_err(missing)?.id);
    match (method, parts.as_slice()) {
        (Method::GET, ["files"]) => return reply::ok_json(&visible()),
        (Method::GET, ["files", name, "archive"]) => {
            let mut reply = reply::status(StatusCode::OK);
            reply
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
            *reply.body_mut() = files.download(name).await.map_err(from_manager)?;
            return Ok(reply);
        }
        (Method::GET, ["files", name, "base"]) => {
            return reply::ok_json(&files.base(name).await.map_err(from_manager)?);
        }
        (Method::POST, ["files", name, verb @ ("push" | "compare")]) => {
            let report = super::report(request.headers())?.unwrap_or_default();
            return push(proxy, name, &report, caller, *verb == "compare").await;
        }
        (Method::DELETE, ["files", name]) => remove(proxy, name, &peer.caller).await?,
        (Method::GET, ["uploads", upload]) => drop(own(upload)?),
        (Method::GET, ["uploads", upload, "manifest"]) => {
            return reply::ok_json(&files.manifest(own(upload)?).await.map_err(missing)?);
        }
        (Method::PUT, ["uploads", upload]) => files
            .receive(id(upload)?, request.into_body(), caller.clone())
            .await
            .map_err(from_manager)?,
        _ => return Err(ApiError::page_not_found()),
    }
    Ok(reply::status(StatusCode::NO_CONTENT))
}

/// Applies the edits in the path that a report describes, once the client has uploaded it.
async fn push(
    proxy: &Proxy,
    name: &str,
    report: &Report,
    caller: &Caller,
    is_dry_run: bool,
) -> Outcome {
    let files = &proxy.manager.files;
    let team = caller.team.as_ref();
    let node = files
        .data_nodes(name)
        .map_err(from_manager)?
        .first()
        .copied();
    let Some(description) = &report.description else {
        return Err(from_manager(files.challenge(team, Need::Description)));
    };
    let source = description
        .sources
        .keys()
        .next()
        .ok_or_else(|| ApiError::bad_parameter("the request names no path"))?;
    let uploaded = report
        .uploads
        .get(source)
        .filter(|version| files.upload_for(team, version.id).is_ok());
    let Some(&upload) = uploaded else {
        let base = proxy
            .manager
            .view(|view| stored::latest(view, team, source));
        let upload = vec![Wanted {
            source: source.clone(),
            base,
            node,
            is_secret: false,
        }];
        return Err(from_manager(files.challenge(
            team,
            Need::Content {
                upload,
                compare: Vec::new(),
            },
        )));
    };
    if !is_dry_run {
        files.note_push(name, upload).await.map_err(from_manager)?;
    }
    // An interrupted write would leave a truncated file.
    let files = Arc::clone(files);
    let name = name.to_owned();
    let mode = if is_dry_run {
        PushMode::DryRun
    } else {
        PushMode::Partial
    };
    let pushed = run_to_completion(async move { files.push(&name, upload.id, mode).await }).await;
    let pushed =
        pushed.ok_or_else(|| ApiError::internal("internal error: see the manager's log"))?;
    reply::ok_json(&pushed.map_err(from_manager)?)
}

async fn forward(
    proxy: &Proxy,
    leader: ManagerId,
    path: &str,
    mut request: Request<Body>,
    caller: &Caller,
) -> Outcome {
    put_caller(request.headers_mut(), caller);
    let core = &proxy.manager.core;
    let reply = tokio::select! {
        biased;
        reply = core.send_to_manager(leader, path, request) => reply.ok(),
        () = core.until_leader_changes(Leader::Other(leader)) => None,
    };
    let mut reply =
        reply.ok_or_else(|| ApiError::unavailable("the leader did not respond: try again"))?;
    core.catch_up_with(&reply).await;
    reply::strip_hop_by_hop(reply.headers_mut());
    Ok(reply.map(|body| body.map_err(Into::into).boxed_unsync()))
}

async fn remove(proxy: &Proxy, name: &str, caller: &Caller) -> Result<(), ApiError> {
    let manager = &proxy.manager;
    let data = manager.files.data(name).map_err(from_manager)?;
    let hosts = proxy
        .fleet
        .hosts_of(&Vec::from_iter(data.nodes.into_keys()));
    if data.storage != Storage::Data {
        let mut guards = Vec::new();
        for host in &hosts {
            guards.push(manager.volumes.lock_for_removal(host.info.id).await);
            let released = manager.volumes.release_from_holder(host, name).await;
            released.map_err(from_manager)?;
        }
        return manager
            .files
            .remove_written_file(name)
            .await
            .map_err(from_manager);
    }
    let removal = VolumeRemovalRequest {
        name,
        hosts,
        is_partial: false,
        call: EngineCall::delete(Operation::VolumeRemove.target(&[name])),
        force: false,
        is_of_compose: false,
    };
    match manager
        .volumes
        .remove_volume(removal, caller)
        .await
        .map_err(from_manager)?
    {
        VolumeRemoval::Done | VolumeRemoval::Missing => Ok(()),
        VolumeRemoval::Refused(reply) => Err(ApiError {
            status: reply.status,
            message: reply.message(),
        }),
    }
}

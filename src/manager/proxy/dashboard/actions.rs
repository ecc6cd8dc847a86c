//! Executes form submissions with the requests that the docker CLI would send.
//!
//! **Invariant**: request paths contain only IDs and escaped names, so a name cannot select a different operation.

use api_compat::images::progress;
use api_compat::images::reference::ImageRef;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use flotilla_dashboard::{Action, NewWorkload, edit, link, revisions};
use flotilla_model::admin_api;
use flotilla_model::parse::read_duration;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::screens::{find_node, find_project, find_service};
use super::visitor::Visitor;
use crate::forward::reply;
use crate::server::internal_client::escaped;

/// Maximum number of attempts to update a service.
const UPDATE_TRIES: usize = 4;

/// The address of the page that shows the result.
type Next = Result<String, ApiError>;
/// Returns the new spec of a service.
type Change<'a> = &'a (dyn Fn(&Value) -> Result<Value, ApiError> + Sync);

pub(super) async fn perform(visitor: Visitor, action: Action, form: Query) -> Next {
    let visitor = &visitor;
    let name = form.text("name");
    tracing::info!(?action, name, caller = %visitor.peer.caller, "dashboard action requested");
    match action {
        Action::Create => create(visitor, &form).await,
        Action::Scale => scale(visitor, name, form.text("replicas")).await,
        Action::RestartService => update_service(visitor, name, "", force_update).await,
        Action::RollBack => roll_back(visitor, name, form.text("target")).await,
        Action::RestoreRevision => {
            restore_revision(visitor, &form, false).await?;
            Ok(link("project", name.rsplit('/').next().unwrap_or(name)))
        }
        Action::RemoveService => {
            remove(
                visitor,
                "services",
                find_service(visitor, name)?.id.to_string(),
            )
            .await
        }
        Action::RestartProject => restart_project(visitor, name).await,
        Action::RestartContainer => change_container(visitor, name, "restart").await,
        Action::StopContainer => change_container(visitor, name, "stop").await,
        Action::RemoveContainer => {
            remove(visitor, "containers", container_id(visitor, name)?).await
        }
        Action::Drain => update_node(visitor, name, json!({"Availability": "drain"})).await,
        Action::Activate => update_node(visitor, name, json!({"Availability": "active"})).await,
        Action::Maintain => {
            let duration = read_duration(form.text("duration"))
                .map_err(|error| ApiError::bad_parameter(error.to_string()))?;
            update_node(
                visitor,
                name,
                json!({"MaintenanceSeconds": duration.as_secs()}),
            )
            .await
        }
        Action::EndMaintenance => {
            update_node(visitor, name, json!({"MaintenanceSeconds": 0})).await
        }
        Action::AddNode => add_node(visitor, form.text("endpoint"), name.trim()).await,
        Action::Edit => {
            let edit = |spec: &Value| {
                edit::apply(spec, &form).map_err(|error| ApiError::conflict(error.to_string()))
            };
            replace_spec(visitor, name, "", &edit).await
        }
        Action::BackUp => {
            let target = format!("{}/{}/backup", admin_api::VOLUMES, escaped(name));
            visitor.call(Method::POST, &target, None).await?;
            Ok(link("volume", name))
        }
    }
}

/// Plans or begins the rollback of a project or stack.
pub(super) async fn restore_revision(
    visitor: &Visitor,
    form: &Query,
    is_dry_run: bool,
) -> Result<admin_api::RolloutPlan, ApiError> {
    let revision: u64 = form
        .text("target")
        .parse()
        .map_err(|_| ApiError::bad_parameter("invalid revision"))?;
    let target = format!(
        "{}/{}/rollback",
        admin_api::PROJECTS,
        escaped(form.text("name"))
    );
    visitor
        .post(
            &target,
            &json!({"Revision": revision, "DryRun": is_dry_run}),
        )
        .await
}

/// Rolls a service back, unless the target is no longer the one that the visitor has seen.
async fn roll_back(visitor: &Visitor, name: &str, seen: &str) -> Next {
    if !seen.is_empty() && seen != revisions::rollback_target(&*find_service(visitor, name)?) {
        return Err(ApiError::conflict(
            "the service has changed meanwhile: review its rollback again",
        ));
    }
    update_service(visitor, name, "&rollback=previous", |_| ()).await
}

async fn create(visitor: &Visitor, form: &Query) -> Next {
    let is_service = visitor.proxy.manager.cluster().swarm().is_some();
    let new = NewWorkload::read(form, is_service)
        .map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    if !is_service {
        return run(visitor, &new).await;
    }
    let created: Value = visitor.post("/services/create", &new.service()).await?;
    Ok(link("service", created["ID"].as_str().unwrap_or_default()))
}

/// Equivalent to `docker run -d`. A container that fails to start is removed, so that the corrected form can reuse its
/// name.
async fn run(visitor: &Visitor, new: &NewWorkload) -> Next {
    let created = create_container(visitor, new).await?;
    let id = created["Id"].as_str().unwrap_or_default();
    let started = change_container(visitor, id, "start").await;
    if started.is_err() {
        drop(remove(visitor, "containers", escaped(id)).await);
    }
    started
}

async fn create_container(visitor: &Visitor, new: &NewWorkload) -> Result<Value, ApiError> {
    let target = format!("/containers/create?name={}", escaped(&new.name));
    let body = new.container();
    match visitor.post(&target, &body).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => pull(visitor, &new.image).await?,
        outcome => return outcome,
    }
    visitor.post(&target, &body).await
}

async fn pull(visitor: &Visitor, image: &str) -> Result<(), ApiError> {
    // Without a tag, an engine pulls all of them.
    let image = ImageRef::parse(image)
        .map_err(|error| ApiError::bad_parameter(error.to_string()))?
        .or_latest();
    let target = format!("/images/create?fromImage={}", escaped(&image.familiar()));
    let lines = visitor.call(Method::POST, &target, None).await?;
    let error = lines.split(|byte| *byte == b'\n').find_map(progress::error);
    error.map_or(Ok(()), |why| Err(ApiError::bad_parameter(why)))
}

async fn scale(visitor: &Visitor, name: &str, replicas: &str) -> Next {
    let no_number =
        |_| ApiError::bad_parameter(format!("\"{replicas}\" is not a valid number of replicas"));
    let replicas: u64 = replicas.trim().parse().map_err(no_number)?;
    update_service(visitor, name, "", |spec| {
        spec["Mode"] = json!({"Replicated": {"Replicas": replicas}})
    })
    .await
}

fn force_update(spec: &mut Value) {
    let count = &mut spec["TaskTemplate"]["ForceUpdate"];
    *count = count.as_u64().unwrap_or(0).wrapping_add(1).into();
}

async fn update_service(
    visitor: &Visitor,
    name: &str,
    options: &str,
    change: impl Fn(&mut Value) + Sync,
) -> Next {
    let changed = |spec: &Value| {
        let mut spec = spec.clone();
        change(&mut spec);
        Ok(spec)
    };
    replace_spec(visitor, name, options, &changed).await
}

/// Updates a service. Retries on version conflicts, because a rolling update also increments the version.
async fn replace_spec(visitor: &Visitor, name: &str, options: &str, change: Change<'_>) -> Next {
    let path = format!("/services/{}", find_service(visitor, name)?.id);
    let mut outcome = try_update(visitor, &path, options, change).await;
    for _ in 1..UPDATE_TRIES {
        if outcome == Err(reply::out_of_sequence()) {
            outcome = try_update(visitor, &path, options, change).await;
        }
    }
    outcome.map(|()| link("service", name))
}

async fn try_update(
    visitor: &Visitor,
    path: &str,
    options: &str,
    change: Change<'_>,
) -> Result<(), ApiError> {
    let service: Value = visitor.get(path).await?;
    let spec = change(&service["Spec"])?;
    let target = format!(
        "{path}/update?version={}{options}",
        service["Version"]["Index"]
    );
    visitor
        .call(Method::POST, &target, Some(&spec))
        .await
        .map(drop)
}

async fn restart_project(visitor: &Visitor, name: &str) -> Next {
    let project = find_project(visitor, name)?;
    // Jobs and completed containers, such as migrations, are not rerun.
    for service in project
        .services
        .iter()
        .filter(|one| one.spec.read().is_ok_and(|spec| !spec.mode.is_job()))
    {
        update_service(visitor, &service.name, "", force_update).await?;
    }
    for container in project
        .containers
        .iter()
        .rev()
        .filter(|one| one.exit_code() != Some(0))
    {
        change_container(visitor, &container.id.to_string(), "restart").await?;
    }
    Ok(link("project", name))
}

fn container_id(visitor: &Visitor, name: &str) -> Result<String, ApiError> {
    Ok(visitor.proxy.container(name)?.1.id.to_string())
}

async fn change_container(visitor: &Visitor, name: &str, verb: &str) -> Next {
    let id = container_id(visitor, name)?;
    visitor
        .call(Method::POST, &format!("/containers/{id}/{verb}"), None)
        .await?;
    Ok(link("container", &id))
}

async fn remove(visitor: &Visitor, list: &str, id: String) -> Next {
    visitor
        .call(Method::DELETE, &format!("/{list}/{id}?force=1"), None)
        .await?;
    Ok(list.to_owned())
}

async fn update_node(visitor: &Visitor, name: &str, change: Value) -> Next {
    let target = format!(
        "{}/{}/update",
        admin_api::NODES,
        find_node(visitor, name)?.id
    );
    visitor.call(Method::POST, &target, Some(&change)).await?;
    Ok(link("node", name))
}

async fn add_node(visitor: &Visitor, endpoint: &str, name: &str) -> Next {
    let request =
        json!({"Endpoint": endpoint.trim(), "Name": Some(name).filter(|it| !it.is_empty())});
    let added: admin_api::Node = visitor.post(admin_api::NODES, &request).await?;
    Ok(link("node", &added.spec.name.unwrap_or_default()))
}

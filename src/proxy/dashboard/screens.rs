//! Gathers the data for each screen.
//!
//! **Invariant**: live screens are built from the managers' memory, which shared readers supply with usage metrics and
//! logs.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use flotilla_dashboard::create::Form;
use flotilla_dashboard::project::Project;
use flotilla_dashboard::{NewWorkload, Page, Role, Search, history, lists};
use flotilla_engine::Used;
use flotilla_model::admin_api::{self, Plan};
use flotilla_model::inventory::Container;
use flotilla_model::{Node, NodeId, Resources, Service};
use flotilla_planner::history::Subject;
use flotilla_planner::view::View;
use flotilla_state::MoveReason;
use serde_json::json;

use super::last_lines::last_lines;
use super::visitor::{Visitor, escaped};
use super::{files, logs, problems};

/// A page, or the error to display.
pub(super) type Gathered = Result<Page, ApiError>;

/// Builds the screen with the given name.
pub(super) async fn gather(visitor: &Visitor, screen: &str, query: &Query) -> Gathered {
    let (name, search, role) = (query.text("name"), &Search::of(query), visitor.role);
    let list = |list: fn(&View<'_>, &Search) -> Page| {
        Ok(visitor.proxy.manager.view(|view| list(view, search)))
    };
    match screen {
        "" => Ok(overview(visitor, search).await),
        "waiting" => Ok(flotilla_dashboard::waiting::page(
            &problems::all(&visitor.proxy).await,
            search,
        )),
        "create" => create(visitor, query, None).await,
        "node" => node(visitor, name),
        "what-if" => what_if(visitor, name).await,
        "service" => service(visitor, name).await,
        "project" => project(visitor, name).await,
        "container" => container(visitor, name).await,
        "history" => Ok(time_line(visitor, search)),
        "logs" => logs::page(visitor, query).await,
        "files" => files::page(visitor, query).await,
        "services" => list(lists::services),
        "projects" => list(lists::projects),
        "containers" => list(lists::containers),
        "images" => Ok(lists::images(
            &visitor.get("/images/json").await?,
            search,
            role,
        )),
        "volumes" => Ok(lists::volumes(
            &visitor.get("/volumes").await?,
            &visitor.get::<Vec<_>>(admin_api::VOLUMES).await?,
            flotilla_runtime::clock::now(),
            search,
            role,
        )),
        "networks" => Ok(lists::networks(
            &visitor.get("/networks").await?,
            search,
            role,
        )),
        other => inspect(visitor, other, name).await,
    }
}

async fn overview(visitor: &Visitor, search: &Search) -> Page {
    let proxy = &visitor.proxy;
    let problems = problems::all(proxy).await;
    // Problems replace the node-loss plans on the page, and the scheduler has more urgent work then.
    let losses = match problems.is_empty() {
        true => problems::losses(proxy).await,
        false => None,
    };
    proxy.manager.view(|view| {
        flotilla_dashboard::overview::page(view, search, &problems, losses.as_deref(), &|node| {
            used(visitor, node)
        })
    })
}

/// Returns a node's usage, and keeps its containers sampled for a while.
fn used(visitor: &Visitor, node: NodeId) -> Option<Resources> {
    visitor.proxy.fleet.used_on(node)?.both()
}

fn time_line(visitor: &Visitor, search: &Search) -> Page {
    let manager = &visitor.proxy.manager;
    history::page(
        &manager
            .core
            .history(|entry| history::is_found(entry, search)),
        search,
    )
}

fn with_history(visitor: &Visitor, page: Page, subject: &Subject) -> Page {
    let manager = &visitor.proxy.manager;
    history::below(
        page,
        &manager
            .core
            .history(|entry| entry.subjects.contains(subject)),
    )
}

pub(super) async fn create(visitor: &Visitor, fields: &Query, refusal: Option<&str>) -> Gathered {
    visitor.needs(Role::All)?;
    let is_service = visitor.proxy.manager.cluster().swarm().is_some();
    let form = Form {
        fields,
        is_service,
        refusal,
    };
    Ok(form.page(&plan(visitor, &form).await))
}

async fn plan(visitor: &Visitor, form: &Form<'_>) -> Result<(NewWorkload, Plan), String> {
    let new = NewWorkload::read(form.fields, form.is_service)?;
    let mut create = new.container();
    if visitor.proxy.manager.core.image(&new.image).is_none() {
        // The image will be pulled, so it must not exclude any node.
        create["Image"] = "".into();
    }
    let plan = visitor
        .post(
            admin_api::PLAN,
            &json!({"Create": create, "Count": new.replicas}),
        )
        .await;
    Ok((new, plan.map_err(|error| error.message)?))
}

fn node(visitor: &Visitor, name: &str) -> Gathered {
    let node = find_node(visitor, name)?;
    let page = visitor.proxy.manager.view(|view| {
        flotilla_dashboard::node::page(view, &node, used(visitor, node.id), visitor.role)
    });
    let subject = Subject::Node(name.to_owned());
    Ok(with_history(visitor, page, &subject))
}

async fn what_if(visitor: &Visitor, name: &str) -> Gathered {
    let node = find_node(visitor, name)?;
    let lost = problems::loss(&visitor.proxy, node.id, MoveReason::Lost).await?;
    let drained = problems::loss(&visitor.proxy, node.id, MoveReason::Planned).await?;
    Ok(flotilla_dashboard::node::what_if(
        &node,
        &lost,
        &drained,
        visitor.role,
    ))
}

async fn service(visitor: &Visitor, name: &str) -> Gathered {
    let (manager, service) = (&visitor.proxy.manager, find_service(visitor, name)?);
    let failed = manager.view(|view| {
        view.container_of_task(flotilla_dashboard::service::last_failure(view, &service)?)
            .cloned()
    });
    let lines = last_lines(visitor, failed.as_ref()).await;
    let obstacle = problems::obstacle(&visitor.proxy, &service);
    let page = manager.view(|view| {
        flotilla_dashboard::service::page(view, &service, obstacle.as_ref(), lines, visitor.role)
    });
    let page = flotilla_dashboard::service::with_scaling(
        page,
        manager.autoscaler.explain_scaling(&service),
    );
    let subject = Subject::Service(service.name.clone());
    Ok(with_history(visitor, page, &subject))
}

async fn project(visitor: &Visitor, name: &str) -> Gathered {
    let (proxy, project) = (&visitor.proxy, find_project(visitor, name)?);
    let has_member = |node: &Node| project.containers.iter().any(|one| one.host.id == node.id);
    let mut problems = problems::of_nodes(proxy, has_member).await;
    problems.extend(
        project
            .services
            .iter()
            .filter_map(|one| problems::of_service(proxy, one)),
    );
    let lines = last_lines(visitor, project.last_failure()).await;
    Ok(proxy
        .manager
        .view(|view| project.page(view, name, &problems, lines, visitor.role)))
}

async fn container(visitor: &Visitor, name: &str) -> Gathered {
    let (_, container) = visitor.proxy.container(name)?;
    let decision = visitor
        .get(&format!("{}/{}", admin_api::DECISIONS, container.id))
        .await;
    let decision = decision.map_err(|error| {
        last_move(visitor, &container).unwrap_or_else(|| {
            error
                .message
                .replace(&container.id.to_string(), &container.name())
        })
    });
    let lines = last_lines(
        visitor,
        flotilla_dashboard::container::has_failed(&container).then_some(&container),
    )
    .await;
    let page = visitor.proxy.manager.view(|view| {
        flotilla_dashboard::container::page(view, &container, &decision, lines, visitor.role)
    });
    let page = flotilla_dashboard::container::with_usage(
        page,
        visitor.proxy.fleet.used_by(&container).and_then(Used::both),
    );
    let subject = Subject::container(&container.name(), container.is_task());
    Ok(with_history(visitor, page, &subject))
}

/// Describes the container's last move. Returns `None` if its node is down, since the reason it waits matters more.
fn last_move(visitor: &Visitor, container: &Container) -> Option<String> {
    let manager = &visitor.proxy.manager;
    let subject = Subject::container(&container.name(), container.is_task());
    let entries = manager
        .core
        .history(|entry| entry.subjects.contains(&subject));
    history::last_move(&entries).filter(|_| manager.view(|view| view.is_up(container.host.id)))
}

async fn inspect(visitor: &Visitor, screen: &str, name: &str) -> Gathered {
    let target = match screen.strip_prefix("inspect-") {
        Some(kind @ ("container" | "image")) => format!("/{kind}s/{}/json", escaped(name)),
        Some(kind @ ("service" | "volume" | "network")) => format!("/{kind}s/{}", escaped(name)),
        _ => return Err(ApiError::page_not_found()),
    };
    // Environment variables and the options of volumes hold passwords.
    visitor.needs(Role::All)?;
    Ok(lists::inspect(name, &visitor.get(&target).await?))
}

pub(super) fn find_node(visitor: &Visitor, name: &str) -> Result<Arc<Node>, ApiError> {
    let cluster = visitor.proxy.manager.cluster();
    let node = name.parse().ok().and_then(|name| cluster.node_named(&name));
    node.cloned()
        .ok_or_else(|| ApiError::not_found(format!("No such node: {name}")))
}

pub(super) fn find_service(visitor: &Visitor, name: &str) -> Result<Arc<Service>, ApiError> {
    let cluster = visitor.proxy.manager.cluster();
    let service = cluster
        .service_named(name)
        .or_else(|| cluster.service(name.parse().ok()?));
    service
        .cloned()
        .ok_or_else(|| ApiError::not_found(format!("No such service: {name}")))
}

pub(super) fn find_project(visitor: &Visitor, name: &str) -> Result<Project, ApiError> {
    let project = visitor.proxy.manager.view(|view| Project::find(view, name));
    project.ok_or_else(|| ApiError::not_found(format!("No such project: {name}")))
}

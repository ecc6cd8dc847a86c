//! `GET /containers/json`: lists the containers of all nodes from memory.
//!
//! The inventory is at most one event behind. Only `size=1` queries engines; containers of a node that times out are
//! listed without sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::list_filter::{ListQuery, Resolved};
use api_compat::containers::list_item::Order;
use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use api_compat::protocol::version::ApiVersion;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::inventory::{Container, superseded, tag_name};
use flotilla_model::{ContainerId, NodeId, Team};
use flotilla_planner::access::images::resolve as resolve_usable;
use flotilla_planner::access::ownership::{self, team_of};
use flotilla_planner::deploys::requests::{is_hidden, is_unproven};
use flotilla_planner::view::Image;
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use futures_util::future::join_all;
use http::StatusCode;
use http::header::USER_AGENT;

use super::list_item::{Size, hides_qualified_names, with_bare_name, with_label, with_size};
use super::status::ListContext;
use crate::docker::build::builders;
use crate::docker::{images, projects};
use crate::files::volume_labels;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};
use crate::forward::{fan_out, with_query};
use crate::{Proxy, access};

/// Timeout for the engines to measure their containers.
const SIZE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most container IDs in the filter of one request to an engine.
const MAX_IDS_PER_REQUEST: usize = 200;

/// Lists containers.
pub(super) async fn list(proxy: &Proxy, exchange: Exchange) -> Outcome {
    proxy.fleet.until_listed().await;
    let mut query = ListQuery::parse(&exchange.query()?)?;
    let rescheduler = &proxy.manager.rescheduler;
    rescheduler.add_new_ids(query.filters_mut(), "id");
    let team = exchange.peer.caller.team.as_ref();
    projects::check_single_project(proxy, team, query.compose_project())?;
    if let Some(project) = query.compose_project() {
        let rollback = Box::pin(
            proxy
                .manager
                .deploys
                .before_list(project, &exchange.peer.caller),
        )
        .await;
        // Only the list of the containers to start has these filters. Compose would find nothing to do, and exit with 0.
        if let Some(message) = rollback
            && query.labels().all(|label| label != labels::COMPOSE_CONFIG)
            && query
                .labels()
                .any(|label| label.starts_with(labels::COMPOSE_ONE_OFF))
        {
            return Err(ApiError::internal(message));
        }
    }
    if query.ancestors().next().is_some() {
        builders::commit_tags(proxy).await;
    }
    let down = proxy.fleet.lost();
    let mut context = context(proxy, &down);
    let mut selected = match access::team_of(proxy, &exchange.peer.caller)? {
        Some(team) => select_own(proxy, &team, &query, &context)?,
        None => select(proxy, &query, &context, !down.is_empty())?,
    };
    let cluster = proxy.manager.cluster();
    if query.compose_project().is_some() {
        drop_replaced(&mut selected, &cluster);
        selected.retain(|container| !is_hidden(&cluster, container));
    }
    if !down.is_empty() {
        let nodes = selected
            .iter()
            .filter(|it| it.state.is_up())
            .map(|it| it.host.id);
        let shown: BTreeSet<_> = nodes.filter(|node| down.contains_key(node)).collect();
        context.explain(rescheduler.waiting_for_all(shown.into_iter()).await);
    }
    let project = query.compose_project();
    let mut missing = fan_out::Missing::default();
    for host in down.values() {
        if let Err(error) = host.ready() {
            missing.note(host, &error);
        }
    }
    let sizes = if query.size {
        sizes(proxy, &selected, team.is_some(), exchange.version).await
    } else {
        BTreeMap::new()
    };
    let mut outdated = match project
        .map(|_| crate::files::report(exchange.headers()))
        .transpose()?
        .flatten()
    {
        Some(report) => proxy
            .manager
            .files
            .outdated(&selected, &report, team)
            .await
            .map_err(reply::from_manager)?,
        None => BTreeSet::new(),
    };
    if project.is_some() {
        outdated.extend(volume_labels::outdated(proxy, &exchange, &selected)?);
    }
    let agent = exchange.headers().get(USER_AGENT);
    let agent = agent.and_then(|agent| agent.to_str().ok());
    let needs_bare_names = agent.is_some_and(hides_qualified_names);
    let mut body = Vec::with_capacity(selected.len() * 1024 + 2);
    let mut tags = TagCache::default();
    body.push(b'[');
    for container in &selected {
        if body.len() > 1 {
            body.push(b',');
        }
        let start = body.len();
        if tags.has_tag_moved(proxy, container) {
            let (state, status) = context.state_and_status(container);
            container.render_with_image_id(&mut body, exchange.version, state, &status);
        } else {
            context.render(container, &mut body, exchange.version);
        }
        if project.is_some()
            && let Some(image) = image_of_its_node(proxy, container)
        {
            // Compose would otherwise see another image than the cluster's, and recreate the container.
            let edited = with_label(&body[start..], labels::COMPOSE_IMAGE, &image);
            body.truncate(start);
            body.extend_from_slice(&edited);
        }
        let other_hash = if outdated.contains(&container.id) {
            Some("files-changed")
        } else {
            (project.is_some() && is_unproven(&cluster, container)).then_some("deploy-in-progress")
        };
        if let Some(hash) = other_hash {
            // Compose recreates a container whose hash it does not recognise.
            let edited = with_label(&body[start..], labels::COMPOSE_CONFIG, hash);
            body.truncate(start);
            body.extend_from_slice(&edited);
        }
        if needs_bare_names && let Some(item) = with_bare_name(&body[start..]) {
            body.truncate(start);
            body.extend_from_slice(&item);
        }
        if let Some(size) = sizes.get(&container.id) {
            let sized = with_size(&body[start..], size);
            body.truncate(start);
            body.extend_from_slice(&sized);
        }
    }
    body.push(b']');
    let mut reply = reply::json(StatusCode::OK, body);
    missing.mark(&mut reply);
    Ok(reply)
}

/// Leaves out moving containers whose replacements are listed. Compose would count both, and remove the replacement as
/// a surplus replica.
fn drop_replaced(selected: &mut Vec<Arc<Container>>, cluster: &Cluster) {
    // By request, because an engine may list a replacement before the cluster has recorded its ID.
    let listed: BTreeSet<_> = selected.iter().filter_map(|it| it.request).collect();
    selected.retain(|it| {
        let replacement = cluster.replacement_of(it.id).map(|new| new.request);
        let replacement = replacement.filter(|new| it.request != Some(*new));
        it.superseded.is_some() || replacement.is_none_or(|new| !listed.contains(&new))
    });
}

/// Caches tag resolutions for one response.
#[derive(Default)]
struct TagCache(BTreeMap<String, Option<Arc<Image>>>);

impl TagCache {
    /// Returns true if the tag that a container was created from now belongs to another image, or to none. An engine
    /// then shows the image's ID, but it does not know where else in the cluster a tag has moved.
    fn has_tag_moved(&mut self, proxy: &Proxy, container: &Container) -> bool {
        let Some((name, id)) = container.image() else {
            return false;
        };
        if id.is_empty() || name == id {
            return false;
        }
        if !self.0.contains_key(&name) {
            // An ID or a digest always names the same image.
            let Some(tag) = tag_name(&name) else {
                return false;
            };
            self.0.insert(name.clone(), proxy.manager.images.find(&tag));
        }
        let resolved = self.0.get(&*name).and_then(Option::as_ref);
        if resolved.is_some_and(|image| image.ids.iter().any(|resolved| **resolved == *id)) {
            return false;
        }
        let Some(host) = proxy.fleet.host(&container.host.id) else {
            return false;
        };
        match resolved {
            // The other kind of image store has the image under another ID, which may not be recorded yet.
            Some(image) => {
                let kind = |host: &Host| host.facts().images_in_containerd;
                let mut holders = proxy.fleet.hosts_of(&image.holders).into_iter();
                holders.any(|holder| kind(&holder) == kind(&host))
            }
            None => host.is_up(),
        }
    }
}

/// Gathers the data shared by all items of one response.
fn context(proxy: &Proxy, down: &BTreeMap<NodeId, Arc<Host>>) -> ListContext {
    let now = clock::now();
    let last_seen = down.iter().map(|(id, host)| (*id, host.health().last_seen));
    let last_seen = last_seen.collect();
    let moving = proxy.manager.nodes.being_moved();
    ListContext::new(now, last_seen, moving)
}

/// Returns the matching containers, newest first. `some_are_lost` is true if any node is down.
fn select(
    proxy: &Proxy,
    query: &ListQuery,
    context: &ListContext,
    some_are_lost: bool,
) -> Result<Vec<Arc<Container>>, ApiError> {
    let inventory = &proxy.fleet.inventory;
    let unfiltered = query.filters().is_empty();
    let running = !query.shows_stopped();
    let lost = |container: &Container| context.is_lost(container);
    let limit = query.limit.unwrap_or(usize::MAX);
    let moving = context.moving().cloned();
    let moving = moving.filter(|container| !running || !lost(container));
    if unfiltered && query.limit.is_none() {
        let mut all = inventory.list(running);
        if running && some_are_lost {
            all.retain(|container| !lost(container));
        }
        all.splice(0..0, moving);
        return Ok(all);
    }
    if unfiltered {
        let others = inventory.newest(limit, running, |container| !running || !lost(container));
        return Ok(moving.chain(others).take(limit).collect());
    }
    let resolved = resolve(proxy, None, query)?;
    let mut scratch = Vec::new();
    let mut wanted =
        |container: &Container| context.matches(container, query, &resolved, &mut scratch);
    // The most selective filter narrows the search. The result is then checked against all filters.
    let moving: Vec<_> = moving.filter(|container| wanted(container)).collect();
    let candidates = if let Some(ids) = by_id(proxy, query) {
        ids
    } else if let Some(label) = query.labels().next() {
        let (key, value) = label
            .split_once('=')
            .map_or((label, None), |(key, value)| (key, Some(value)));
        inventory.labelled(key, value)
    } else {
        let others = inventory.newest(limit, running, wanted);
        return Ok(moving.into_iter().chain(others).take(limit).collect());
    };
    let others = candidates.into_iter().filter(|container| wanted(container));
    Ok(moving.into_iter().chain(others).take(limit).collect())
}

/// Returns the matching containers of a team, newest first.
fn select_own(
    proxy: &Proxy,
    team: &Team,
    query: &ListQuery,
    context: &ListContext,
) -> Result<Vec<Arc<Container>>, ApiError> {
    let resolved = resolve(proxy, Some(team), query)?;
    let cluster = proxy.manager.cluster();
    let moving = context
        .moving()
        .filter(|container| team_of(&cluster, container) == Some(&team.name));
    let listed = proxy
        .manager
        .view(|view| ownership::containers_of(view, &team.name));
    let mut scratch = Vec::new();
    let all = moving.cloned().chain(listed);
    let wanted = all.filter(|container| context.matches(container, query, &resolved, &mut scratch));
    Ok(wanted.take(query.limit.unwrap_or(usize::MAX)).collect())
}

/// Returns the containers that an `id` filter with full IDs names.
fn by_id(proxy: &Proxy, query: &ListQuery) -> Option<Vec<Arc<Container>>> {
    let ids: Vec<ContainerId> = query
        .ids()
        .map(|id| id.parse().ok())
        .collect::<Option<_>>()?;
    if ids.is_empty() {
        return None;
    }
    let mut found: Vec<_> = ids
        .iter()
        .flat_map(|id| [*id, superseded::alias(*id)])
        .filter_map(|id| proxy.fleet.inventory.get(&id))
        .collect();
    found.sort_by_key(|container| (std::cmp::Reverse(container.created_nanos), container.id));
    found.dedup_by_key(|container| container.id);
    Some(found)
}

/// Looks up the objects that the filters name, among those of a team if one is given.
fn resolve(proxy: &Proxy, team: Option<&Team>, query: &ListQuery) -> Result<Resolved, ApiError> {
    let place = |reference: Option<&str>| {
        let Some(reference) = reference else {
            return Ok(None);
        };
        let container = match team {
            Some(team) => proxy
                .manager
                .view(|view| ownership::listed_container(view, &team.name, reference))?,
            None => proxy.container(reference)?.1,
        };
        let id = container.alias().unwrap_or(container.id).to_string();
        Ok::<_, ApiError>(Some(Order::of(container.created_nanos, &id).into_owned()))
    };
    let mut images = BTreeSet::new();
    let usable = |name: &str| match team {
        Some(team) => proxy.manager.view(|view| resolve_usable(view, team, name)),
        None => Some(name.to_owned()),
    };
    for name in query.ancestors().filter_map(usable) {
        match images::resolve(proxy, &name) {
            Some(image) => images.extend(image.ids.iter().cloned()),
            // Nodes that are down may have had the image.
            None => images.extend(proxy.fleet.hosts().values().filter_map(|host| {
                let known = host.images();
                known.find(&name).map(|image| image.id.clone())
            })),
        }
    }
    Ok(Resolved {
        images,
        builtin_networks: query
            .networks()
            .filter_map(|network| proxy.fleet.builtin_network(network))
            .collect(),
        before: place(query.before())?,
        since: place(query.since())?,
    })
}

/// Returns the cluster's ID for a container's image if the container uses a node-local image of the same name. This
/// matters only while nodes have different images under a name that the cluster has not recorded.
fn image_of_its_node(proxy: &Proxy, container: &Container) -> Option<String> {
    let (name, id) = container.image()?;
    let host = proxy.fleet.host(&container.host.id)?;
    let own = proxy
        .manager
        .view(|view| flotilla_planner::view::images::own_image(view, &name, &host.observed()))?;
    let resolved = proxy.manager.images.find(&name)?;
    (own == *id && resolved.id != own).then(|| resolved.id.clone())
}

/// Fetches the sizes of containers. Engines measure all that they have, unless `only_selected` is set.
async fn sizes(
    proxy: &Proxy,
    selected: &[Arc<Container>],
    only_selected: bool,
    version: ApiVersion,
) -> BTreeMap<ContainerId, Size> {
    let mut by_node: BTreeMap<NodeId, Vec<ContainerId>> = BTreeMap::new();
    for container in selected {
        by_node
            .entry(container.host.id)
            .or_default()
            .push(container.id);
    }
    let mut calls = Vec::new();
    for (node, ids) in by_node {
        let Some(host) = proxy.fleet.host(&node) else {
            continue;
        };
        let targets: Vec<_> = if only_selected {
            ids.chunks(MAX_IDS_PER_REQUEST).map(sizes_target).collect()
        } else {
            vec![sizes_target(&[])]
        };
        for target in targets {
            calls.push((Arc::clone(&host), EngineCall::get(target).at(version)));
        }
    }
    let mut pending = Vec::new();
    for (host, call) in &calls {
        pending.push(fan_out::send(vec![Arc::clone(host)], call, SIZE_TIMEOUT));
    }
    let parts = join_all(pending)
        .await
        .into_iter()
        .flat_map(|parts| parts.0);
    let mut sizes = BTreeMap::new();
    for reply in parts.filter_map(|part| part.response.ok()) {
        for size in serde_json::from_slice::<Vec<Size>>(&reply.body).unwrap_or_default() {
            if let Ok(id) = size.id.parse() {
                sizes.insert(id, size);
            }
        }
    }
    sizes
}

/// Returns the request target that lists these containers with their sizes, or all if there are none.
fn sizes_target(ids: &[ContainerId]) -> String {
    let mut query = Query::default();
    query.set("all", "1");
    query.set("size", "1");
    if !ids.is_empty() {
        let mut filters = Filters::default();
        for id in ids {
            filters.add("id", &id.to_string());
        }
        query.set("filters", &filters.to_json());
    }
    with_query("/containers/json".to_owned(), &query.encode())
}

//! Confines a team's requests for images.

use api_compat::images::reference::{ImageRef, is_id_prefix};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_model::inventory::tag_name;
use flotilla_model::{Grant, Team};
use flotilla_planner::access::images::{
    check_own_tag, check_pull, in_allowed_registry, is_used_by_others, may_use_name, resolve,
};
use flotilla_planner::access::{builder, refusal};
use flotilla_state::TeamStep;
use http::Method;

use super::request::set_query;
use crate::Proxy;
use crate::docker::images::{discover, joined};
use crate::forward::any_node::query_registry;
use crate::forward::exchange::Exchange;
use crate::forward::read_error;
use crate::forward::reply::{self, Outcome, Reply, from_manager, no_such_image};

pub(super) fn expect_builds(team: &Team) -> Result<(), ApiError> {
    team.has(&Grant::Builds)
        .then_some(())
        .ok_or_else(|| builder::missing(team))
}

/// Returns the reference to pass on. Fails as if the image did not exist, unless the team may use it. Clients then pull
/// it.
pub(super) async fn usable(
    proxy: &Proxy,
    team: &Team,
    reference: &str,
) -> Result<String, ApiError> {
    if is_id_prefix(reference) {
        discover(proxy, reference).await;
    }
    let find = || proxy.manager.view(|view| resolve(view, team, reference));
    // The team may just have pulled it through another manager.
    if find().is_none() && !proxy.manager.core.is_alone() {
        drop(crate::failover::leader::catch_up(proxy).await);
    }
    find().ok_or_else(|| no_such_image(reference))
}

/// Confines the filters of a list that name images.
pub(super) async fn list(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let mut query = exchange.query()?;
    let mut filters = Filters::parse(query.text("filters"))?;
    for key in ["before", "since"] {
        let references: Vec<_> = filters.get(key).map(str::to_owned).collect();
        filters.remove(key);
        for reference in references {
            let reference = usable(proxy, team, &reference).await?;
            filters.add(key, &reference);
            query.set("filters", &filters.to_json());
        }
    }
    set_query(exchange, &query)
}

/// Confines a request that names images in the cluster.
pub(super) async fn existing(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let mut query = exchange.query()?;
    let own_tag = |name: &str| proxy.manager.view(|view| check_own_tag(view, team, name));
    match exchange.route.operation {
        Operation::ImageSave | Operation::ImageSaveMany => {
            let names: Vec<_> = query.all("names").map(with_tag).collect();
            query.remove("names");
            for name in &names {
                let name = usable(proxy, team, name).await?;
                query.add("names", &name);
            }
            set_query(exchange, &query)?;
            if exchange.route.operation == Operation::ImageSaveMany {
                return Ok(());
            }
            exchange.route.name = with_tag(exchange.name());
        }
        Operation::ImagePush => {
            let name = one_image(team, exchange.name(), &query)?;
            return usable(proxy, team, &name.familiar()).await.map(drop);
        }
        Operation::ImageTag => own_tag(&joined(query.text("repo"), query.text("tag")))?,
        Operation::ImageRemove => {
            usable(proxy, team, &exchange.route.name).await?;
            return own_tag(exchange.name());
        }
        _ => {}
    }
    exchange.route.name = usable(proxy, team, &exchange.route.name).await?;
    Ok(())
}

/// Confines a pull. Responds itself if the pull could move a tag that others use.
pub(super) async fn pull(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<Option<Reply>, ApiError> {
    let mut query = exchange.query()?;
    let name = one_image(team, query.text("fromImage"), &query)?;
    if builder::is_for_buildx(&name.familiar_name()) {
        expect_builds(team)?;
    }
    prove_access(proxy, team, &name, exchange).await?;
    let reference = name.clone().looked_up();
    let is_shared = |tag: String| {
        proxy
            .manager
            .view(|view| is_used_by_others(view, team, &tag))
    };
    if proxy.manager.images.find(&reference).is_some()
        && tag_name(&reference).is_some_and(is_shared)
    {
        let status = format!(
            "Status: {reference} is in the cluster, and stays as it is because others use it"
        );
        return reply::ok_json(&serde_json::json!({ "status": status })).map(Some);
    }
    query.set("fromImage", &name.repository());
    query.set(
        "tag",
        name.digest
            .as_deref()
            .or(name.tag.as_deref())
            .unwrap_or_default(),
    );
    set_query(exchange, &query).map(|()| None)
}

/// Confines a request for a manifest. The cluster's copy stands in for the registry only if the team may use it.
pub(super) async fn distribution(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<Option<Reply>, ApiError> {
    if may_use_name(&proxy.manager.cluster(), team, exchange.name()) {
        return Ok(None);
    }
    let name = in_allowed_registry(team, exchange.name())?;
    ask_registry(proxy, &name, exchange).await.map(Some)
}

/// Makes sure that the team may use an image, by asking its registry with the request's credentials.
pub(super) async fn prove_access(
    proxy: &Proxy,
    team: &Team,
    name: &ImageRef,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let reference = name.clone().looked_up();
    if may_use_name(&proxy.manager.cluster(), team, &reference) {
        return Ok(());
    }
    proxy.fleet.until_listed().await;
    proxy.manager.view(|view| check_pull(view, team, name))?;
    let reply = ask_registry(proxy, name, exchange).await?;
    if !reply.status().is_success() {
        let error = read_error(reply).await?;
        let message = format!(
            "the registry does not let team {} read {reference}: {}",
            team.name, error.message
        );
        return Err(ApiError { message, ..error });
    }
    let step = TeamStep::Pulled(team.name.clone(), reference);
    let recorded = proxy
        .manager
        .core
        .step_team(step, exchange.peer.caller.clone());
    recorded.await.map_err(from_manager)
}

fn ask_registry<'a>(
    proxy: &'a Proxy,
    name: &ImageRef,
    exchange: &Exchange,
) -> impl Future<Output = Outcome> + use<'a> {
    let mut lookup = exchange.with_body(Bytes::new());
    *lookup.request.method_mut() = Method::GET;
    *lookup.request.uri_mut() = http::Uri::default();
    lookup.route.operation = Operation::DistributionInspect;
    lookup.route.name = name.clone().looked_up();
    query_registry(proxy, lookup)
}

/// Returns the image that a pull or push names. As on an engine, the parameter `tag` wins over the name's own.
fn one_image(team: &Team, name: &str, query: &Query) -> Result<ImageRef, ApiError> {
    let mut image = in_allowed_registry(team, name)?;
    if !query.text("tag").is_empty() {
        image = in_allowed_registry(team, &joined(&image.repository(), query.text("tag")))?;
    }
    match image.tag.is_some() || image.digest.is_some() {
        true => Ok(image),
        false => Err(refusal(
            team,
            "transferring all tags of a repository",
            "name one tag",
        )),
    }
}

/// Returns a reference to one image. An engine would save all tags of a name that has none.
fn with_tag(reference: &str) -> String {
    match ImageRef::parse(reference) {
        Ok(name) if !is_id_prefix(reference) || reference.len() < 12 => name.looked_up(),
        _ => reference.to_owned(),
    }
}

//! Replaces the names that a team has built, such as `web`, by those of their copies, such as `shop/web`.
//!
//! **Invariant**: the request is checked afterwards like any other, so a replacement grants nothing.

use std::sync::Arc;

use api_compat::images::reference::ImageRef;
use api_compat::json::edit::{Edit, quote};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_engine::EngineCall;
use flotilla_model::{Caller, Team};
use flotilla_planner::access::builder::name_in_cluster;
use flotilla_planner::access::images::may_use;
use flotilla_planner::access::ownership;
use flotilla_transport::full;
use http::header::CONTENT_LENGTH;

use super::{CALL_TIMEOUT, Results, connect};
use crate::Proxy;
use crate::access::request::set_query;
use crate::docker::images::joined;
use crate::forward::exchange::Exchange;
use crate::forward::reply::Outcome;
use crate::forward::with_query;

/// Rewrites the images that a request names.
pub(super) async fn resolve(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    use Operation as O;
    let caller = exchange.peer.caller.clone();
    match exchange.route.operation {
        O::ContainerCreate => in_body(proxy, team, exchange, &["Image"]).await,
        O::ServiceCreate | O::ServiceUpdate => {
            in_body(
                proxy,
                team,
                exchange,
                &["TaskTemplate", "ContainerSpec", "Image"],
            )
            .await
        }
        O::ImageInspect | O::ImageHistory | O::ImageSave | O::ImageTag | O::DistributionInspect => {
            let copy = copy_of(proxy, team, &caller, exchange.name()).await?;
            copy.map_or(Ok(()), |copy| set_name(exchange, copy))
        }
        O::ImageSaveMany => {
            let given = exchange.query()?;
            let mut query = given.clone();
            query.remove("names");
            for name in given.all("names") {
                let copy = copy_of(proxy, team, &caller, name).await?;
                query.add("names", copy.as_deref().unwrap_or(name));
            }
            set_query(exchange, &query)
        }
        O::ImageList => {
            Results::copy_new(proxy, team, &caller).await;
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Brings the copy of a built image up to date, and returns its name if that is another.
pub(super) async fn copy_of(
    proxy: &Proxy,
    team: &Team,
    caller: &Caller,
    name: &str,
) -> Result<Option<String>, ApiError> {
    let mut failures = Results::copy_new(proxy, team, caller).await;
    let (Some(copy), Ok(given)) = (name_in_cluster(team, name), ImageRef::parse(name)) else {
        return Ok(None);
    };
    let tag = copy.familiar();
    let images = &proxy.manager.images;
    if let Some(error) = failures.images.remove(&tag) {
        return Err(error);
    }
    proxy.fleet.until_listed().await;
    if images.find(&tag).is_some() {
        failures.unknown.map_or(Ok(()), Err)?;
    } else {
        // The copy may have been collected, and a cached build moves no tag. Without a builder, the client tries a pull.
        let is_pulled =
            images.find(name).is_some() && proxy.manager.view(|view| may_use(view, team, name));
        if !is_pulled
            && failures.unknown.is_none()
            && let Ok(builder) = connect(proxy, team).await
        {
            for built in [name, without_team(&tag)] {
                if images.find(&tag).is_none() {
                    Results::copy_all(proxy, team, caller, &builder, &[built.to_owned()]).await?;
                }
            }
        }
    }
    let is_renamed = copy.familiar_name() != given.familiar_name() && images.find(&tag).is_some();
    Ok(is_renamed.then(|| {
        ImageRef {
            digest: given.digest,
            ..copy
        }
        .familiar()
    }))
}

async fn in_body(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
    path: &[&str],
) -> Result<(), ApiError> {
    let body = exchange.read_body().await?;
    *exchange.request.body_mut() = full(body.clone());
    if exchange.route.operation == Operation::ServiceUpdate
        && keeps_tasks(proxy, team, exchange.name(), &body)
    {
        return Ok(());
    }
    // The handler reports a body that cannot be read.
    let Ok(mut edit) = Edit::new(&body) else {
        return Ok(());
    };
    let field = path
        .iter()
        .try_fold(edit.root(), |object, key| object.get_folded(key));
    if let Some((field, name)) = field.and_then(|field| Some((field, field.str()?)))
        && let Some(copy) = copy_of(proxy, team, &exchange.peer.caller, &name).await?
    {
        edit.replace(field, quote(&copy));
        exchange.request.headers_mut().remove(CONTENT_LENGTH);
        *exchange.request.body_mut() = full(edit.finish());
    }
    Ok(())
}

/// Returns true for an update such as a scaling. It must neither change the service's image nor depend on the builder.
fn keeps_tasks(proxy: &Proxy, team: &Team, reference: &str, spec: &[u8]) -> bool {
    let cluster = proxy.manager.cluster();
    let current =
        ownership::service(&cluster, team, reference).and_then(|service| service.spec.read());
    let wanted = ServiceSpec::parse(&String::from_utf8_lossy(spec));
    matches!((current, wanted), (Ok(current), Ok(wanted)) if !current.is_replaced_by(&wanted))
}

/// Handles a request that moves or removes a tag, and then removes that tag on the builder. Otherwise a removed image would be
/// copied again when it is next used, and a cached build would not move the tag back.
pub(super) async fn change_tag(proxy: &Arc<Proxy>, team: &Team, mut exchange: Exchange) -> Outcome {
    Results::copy_new(proxy, team, &exchange.peer.caller).await;
    resolve(proxy, team, &mut exchange).await?;
    let is_removal = exchange.route.operation == Operation::ImageRemove;
    let name = if is_removal {
        exchange.name().to_owned()
    } else {
        let query = exchange.query()?;
        joined(query.text("repo"), query.text("tag"))
    };
    let id_of = |tag: &str| Some(proxy.manager.images.find(tag)?.id.clone());
    let copy = name_in_cluster(team, &name).map(|copy| copy.familiar());
    let Some((before, copy)) = copy.and_then(|copy| Some((id_of(&copy)?, copy))) else {
        return proxy.execute_in_cluster(exchange).await;
    };
    if is_removal {
        set_name(&mut exchange, copy.clone())?;
    }
    let reply = proxy.execute_in_cluster(exchange).await?;
    if reply.status().is_success() && (is_removal || id_of(&copy) != Some(before)) {
        remove_on_builder(proxy, team, [&name, without_team(&copy)]).await;
    }
    Ok(reply)
}

async fn remove_on_builder(proxy: &Proxy, team: &Team, names: [&str; 2]) {
    let Ok(builder) = connect(proxy, team).await else {
        return;
    };
    for name in names {
        let removal = EngineCall::delete(Operation::ImageRemove.target(&[name]));
        // The builder usually has only one of the two names.
        let _ = tokio::time::timeout(CALL_TIMEOUT, builder.client().call(removal)).await;
    }
}

/// Returns `web:1` for `shop/web:1`.
fn without_team(copy: &str) -> &str {
    copy.split_once('/').map_or(copy, |(_, rest)| rest)
}

/// Replaces the name in the path, which the leader reads if the request is forwarded.
fn set_name(exchange: &mut Exchange, name: String) -> Result<(), ApiError> {
    let path = format!(
        "/v{}{}",
        exchange.version,
        exchange.route.operation.target(&[&name])
    );
    let uri = with_query(path, exchange.raw_query()).parse();
    *exchange.request.uri_mut() =
        uri.map_err(|_| ApiError::bad_parameter("the image's name is too long"))?;
    exchange.route.name = name;
    Ok(())
}

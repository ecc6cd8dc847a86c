//! Runs a team's builds on its own builder, an engine outside the cluster.
//!
//! | file | responsibility |
//! | --- | --- |
//! | `mod.rs` | forwards requests to the builder |
//! | `results.rs` | copies built images into the cluster |
//! | `names.rs` | lets the team use them by the names that it built |
//!
//! **Invariant**: no build of a team with a builder reaches a node.

mod names;
mod results;

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::Contact;
use flotilla_model::{Endpoint, Team};
use flotilla_planner::access::builder;
use flotilla_transport::BoxError;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use crate::Proxy;
use crate::docker::images::joined;
use crate::forward::delayed_end::delay_end;
use crate::forward::exchange::Exchange;
use crate::forward::reply::Outcome;
use crate::forward::{splice, with_query};

pub(crate) use results::Results;

/// Timeout for a login, or for a request to which the builder responds at once.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the caller's team if that has a builder, unless another manager has already dealt with that.
pub(crate) fn team_of(proxy: &Proxy, exchange: &Exchange) -> Option<Arc<Team>> {
    let name = exchange.peer.caller.team.as_ref()?;
    let team = Arc::clone(proxy.manager.cluster().team(name).ok()?);
    (team.builder().is_some() && !exchange.peer.is_manager()).then_some(team)
}

/// Handles a request of a team with a builder, on the manager that the client has reached.
pub(crate) async fn handle(proxy: &Arc<Proxy>, team: Arc<Team>, mut exchange: Exchange) -> Outcome {
    match exchange.route.operation {
        Operation::Grpc => {
            let build = Results::watch(proxy, &team, &exchange.peer.caller).await?;
            let builder = Arc::clone(&build.builder);
            forward(&builder, exchange, build).await
        }
        Operation::Build => classic_build(proxy, team, exchange).await,
        Operation::Session | Operation::BuildCancel | Operation::BuildPrune => {
            forward(&connect(proxy, &team).await?, exchange, ()).await
        }
        // If the copy has another name, only the builder has the image under the registry's.
        Operation::ImagePush => {
            let name = joined(exchange.name(), exchange.query()?.text("tag"));
            match names::copy_of(proxy, &team, &exchange.peer.caller, &name).await? {
                Some(_) => forward(&connect(proxy, &team).await?, exchange, ()).await,
                None => proxy.execute_in_cluster(exchange).await,
            }
        }
        Operation::ImageRemove | Operation::ImageTag | Operation::Commit => {
            names::change_tag(proxy, &team, exchange).await
        }
        _ => {
            names::resolve(proxy, &team, &mut exchange).await?;
            proxy.execute_in_cluster(exchange).await
        }
    }
}

/// Fails unless an engine is reachable, and is neither a node, nor on a manager's host, nor the builder of another team.
/// Returns a warning about what the team gets with it.
pub(crate) async fn check_new(
    proxy: &Proxy,
    team: &Team,
    engine: &Endpoint,
) -> Result<Option<String>, ApiError> {
    let managers = proxy
        .settings
        .managers
        .iter()
        .flat_map(|managers| managers.list());
    let addresses: Vec<_> = managers.filter_map(|manager| manager.address).collect();
    builder::check_host(engine, &addresses)?;
    let contact = connect(proxy, team).await?;
    let user = proxy
        .manager
        .nodes
        .team_building_on(engine, &contact.facts)
        .await;
    if let Some(other) = user.filter(|other| *other != team.name) {
        return Err(builder::unsuitable(
            engine,
            &format!("it is the builder of team {other}"),
        ));
    }
    builder::check_contents(&proxy.manager.cluster(), team, engine, &contact.facts.info)
}

/// Connects to a team's builder. Fails if that has become a node.
async fn connect(proxy: &Proxy, team: &Team) -> Result<Arc<Contact>, ApiError> {
    let engine = team.builder().ok_or_else(|| builder::missing(team))?;
    let name = "builder"
        .parse()
        .map_err(|_| ApiError::internal("invalid name"))?;
    let contact = proxy
        .fleet
        .connect_within(CALL_TIMEOUT, engine, &name)
        .await
        .map_err(unreachable)?;
    builder::check_engine(&proxy.manager.cluster(), engine, &contact.facts.engine_id)?;
    Ok(Arc::new(contact))
}

fn unreachable(error: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("the team's builder is not available: {error}"))
}

/// Passes a request on unread. `guard` is dropped when an upgraded connection ends.
async fn forward(
    builder: &Arc<Contact>,
    mut exchange: Exchange,
    guard: impl Send + 'static,
) -> Outcome {
    let path = exchange.route.operation.target(&[exchange.name()]);
    let target = with_query(path, exchange.raw_query());
    let version = exchange.version;
    let client_side = hyper::upgrade::on(&mut exchange.request);
    let response = builder
        .client()
        .send_upgradable(version, &target, splice::upstream(exchange));
    let response = response.await.map_err(unreachable)?;
    // Keep-alive probes end the connection to a builder that is gone.
    let lost = std::future::pending();
    let span = tracing::debug_span!("team builder");
    // An ssh login lasts only as long as its contact.
    let login = Arc::clone(builder);
    let guard = (Arc::clone(builder), guard);
    let reply = splice::hijack_until(lost, span, response, client_side, guard, None);
    Ok(reply.map(|body| delay_end(body, std::future::ready(()), login).boxed_unsync()))
}

/// Runs `POST /build`. The stream ends once the tagged images are in the cluster, or with the reason why they are not.
async fn classic_build(proxy: &Arc<Proxy>, team: Arc<Team>, exchange: Exchange) -> Outcome {
    let tags: Vec<_> = exchange.query()?.all("t").map(str::to_owned).collect();
    let proxy = Arc::clone(proxy);
    let caller = exchange.peer.caller.clone();
    let builder = connect(&proxy, &team).await?;
    let reply = forward(&builder, exchange, ()).await?;
    if !reply.status().is_success() {
        return Ok(reply);
    }
    let copying = stream::once(async move {
        let error = Results::copy_all(&proxy, &team, &caller, &builder, &tags)
            .await
            .err()?;
        Some(Ok::<_, BoxError>(Frame::data(
            error.stream_error_line().into(),
        )))
    });
    let copying = copying.filter_map(std::future::ready);
    Ok(reply.map(|body| StreamBody::new(BodyStream::new(body).chain(copying)).boxed_unsync()))
}

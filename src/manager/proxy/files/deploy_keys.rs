//! Adds the `deploy:` section in a client's Compose file to a create request.

use api_compat::containers::compose;
use api_compat::containers::create::Body;
use api_compat::protocol::error::ApiError;
use bytes::Bytes;
use flotilla_model::files::{HEADER, Need, Project};
use flotilla_planner::deploys::keys;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::from_manager;

/// Adds the section's labels to the body, and returns the warnings about its other keys. Fails with a challenge if the client
/// has yet to describe its files.
pub(crate) fn apply(
    proxy: &Proxy,
    exchange: &Exchange,
    body: &mut Body<'_>,
) -> Result<Vec<String>, ApiError> {
    let Some(is_needed) = applicable(proxy, exchange)? else {
        return Ok(Vec::new());
    };
    let applied = read(proxy, exchange, body, is_needed)?;
    // A team's body got these labels before it was validated, and must not get any afterwards.
    if exchange.peer.caller.team.is_none() {
        applied.add_to(body);
    }
    Ok(applied.warnings)
}

/// Returns a team's body with the section's labels, which need the same grants as its own.
pub(crate) fn before_validation(
    proxy: &Proxy,
    exchange: &Exchange,
    bytes: Bytes,
) -> Result<Bytes, ApiError> {
    let Some(is_needed) = applicable(proxy, exchange)? else {
        return Ok(bytes);
    };
    let mut body = Body::parse(&bytes)?;
    read(proxy, exchange, &mut body, is_needed)?.add_to(&mut body);
    Ok(body.finish().into())
}

/// Returns `None` if no section applies, and otherwise whether the create must fail without it.
fn applicable(proxy: &Proxy, exchange: &Exchange) -> Result<Option<bool>, ApiError> {
    // The name of a successor has an underscore.
    let is_needed = exchange.raw_query().contains('_') && {
        let query = exchange.query()?;
        proxy
            .manager
            .view(|view| keys::replaces_labelled(view, &exchange.peer.caller, query.text("name")))
    };
    let applies = (is_needed || exchange.headers().contains_key(HEADER))
        && proxy.manager.cluster().policy().applies_deploy_keys;
    Ok(applies.then_some(is_needed))
}

fn read(
    proxy: &Proxy,
    exchange: &Exchange,
    body: &mut Body<'_>,
    is_needed: bool,
) -> Result<keys::Applied, ApiError> {
    let root = body.edit().root();
    let section = match super::report(exchange.headers())?.map(|report| report.description) {
        Some(None) if Project::of(root).is_some() => {
            let team = exchange.peer.caller.team.as_ref();
            return Err(from_manager(
                proxy.manager.files.challenge(team, Need::Description),
            ));
        }
        description => description
            .flatten()
            .and_then(|description| description.deploy),
    };
    let own = |name: &str| Some(root.get_folded("Labels")?.get(name)?.str()?.into_owned());
    let mut applied = keys::apply(section.as_ref(), is_needed, own)?;
    if compose::is_one_off(own) {
        applied.warnings.clear();
    }
    Ok(applied)
}

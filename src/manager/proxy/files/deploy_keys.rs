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

/// Returns the body with the section's labels, and the warnings about its other keys. Fails with a challenge if the client
/// has yet to describe its files.
pub(crate) fn apply(
    proxy: &Proxy,
    exchange: &Exchange,
    bytes: Bytes,
) -> Result<(Bytes, Vec<String>), ApiError> {
    // The name of a successor has an underscore.
    let is_needed = exchange.raw_query().contains('_') && {
        let query = exchange.query()?;
        proxy
            .manager
            .view(|view| keys::replaces_labelled(view, &exchange.peer.caller, query.text("name")))
    };
    if !(is_needed || exchange.headers().contains_key(HEADER))
        || !proxy.manager.cluster().policy().applies_deploy_keys
    {
        return Ok((bytes, Vec::new()));
    }
    let mut body = Body::parse(&bytes)?;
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
    let labels = applied
        .labels
        .iter()
        .map(|(name, value)| (&**name, &**value));
    if !applied.labels.is_empty() {
        body.add_labels(&Vec::from_iter(labels));
    }
    Ok((body.finish().into(), applied.warnings))
}

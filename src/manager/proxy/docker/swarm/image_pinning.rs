//! Pins a service's image to its current registry digest. Clients do this themselves since API 1.30.
//!
//! Source: moby 28.5.2 `daemon/cluster/services.go`.
//!
//! **Invariant**: if the registry is unreachable, the service is accepted with a warning.

use api_compat::ApiVersion;
use api_compat::images::reference::ImageRef;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::stored_spec;
use flotilla_planner::access::builder::check_implicit_pull;

use super::REGISTRY_AUTH;
use crate::Proxy;
use crate::docker::images::in_registry;
use crate::forward::exchange::Exchange;

/// The first API version in which clients pin images.
const CLIENT_PINNING_SINCE: ApiVersion = ApiVersion::new(1, 30);

/// Returns the spec with the image's digest, or unchanged with a warning if the lookup fails. An image from a team's
/// builder is not looked up.
pub(super) async fn pinned(
    proxy: &Proxy,
    text: String,
    exchange: &mut Exchange,
) -> Result<(String, Option<String>), ApiError> {
    let image = ServiceSpec::parse(&text)?.task.container.image;
    let name = ImageRef::parse(&image).ok().map(ImageRef::or_latest);
    let name = name.filter(|name| name.digest.is_none());
    let Some(name) = name.filter(|_| exchange.version < CLIENT_PINNING_SINCE) else {
        return Ok((text, None));
    };
    if check_implicit_pull(&proxy.manager.cluster(), &image).is_err() {
        return Ok((text, None));
    }
    let auth = exchange.headers().get(REGISTRY_AUTH).cloned();
    let mut query = Query::default();
    query.set("fromImage", &name.familiar());
    let owner = exchange.peer.caller.team.clone();
    match in_registry(proxy, &query, ApiVersion::MAX, owner, auth).await {
        Some(known) => {
            let pinned = format!("{}@{}", name.familiar(), known.digest);
            Ok((stored_spec::with_image(&text, &pinned)?, None))
        }
        None => Ok((text, Some(stored_spec::digest_warning(&image)))),
    }
}

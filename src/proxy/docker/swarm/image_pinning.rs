//! Pins the image of a service to what its tag means in its registry now. Clients do that themselves since API 1.30.
//!
//! Source: moby 28.5.2 `daemon/cluster/services.go`.
//!
//! **Invariant**: a service is taken also if no registry answers. Its client is told.

use api_compat::ApiVersion;
use api_compat::error::ApiError;
use api_compat::image_ref::ImageRef;
use api_compat::query::Query;
use api_compat::swarm::kept;
use api_compat::swarm::service_spec::ServiceSpec;
use http::HeaderValue;

use crate::Proxy;
use crate::docker::images::in_registry;

/// The first version of which clients pin images.
const CLIENTS_PIN: ApiVersion = ApiVersion::new(1, 30);

/// The spec with the image's digest, and a warning if nobody knows it.
pub(super) async fn pinned(
    proxy: &Proxy,
    text: String,
    version: ApiVersion,
    auth: Option<HeaderValue>,
) -> Result<(String, Option<String>), ApiError> {
    let image = ServiceSpec::parse(&text)?.task.container.image;
    let name = ImageRef::parse(&image).ok().map(ImageRef::or_latest);
    let name = name.filter(|name| name.digest.is_none());
    let Some(name) = name.filter(|_| version < CLIENTS_PIN) else {
        return Ok((text, None));
    };
    let mut query = Query::default();
    query.set("fromImage", &name.familiar());
    match in_registry(proxy, &query, ApiVersion::MAX, auth).await {
        Some(known) => {
            let pinned = format!("{}@{}", name.familiar(), known.digest);
            Ok((kept::with_image(&text, &pinned)?, None))
        }
        None => Ok((text, Some(kept::digest_warning(&image)))),
    }
}

//! `GET /distribution/{name}/json`: an image's manifest from its registry, or from the cluster if the registry is
//! unreachable.
//!
//! **Invariant**: a registry's response is passed through, including rejections. Local data is used only if no node
//! reaches the registry, and never for a pull.

use std::time::Duration;

use api_compat::images::distribution::{DistributionInspect, of_image};
use api_compat::images::reference::ImageRef;
use api_compat::json::view::View;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, Host};
use flotilla_planner::access::builder::check_implicit_pull;
use flotilla_planner::view::Image;
use http::StatusCode;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};
use crate::forward::{any_node, nodes};

/// Timeout for an engine to describe an image.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Queries the registry through the nodes, falling back to the cluster's images.
pub(crate) async fn inspect(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let name = exchange.name().to_owned();
    // Clients pin a service's image to the digest in the response.
    check_implicit_pull(&proxy.manager.cluster(), &name)?;
    let result = any_node::query_registry(proxy, exchange).await;
    let unreached = match &result {
        Ok(reply) => reply.status().is_server_error(),
        Err(error) => error.status.is_server_error(),
    };
    // A single-node cluster behaves like its engine.
    if !unreached || proxy.fleet.only().is_some() {
        return result;
    }
    let known = tokio::time::timeout(TIMEOUT, describe_locally(proxy, &name)).await;
    let Ok(Some(known)) = known else {
        return result;
    };
    tracing::debug!(
        name,
        digest = known.digest,
        "registry unreachable; using a local manifest"
    );
    Ok(reply::json(StatusCode::OK, known.body))
}

/// Describes the image's manifest, as a node that has the image reports it.
async fn describe_locally(proxy: &Proxy, name: &str) -> Option<DistributionInspect> {
    let name = ImageRef::parse(name).ok()?.or_latest();
    let reference = name.familiar();
    let image = proxy.manager.images.find(&reference)?;
    let known_digests = registry_digests(proxy, &image, &name);
    for host in nodes::order_by_health(nodes::up(proxy)) {
        let images = host.images();
        let local_id = image.id_on(&host.images());
        // The other kind of image store has the image under another ID, which may not be recorded yet.
        let other = || images.named(&reference).map(|image| image.id.clone());
        let Some(id) = local_id.clone().or_else(other) else {
            continue;
        };
        if !host.facts().images_in_containerd {
            continue;
        }
        let is_match = |digest: &String| match &name.digest {
            Some(wanted) => wanted == digest,
            None => {
                known_digests.contains(digest) || (known_digests.is_empty() && local_id.is_some())
            }
        };
        let described = described_on(&host, &id).await;
        if let Some(described) = described.filter(|described| is_match(&described.digest)) {
            return Some(described);
        }
    }
    None
}

/// Returns the image's registry digests. Ignores nodes with containerd's image store, which assigns a digest even to
/// unpushed images and may assign a different one to an image loaded from an archive.
fn registry_digests(proxy: &Proxy, image: &Image, name: &ImageRef) -> Vec<String> {
    let repository = format!("{}@", name.familiar_name());
    let mut known_digests = Vec::new();
    for host in proxy.fleet.hosts_of(&image.holders) {
        if host.facts().images_in_containerd {
            continue;
        }
        let images = host.images();
        let here = image.id_on(&host.images());
        let here = here.and_then(|id| images.with_id(&id));
        let digests = here.into_iter().flat_map(|image| &image.digests);
        known_digests.extend(
            digests.filter_map(|digest| digest.strip_prefix(&repository).map(str::to_owned)),
        );
    }
    known_digests
}

async fn described_on(host: &Host, id: &str) -> Option<DistributionInspect> {
    let path = Operation::ImageInspect.target(&[id]);
    let result = host.call_checked(EngineCall::get(format!("{path}?manifests=1")));
    let response = result.await.ok()?;
    of_image(View::parse(&response.body).ok()?)
}

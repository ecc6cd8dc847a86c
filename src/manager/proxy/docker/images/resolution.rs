//! Resolves an image reference to an image and a node that has it.
//!
//! `view::Image` picks the image if nodes disagree, and `errors.rs` builds the errors.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_engine::Host;
use flotilla_model::Caller;
use flotilla_model::inventory::tag_name;
use flotilla_planner::view::{Image, images};
use http::StatusCode;

use super::errors::{self, Down};
use crate::Proxy;
use crate::forward::any_node;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, from_engine, from_manager};

/// Finds the image that `reference` names in the cluster, or `node/reference` on one node. `None` if no node that is up
/// has it.
pub(crate) fn resolve(proxy: &Proxy, reference: &str) -> Option<Arc<Image>> {
    let own = || {
        proxy
            .manager
            .view(|view| images::image_of_node(view, reference))
    };
    let found = proxy.manager.images.find(reference);
    found.or_else(|| own().map(Arc::new))
}

/// Chooses a node that has the image, and the name to use there.
pub(super) fn choose_holder(
    proxy: &Proxy,
    image: &Image,
    reference: &str,
) -> Option<(Arc<Host>, String)> {
    let (node, name) = proxy
        .manager
        .view(|view| images::query_target(view, image, reference))?;
    Some((proxy.fleet.host(&node)?, name))
}

/// Returns the error when no node that is up has the image.
pub(super) fn unavailable_image_error(proxy: &Proxy, reference: &str) -> ApiError {
    let down = down(proxy);
    let manager = &proxy.manager;
    manager.view(|view| errors::unavailable_image_error(view, &down, reference))
}

/// Returns the error of a failed pull, extended if a down node has the image.
pub(super) fn explain_pull_error(proxy: &Proxy, reference: &str, failure: ApiError) -> ApiError {
    if resolve(proxy, reference).is_some() {
        return failure;
    }
    let down = down(proxy);
    let manager = &proxy.manager;
    manager.view(|view| errors::explain_pull_error(view, &down, reference, failure))
}

fn down(proxy: &Proxy) -> Vec<Down> {
    let hosts = proxy.fleet.by_name().into_iter();
    let down = hosts.filter_map(|host| Some((host.info.id, from_engine(host.ready().err()?))));
    down.collect()
}

pub(super) async fn unknown(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let error = unavailable_image_error(proxy, exchange.name());
    if error.status == StatusCode::SERVICE_UNAVAILABLE {
        return Err(error);
    }
    any_node::any_node(proxy, exchange).await
}

/// Joins `repository:tag`, or `repository@digest` if the tag is a digest.
pub(crate) fn joined(repository: &str, tag: &str) -> String {
    match tag {
        "" => repository.to_owned(),
        digest if digest.contains(':') => format!("{repository}@{digest}"),
        tag => format!("{repository}:{tag}"),
    }
}

/// Commits a tag that a node has just assigned, which makes it cluster-wide.
pub(crate) async fn commit_tag(
    proxy: &Proxy,
    host: &Host,
    name: &str,
    caller: &Caller,
) -> Result<(), ApiError> {
    let images = host.images();
    let Some(image) = tag_name(name).and_then(|tag| images.named(&tag)) else {
        return Ok(());
    };
    let pointed = proxy.manager.images.move_tag(name, &image.id, caller).await;
    pointed.map_err(from_manager)
}

//! Finds images missing from the inventory: the classic builder's intermediate images, which engines do not list, and
//! images just built through another manager.

use std::time::Duration;

use api_compat::images::inspect::identity;
use api_compat::images::reference::is_id_prefix;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, ListKind};
use flotilla_planner::view::images;
use futures_util::future::join_all;

use crate::Proxy;
use crate::forward::fan_out::{self, Part};
use crate::forward::nodes;

/// Timeout for the engines to look for an image.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up an unknown reference on the engines if it may be an ID, and records the nodes that have the image.
pub(crate) async fn discover(proxy: &Proxy, reference: &str) {
    let resolved = proxy.manager.images.find(reference);
    if resolved.is_none_or(|image| proxy.manager.images.is_substitute(reference, &image)) {
        proxy.fleet.until_listed().await;
    }
    if !proxy.manager.core.is_alone()
        && proxy
            .manager
            .view(|view| images::is_tag_ahead(view, reference))
    {
        list_again(proxy).await;
    }
    if !is_id_prefix(reference) || proxy.manager.images.find(reference).is_some() {
        return;
    }
    let call = EngineCall::get(Operation::ImageInspect.target(&[reference]));
    let parts = fan_out::send(nodes::up(proxy), &call, TIMEOUT).await;
    for Part { host, response } in parts.0 {
        let response = response
            .ok()
            .filter(|response| response.status.is_success());
        if let Some((id, created)) = response.and_then(|response| identity(&response.body)) {
            host.cache_unlisted_image(id, created);
        }
    }
}

/// Lists the images of all nodes.
async fn list_again(proxy: &Proxy) {
    let up = nodes::up(proxy);
    let lists = join_all(up.iter().map(|host| host.reread(ListKind::Images)));
    let _ = tokio::time::timeout(TIMEOUT, lists).await;
}

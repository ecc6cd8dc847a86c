//! `GET /images/{name}/get` and `/images/get`: images as one archive. Only a node that has all of them can write it. If
//! none has, the missing images are transferred to the node that has most.
//!
//! **Invariant**: a node that is lost before it sent anything is replaced. One that is lost later ends the archive with
//! an error, so that an incomplete archive never looks whole.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_engine::Host;
use flotilla_model::{Caller, NodeId};
use flotilla_planner::view::Image;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use super::{discover, repository, resolution};
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, Reply, from_manager};
use crate::forward::{any_node, forward, nodes, with_query};

/// Saves images from a node that has the cluster's own image of each name.
pub(super) async fn save(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let mut query = exchange.query()?;
    let requested: Vec<String> = match exchange.route.operation {
        Operation::ImageSave => vec![exchange.name().to_owned()],
        _ => query.all("names").map(str::to_owned).collect(),
    };
    let original_target = with_query(
        exchange.route.operation.target(&[exchange.name()]),
        exchange.raw_query(),
    );
    query.remove("names");
    for name in &requested {
        discover(proxy, name).await;
    }
    let names = each_image(proxy, &requested);
    let caller = exchange.peer.caller.clone();
    let mut lost = Lost::default();
    loop {
        let mut found = Vec::new();
        for name in &names {
            match resolution::resolve(proxy, name) {
                Some(image) => found.push((name, lost.without(&image))),
                None => return missing_image(proxy, exchange, name, lost).await,
            }
        }
        let Some((_, first)) = found.first() else {
            return any_node::any_node(proxy, exchange).await;
        };
        let has_all = |host: &&Arc<Host>| {
            let mut all = found.iter();
            all.all(|(name, image)| image.resolves_on(&host.images(), name))
        };
        let (host, target) = match proxy.fleet.hosts_of(&first.holders).iter().find(has_all) {
            Some(host) if names == requested => (Arc::clone(host), original_target.clone()),
            Some(host) => (Arc::clone(host), by_names(query.clone(), &names)),
            None => match best_holder(proxy, &found) {
                Some(host) => {
                    let gathered = gather(proxy, &host, &found, &caller).await;
                    match lost.record_result(&host, gathered) {
                        Some(names) => (host, by_names(query.clone(), &names)),
                        None => continue,
                    }
                }
                None => return Err(lost.error.unwrap_or_else(|| nodes::no_node_error(proxy))),
            },
        };
        let request = exchange.with_body(Bytes::new());
        if let Some(reply) = lost.record_result(&host, begin(&host, &target, request).await) {
            return Ok(reply);
        }
    }
}

/// Replaces each repository by the names of all its images, since each node may have only a part.
fn each_image(proxy: &Proxy, requested: &[String]) -> Vec<String> {
    if proxy.fleet.only().is_some() {
        return requested.to_vec();
    }
    let each = |name: &String| match repository::named(proxy, name) {
        Some(all) => all.tags.into_iter().chain(all.digests).collect(),
        None => vec![name.clone()],
    };
    requested.iter().flat_map(each).collect()
}

fn by_names(mut query: Query, names: &[String]) -> String {
    names.iter().for_each(|name| query.add("names", name));
    with_query(Operation::ImageSaveMany.target(&[]), &query.encode())
}

/// Returns the error for a name that no node has. Any engine can write it.
async fn missing_image(proxy: &Proxy, exchange: Exchange, name: &str, lost: Lost) -> Outcome {
    let error = resolution::unavailable_image_error(proxy, name);
    match lost.error {
        Some(lost) => Err(lost),
        None if error.status.is_server_error() => Err(error),
        None => any_node::any_node(proxy, exchange).await,
    }
}

/// The nodes that were lost before they sent anything, and the first one's error.
#[derive(Default)]
struct Lost {
    nodes: BTreeSet<NodeId>,
    error: Option<ApiError>,
}

impl Lost {
    /// Returns the image without the lost nodes among its holders.
    fn without(&self, image: &Image) -> Image {
        let mut image = image.clone();
        image.holders.retain(|node| !self.nodes.contains(node));
        image
    }

    /// Returns the node's result, or excludes the node and returns `None` if it failed.
    fn record_result<T>(&mut self, host: &Host, outcome: Result<T, ApiError>) -> Option<T> {
        match outcome {
            Ok(given) => Some(given),
            Err(error) => {
                tracing::info!(node = %host.info.name, error = error.message, "image save failed; trying another node");
                self.nodes.insert(host.info.id);
                self.error.get_or_insert(error);
                None
            }
        }
    }
}

/// Waits for the response's first frame, until which another node can take over. Error responses are returned as they
/// are.
async fn begin(host: &Arc<Host>, target: &str, request: Exchange) -> Outcome {
    let reply = forward(host, target, request).await?;
    if !reply.status().is_success() {
        return Ok(reply);
    }
    let nothing = |why: &str| {
        let node = &host.info.name;
        ApiError::unavailable(format!("node {node} sent no archive data: {why}"))
    };
    let (parts, mut body) = reply.into_parts();
    let first = match body.frame().await {
        Some(first) => first.map_err(|error| nothing(&error.to_string()))?,
        None => return Err(nothing("its response was empty")),
    };
    let whole = stream::iter([Ok(first)]).chain(BodyStream::new(body));
    let body = StreamBody::new(whole).boxed_unsync();
    Ok(Reply::from_parts(parts, body))
}

/// Returns the node that has most of the images.
fn best_holder(proxy: &Proxy, found: &[(&String, Image)]) -> Option<Arc<Host>> {
    let count = |host: &Arc<Host>| {
        let has = |(name, image): &&(&String, Image)| image.resolves_on(&host.images(), name);
        found.iter().filter(has).count()
    };
    let holders = found.iter();
    let holders = holders.flat_map(|(_, image)| proxy.fleet.hosts_of(&image.holders));
    holders.max_by_key(|host| count(host))
}

/// Transfers all of the images to the node. Returns their names there.
async fn gather(
    proxy: &Proxy,
    host: &Arc<Host>,
    found: &[(&String, Image)],
    caller: &Caller,
) -> Result<Vec<String>, ApiError> {
    let mut names = Vec::new();
    for (name, image) in found {
        let known_as = match image.id_on(&host.images()) {
            _ if image.resolves_on(&host.images(), name) => None,
            // The ID suffices if no tag would have to be moved for the name.
            Some(id) if image.tag.is_none() => Some(id),
            _ => {
                let transferred = proxy.manager.images.ensure_image(name, host, caller).await;
                transferred.map_err(from_manager)?
            }
        };
        names.push(known_as.unwrap_or_else(|| (*name).clone()));
    }
    Ok(names)
}

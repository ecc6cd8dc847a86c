//! Changes where managers reach a node's engine. The node keeps its ID, and with it all that it has.
//!
//! The leader checks the engine at the new endpoint and commits the change. Other managers follow the state
//! ([`watchers`](crate::nodes::watchers)).
//!
//! **Invariant**: the former endpoint is never contacted, and the new one is committed only if the node's own engine answers there.

use std::collections::BTreeMap;

use flotilla_model::{Endpoint, Node, NodeId};
use flotilla_planner::requests::nodes::admission::DesiredNode;
use flotilla_state::{Command, Refusal};
use futures_util::future::BoxFuture;

use super::Nodes;
use crate::Error;
use crate::nodes::registration::FIRST_SYNC_TIMEOUT;

impl Nodes {
    /// Gives a node another endpoint. Without `address`, an address that came from the former endpoint follows the new one.
    pub fn set_node_endpoint<'a>(
        &'a self,
        id: NodeId,
        endpoint: &'a Endpoint,
        address: Option<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let current = || {
                let node = self.core.cluster().node(id).cloned();
                node.ok_or(Error::Refused(Refusal::NoSuchNode { node: id }))
            };
            let name = current()?.name.clone();
            let facts = self.core.fleet.contact(endpoint, &name).await?;
            let joining = self.membership_lock.lock().await;
            let node = current()?;
            let known = node.engine.as_ref().map(|engine| engine.engine_id.as_str());
            check_same_engine(name.as_str(), known, &facts.engine_id)?;
            let address = address.or_else(|| address_at(&node, endpoint));
            let resolving = self.resolve_address(endpoint, address.as_deref(), None);
            let resolved = resolving.await;
            self.core
                .commit(Command::SetNodeEndpoint {
                    node: id,
                    endpoint: endpoint.to_string(),
                    address,
                })
                .await?;
            tracing::info!(node = %name, engine = endpoint.shown(), "node has a new endpoint");
            self.core.fleet.remove(&id).await;
            self.resume(id, &DesiredNode::at(endpoint.clone()), Ok(facts), resolved);
            self.core.fleet.set_join_error(endpoint, None);
            drop(joining);
            if let Some(host) = self.core.fleet.host(&id) {
                self.share_files_for(&host, &mut BTreeMap::new()).await;
            }
            let _ = tokio::time::timeout(FIRST_SYNC_TIMEOUT, self.until_ready(id)).await;
            Ok(())
        })
    }
}

fn check_same_engine(node: &str, known: Option<&str>, found: &str) -> Result<(), Error> {
    let why = match known {
        Some(known) if known == found => return Ok(()),
        Some(known) => format!(
            "it is another engine: its id is {found}, and that of {node} is {known}. To add it as a new node, use \
             `flotilla node add`"
        ),
        None => format!(
            "the engine id of {node} was never recorded: remove the node, and add the engine with `flotilla node add`"
        ),
    };
    Err(Error::Conflict(why))
}

/// Returns the node's address once it has this endpoint. An address that an operator chose stays.
fn address_at(node: &Node, endpoint: &Endpoint) -> Option<String> {
    let former = node.endpoint.parse::<Endpoint>().ok();
    let former = former.as_ref().and_then(Endpoint::published_address);
    let address = node.address.as_deref();
    let new = endpoint.published_address().filter(|_| address == former);
    new.or(address).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_planner::view::testing::{World, node};

    #[test]
    fn the_address_follows_the_endpoint_unless_it_was_chosen() {
        let world = World::new(1);
        let known = world.cluster.node(node(1)).expect("there");
        for (former, address, endpoint, expected) in [
            ("tcp://a:1", Some("a"), "tcp://b:1?tls=/tls", "b"),
            ("tcp://a:1", Some("192.0.2.1"), "tcp://b:1", "192.0.2.1"),
            ("unix:///sock", None, "ssh://me@b", "b"),
            ("ssh://me@a", Some("a"), "unix:///sock", "a"),
        ] {
            let node = Node {
                endpoint: former.to_owned(),
                address: address.map(str::to_owned),
                ..Node::clone(known)
            };
            let found = address_at(&node, &endpoint.parse().expect("an endpoint"));
            assert_eq!(found.as_deref(), Some(expected), "{former} to {endpoint}");
        }
    }
}

//! Network requests.

use fake_engine::checker::Action;
use fake_engine::checker::networks::NetworkAction;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Client, Reply, id, short};

impl Client {
    /// Creates a network.
    pub(crate) async fn create_network(&self, name: &str) -> Reply {
        let action = Action::Network(NetworkAction::Create {
            name: name.to_owned(),
        });
        let what = format!("network create {name}");
        let body = json!({ "Name": name });
        self.act(action, &what, Method::POST, "/networks/create", body)
            .await
    }

    /// Resolves a network name and removes the network by ID. Returns `None` if it is not found.
    pub(crate) async fn remove_network(&self, name: &str) -> Option<Reply> {
        let network = self.find_network(name).await?;
        let target = format!("/networks/{network}");
        let action = Action::Network(NetworkAction::Remove { network });
        let what = format!("network rm {name}");
        let removed = self.act(action, &what, Method::DELETE, &target, Value::Null);
        Some(removed.await)
    }

    /// Connects a container to a network.
    pub(crate) async fn connect(&self, network: &str, container: &str) -> Reply {
        let target = format!("/networks/{network}/connect");
        let what = format!("network connect {network} {}", short(container));
        let body = json!({ "Container": container });
        self.act(Action::Other, &what, Method::POST, &target, body)
            .await
    }

    /// Disconnects a container from a network. `id` identifies the container in the history.
    pub(crate) async fn disconnect(
        &self,
        network: &str,
        container: &str,
        id: &str,
        force: bool,
    ) -> Reply {
        let action = Action::Network(NetworkAction::Disconnect {
            container: id.to_owned(),
            network: network.to_owned(),
        });
        let target = format!("/networks/{network}/disconnect");
        let what = format!("network disconnect {network} {}", short(container));
        let body = json!({ "Container": container, "Force": force });
        self.act(action, &what, Method::POST, &target, body).await
    }

    /// Resolves a network name to its ID.
    pub(crate) async fn find_network(&self, name: &str) -> Option<String> {
        let target = format!("/networks/{name}");
        match self.send(Method::GET, &target, Value::Null).await {
            Reply::Received(StatusCode::OK, body) => id(&body),
            _ => None,
        }
    }
}

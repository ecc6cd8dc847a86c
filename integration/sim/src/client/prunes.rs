//! The prunes of a team. Each is recorded as a removal with an unknown outcome for every object that it may remove, so
//! the checker reports any other object that disappears.

use fake_engine::checker::Action;
use fake_engine::checker::networks::NetworkAction;
use fake_engine::checker::volumes::VolumeAction;
use http::Method;
use serde_json::Value;

use super::{Client, Reply, filter};

impl Client {
    /// Prunes containers. `own` has the IDs of those that it may remove.
    pub(crate) async fn prune_containers(&self, own: &[String]) -> Reply {
        for container in own.iter().cloned() {
            self.world.history.begin(Action::Remove { container });
        }
        self.prune("container prune", "/containers/prune").await
    }

    /// Prunes networks. `own` has the IDs of those that it may remove.
    pub(crate) async fn prune_networks(&self, own: &[String]) -> Reply {
        for network in own.iter().cloned() {
            let action = Action::Network(NetworkAction::Remove { network });
            self.world.history.begin(action);
        }
        self.prune("network prune", "/networks/prune").await
    }

    /// Prunes volumes, including named ones. It may remove only the one with this name.
    pub(crate) async fn prune_volumes(&self, name: String) -> Reply {
        self.world.note_seen(&self.world.volumes_named(&name));
        let action = Action::Volume(VolumeAction::Remove { name });
        self.world.history.begin(action);
        let target = format!("/volumes/prune?{}", filter("all", "true"));
        self.prune("volume prune", &target).await
    }

    async fn prune(&self, what: &str, target: &str) -> Reply {
        self.act(Action::Other, what, Method::POST, target, Value::Null)
            .await
    }
}

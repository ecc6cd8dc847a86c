//! What a client asks of volumes.

use http::Method;
use serde_json::{Value, json};

use super::{Answer, Client};
use crate::sim::checker::Action;
use crate::sim::checker::volumes::Asked;

impl Client {
    /// Creates a volume, or is told of the one that there is.
    pub(in crate::sim) async fn create_volume(&self, name: &str) -> Answer {
        let (body, what) = (json!({ "Name": name }), format!("volume create {name}"));
        let name = name.to_owned();
        let action = Action::Volume(Asked::Create { name });
        self.act(action, &what, Method::POST, "/volumes/create", body)
            .await
    }

    /// Removes a volume.
    pub(in crate::sim) async fn remove_volume(&self, name: &str, force: bool) -> Answer {
        let target = format!("/volumes/{name}?force={force}");
        let (what, there) = (format!("volume rm {name}"), self.world.volumes_called(name));
        self.world.note_seen(&there);
        let name = name.to_owned();
        let action = Action::Volume(Asked::Remove { name });
        let removed = self.act(action, &what, Method::DELETE, &target, Value::Null);
        let removed = removed.await;
        if removed.is(204) {
            self.world.note_removed(there);
        }
        removed
    }
}

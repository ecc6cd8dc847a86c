//! Volume requests.

use fake_engine::checker::Action;
use fake_engine::checker::volumes::VolumeAction;
use http::Method;
use serde_json::{Value, json};

use super::{Client, Reply};

impl Client {
    /// Creates a volume unless it exists.
    pub(crate) async fn create_volume(&self, name: &str) -> Reply {
        self.create_labelled_volume(name, None).await
    }

    /// The same with labels.
    pub(crate) async fn create_labelled_volume(&self, name: &str, labels: Option<Value>) -> Reply {
        let mut body = json!({ "Name": name });
        let what = format!("volume create {name}");
        if let Some(labels) = labels {
            body["Labels"] = labels;
        }
        let name = name.to_owned();
        let action = Action::Volume(VolumeAction::Create { name });
        self.act(action, &what, Method::POST, "/volumes/create", body)
            .await
    }

    /// Removes a volume.
    pub(crate) async fn remove_volume(&self, name: &str, force: bool) -> Reply {
        let target = format!("/volumes/{name}?force={force}");
        let what = format!("volume rm {name}");
        let there = self.world.volumes_named(name);
        self.world.note_seen(&there);
        let name = name.to_owned();
        let action = Action::Volume(VolumeAction::Remove { name });
        let removed = self.act(action, &what, Method::DELETE, &target, Value::Null);
        let removed = removed.await;
        if removed.is(204) {
            self.world.note_removed(there);
        }
        removed
    }
}

//! Image requests.

use fake_engine::checker::Action;
use fake_engine::checker::images::ImageAction;
use http::{Method, StatusCode};
use serde_json::Value;

use super::{Client, Reply, id};

impl Client {
    /// Tags `source`, whose image ID is `image`, as `name`.
    pub(crate) async fn tag(&self, source: &str, image: &str, name: &str) -> Reply {
        let action = Action::Image(ImageAction::Tag {
            name: name.to_owned(),
            image: image.to_owned(),
        });
        let (repo, tag) = name.split_once(':').unwrap_or((name, "latest"));
        let target = format!("/images/{source}/tag?repo={repo}&tag={tag}");
        let what = format!("tag {source} {name}");
        self.act(action, &what, Method::POST, &target, Value::Null)
            .await
    }

    /// Removes a tag, and the image if that was its last tag.
    pub(crate) async fn remove_image(&self, name: &str, force: bool) -> Reply {
        let target = format!("/images/{name}?force={force}");
        let what = format!("rmi {name}");
        let name = name.to_owned();
        let action = Action::Image(ImageAction::Remove { name });
        self.act(action, &what, Method::DELETE, &target, Value::Null)
            .await
    }

    /// Resolves an image name to its ID.
    pub(crate) async fn find_image(&self, name: &str) -> Option<String> {
        let target = format!("/images/{name}/json");
        match self.send(Method::GET, &target, Value::Null).await {
            Reply::Received(StatusCode::OK, body) => id(&body),
            _ => None,
        }
    }
}

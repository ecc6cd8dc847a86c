//! Image requests.

use api_compat::images::reference::ImageRef;
use bollard::query_parameters::TagImageOptions;

use super::{Name, Pending};
use crate::Host;

impl Host {
    /// Adds a tag to an image.
    pub fn tag_image(&self, image: Name<'_>, name: Option<ImageRef>) -> Pending<'_, ()> {
        let options = name.map(|name| TagImageOptions {
            repo: Some(name.familiar_name()),
            tag: Some(name.tag.unwrap_or_else(|| "latest".to_owned())),
        });
        self.modify(image, |docker, id| async move {
            docker.tag_image(&id, options).await
        })
    }
}

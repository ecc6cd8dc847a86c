//! Image requests.

use api_compat::images::reference::ImageRef;
use bollard::query_parameters::{RemoveImageOptions, TagImageOptions};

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

    /// Removes an unused image and its untagged parents.
    pub fn remove_image(&self, image: Name<'_>) -> Pending<'_, ()> {
        self.remove_image_with(image, false, false)
    }

    /// Removes an image or a tag, with the options of `docker image rm`.
    pub fn remove_image_with(
        &self,
        image: Name<'_>,
        force: bool,
        noprune: bool,
    ) -> Pending<'_, ()> {
        let options = RemoveImageOptions {
            force,
            noprune,
            platforms: None,
        };
        self.modify(image, |docker, id| async move {
            match docker.remove_image(&id, Some(options), None).await {
                // The status was a success. Go encodes an empty list of records as `null`, which bollard rejects.
                Err(bollard::errors::Error::JsonDataError { .. }) => Ok(()),
                result => result.map(drop),
            }
        })
    }
}

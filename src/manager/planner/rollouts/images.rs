//! Finds the former images of a stack's services. A spec names its image by a tag, which a build or a pull may have moved.

use api_compat::protocol::error::ApiError;
use api_compat::swarm::stored_spec;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::ServiceId;
use flotilla_state::projects::{Awaited, Rollout};

use super::missing_image;
use crate::revisions::SavedService;
use crate::view::{OriginalImage, View, images};

/// The docker CLI keeps a service's image if this label names the one in the stack's file.
const FILE_IMAGE: &str = "com.docker.stack.image";

/// Returns the specs that a failure has to restore instead of the stored ones, to get the images that their tasks had.
pub fn pinned_specs(view: &View<'_>, rollout: &Rollout) -> Vec<(ServiceId, String)> {
    let pinned = |(id, awaited): (&ServiceId, &Awaited)| {
        let before = awaited
            .before
            .as_ref()
            .filter(|before| before.version != awaited.version)?;
        let tasks = view
            .cluster
            .tasks_of(*id)
            .filter(|task| task.spec_version == before.version && task.ran_at.is_some());
        // A task that was restarted after the tag had moved may have failed for that reason.
        let found = tasks.filter_map(|task| {
            Some((
                task.state != TaskState::Failed,
                task.number,
                view.container_of_task(task)?.image()?.1,
            ))
        });
        match former_image(
            view,
            &before.read().ok()?.task.container.image,
            &found.max()?.2,
        ) {
            OriginalImage::ById(image) => Some((*id, with_image_id(&before.text, &image).ok()?)),
            OriginalImage::ByName | OriginalImage::Missing => None,
        }
    };
    rollout.awaited.iter().filter_map(pinned).collect()
}

/// Returns a saved spec, with the ID of its image if the tag has moved since.
pub(super) fn restored_spec(
    view: &View<'_>,
    name: &str,
    saved: &SavedService,
) -> Result<String, ApiError> {
    match saved
        .image_id
        .as_ref()
        .map(|id| former_image(view, &saved.image, id))
    {
        None | Some(OriginalImage::ByName) => Ok(saved.spec.clone()),
        Some(OriginalImage::ById(id)) => with_image_id(&saved.spec, &id),
        Some(OriginalImage::Missing) => Err(missing_image(name, saved)),
    }
}

/// Returns true if a service has an image other than a saved one, because its tag has moved.
pub(super) fn has_other_image(
    view: &View<'_>,
    current: &SavedService,
    saved: &SavedService,
) -> bool {
    let is_moved =
        |id: &String| !matches!(former_image(view, &saved.image, id), OriginalImage::ByName);
    current.image_id != saved.image_id && saved.image_id.as_ref().is_some_and(is_moved)
}

fn former_image(view: &View<'_>, name: &str, id: &str) -> OriginalImage {
    if name.contains('@') || name.starts_with("sha256:") {
        return OriginalImage::ByName;
    }
    images::original_image(view, name, id)
}

fn with_image_id(spec: &str, id: &str) -> Result<String, ApiError> {
    stored_spec::with_label(&stored_spec::with_image(spec, id)?, FILE_IMAGE, Some(id))
}

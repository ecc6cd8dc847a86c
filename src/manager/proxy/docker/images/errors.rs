//! Errors for images that no live node has.
//!
//! **Invariant**: an image that exists only on a down node is never reported as missing.

use api_compat::images::reference::ImageRef;
use api_compat::protocol::error::ApiError;
use flotilla_model::NodeId;
use flotilla_planner::view::View;

/// A node that is down, and the error of a request to it.
pub(super) type Down = (NodeId, ApiError);

/// Returns the error for an image that no live node has, naming a down node that had it, if any.
pub(super) fn unavailable_image_error(view: &View<'_>, down: &[Down], reference: &str) -> ApiError {
    match down_holder(view, down, reference) {
        Some(down) => ApiError {
            message: format!("image {reference} is on no other node: {}", down.message),
            status: down.status,
        },
        None => no_such_image(reference),
    }
}

/// Extends a pull error if a down node has the image. Clients pull when a create finds no image. The image may not be
/// in any registry, so the registry's error alone would mislead.
pub(super) fn explain_pull_error(
    view: &View<'_>,
    down: &[Down],
    reference: &str,
    failure: ApiError,
) -> ApiError {
    match down_holder(view, down, reference) {
        Some(down) => ApiError {
            message: format!(
                "{}; the cluster's own image of this name is on no other node: {}",
                failure.message, down.message
            ),
            ..failure
        },
        None => failure,
    }
}

/// Returns the error of a node that is down and had the image.
fn down_holder<'a>(view: &View<'_>, down: &'a [Down], reference: &str) -> Option<&'a ApiError> {
    let has_it = |node: NodeId| {
        let node = view.inventory.node(node);
        node.is_some_and(|node| node.images.find(reference).is_some())
    };
    let holder = down.iter().find(|(node, _)| has_it(*node));
    holder.map(|(_, error)| error)
}

/// Returns the engine's error for an unknown name.
pub(super) fn no_such_image(reference: &str) -> ApiError {
    let shown = ImageRef::parse(reference).map(|name| name.or_latest().familiar());
    ApiError::not_found(format!(
        "No such image: {}",
        shown.as_deref().unwrap_or(reference)
    ))
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use flotilla_planner::view::testing::{World, node};

    #[test]
    fn an_image_of_a_node_that_is_down_is_not_missing() {
        let world = World::with_images(&["aa=it:1", "bb=own:1"]);
        let down = [(node(2), ApiError::unavailable("host2 is down"))];
        let found = |reference| world.view(|view| unavailable_image_error(view, &down, reference));
        let lost = found("own:1");
        assert_eq!(lost.status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(
            lost.message,
            "image own:1 is on no other node: host2 is down"
        );
        assert_eq!(found("it").message, "No such image: it:latest");
        let pulled = |reference| {
            let failure = ApiError::not_found("no such repository");
            world.view(|view| explain_pull_error(view, &down, reference, failure))
        };
        let both = "no such repository; the cluster's own image of this name is on no other node: host2 is down";
        assert_eq!(pulled("own:1").message, both);
        assert_eq!(pulled("it:1").message, "no such repository");
    }
}

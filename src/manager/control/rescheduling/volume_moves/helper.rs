//! Helper containers, through which an engine reads and writes volumes as archives.
//!
//! A helper has an empty image and mounts its volumes at `/0`, `/1` and so on. A label hides it from lists. A deferred
//! job removes it after the move, even if the manager fails.
//!
//! **Invariant**: a helper is never started.

use std::collections::BTreeSet;
use std::time::Duration;

use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::internal_objects::is_helper;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use flotilla_engine::{Error, Host, Removal};
use flotilla_model::{ContainerId, RequestId};

use crate::engine_calls::create_helper;
use crate::images::moved_tags::import_empty_image;

/// Timeout for creating or removing a helper.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What a helper may do with its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Creates a helper for the volumes of a move.
pub(super) async fn create_on_engine(
    host: &Host,
    id: RequestId,
    volumes: &BTreeSet<String>,
    access: Access,
) -> Result<ContainerId, Error> {
    let image = import_empty_image(host, None).await?;
    let mounts = volumes.iter().enumerate().map(|(number, volume)| {
        serde_json::json!({
            "Type": "volume",
            "Source": volume,
            "Target": format!("/{number}"),
            "ReadOnly": access == Access::Read,
            "VolumeOptions": {"NoCopy": true},
        })
    });
    let body = serde_json::json!({
        "Image": image,
        "Cmd": ["-"],
        "Labels": {labels::HELPER: id},
        "HostConfig": {"NetworkMode": "none", "Mounts": mounts.collect::<Vec<_>>()},
    });
    in_time(host, create_helper(host, body.to_string().into())).await
}

/// Removes the helpers of an engine that copy volumes, except those of the moves in `needed`.
pub(super) async fn remove_all(host: &Host, needed: &BTreeSet<String>) -> Result<(), Error> {
    let listed = in_time(host, host.list_containers(Some(labels::HELPER))).await?;
    let listed = View::parse(&listed).map_err(|why| host.client.invalid_response(why))?;
    for item in listed.elements() {
        let head = ItemFields::of(item);
        // Helpers of tasks have other IDs.
        let id = head.label(labels::HELPER);
        let is_left = id.is_some_and(|id| id.parse::<RequestId>().is_ok() && !needed.contains(id));
        if is_left && is_helper(item) {
            in_time(host, host.remove_container(&head.id, Removal::Force)).await?;
            // Another helper may have the same image, which is then removed with that one.
            let _ = in_time(host, host.remove_image(&head.image_id)).await;
        }
    }
    Ok(())
}

pub(super) async fn in_time<T>(
    host: &Host,
    sending: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    host.within(TIMEOUT, sending).await
}

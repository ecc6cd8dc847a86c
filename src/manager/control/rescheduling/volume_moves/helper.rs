//! The [helper containers](crate::helper_container) of volume moves.
//!
//! A helper has an empty image and mounts its volumes at `/0`, `/1` and so on. A deferred job
//! removes it after the move, even if the manager fails. [`super::collection`] removes one that is created later still.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Error, Host, Removal};
use flotilla_model::RequestId;

use crate::helper_container::HelperContainer;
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
    host: &Arc<Host>,
    id: RequestId,
    volumes: &BTreeSet<String>,
    access: Access,
) -> Result<HelperContainer, Error> {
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
    let host_config = serde_json::json!({"Mounts": mounts.collect::<Vec<_>>()});
    in_time(
        host,
        HelperContainer::create(host, &image, &id.to_string(), host_config),
    )
    .await
}

/// Removes the helpers of an engine that copy volumes, except those of the moves that need them. `is_needed` is asked
/// after the helpers are listed, so it knows every move that has one.
pub(super) async fn remove_all(
    host: &Host,
    is_needed: impl Fn(RequestId) -> bool,
) -> Result<(), Error> {
    for helper in in_time(host, HelperContainer::list(host, None)).await? {
        // The helpers of tasks and uploads have other labels.
        if helper.label.parse().is_ok_and(|id| !is_needed(id)) {
            in_time(host, host.remove_container(&helper.id, Removal::Force)).await?;
            // Another helper may have the same image, which is then removed with that one.
            let _ = in_time(host, host.remove_image(&helper.image)).await;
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

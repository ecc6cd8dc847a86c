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
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use bytes::Bytes;
use flotilla_engine::{EngineCall, Error, Host};
use flotilla_model::{ContainerId, RequestId};

use crate::containers::engine_create::created;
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
    let call = EngineCall::post("/containers/create", Some(Bytes::from(body.to_string())));
    let reply = in_time(host, host.ask(call)).await?;
    created(&reply).ok_or_else(|| Error::InvalidResponse {
        node: host.info.name.clone(),
        why: "its create response has no container ID".to_owned(),
    })
}

/// Removes the helpers of an engine that copy volumes, except those of the moves in `needed`.
pub(super) async fn remove_all(host: &Host, needed: &BTreeSet<String>) -> Result<(), Error> {
    let mut filters = Filters::default();
    filters.add("label", labels::HELPER);
    let mut query = Query::default();
    query.set("all", "1");
    query.set("filters", &filters.to_json());
    let list = EngineCall::get(format!("/containers/json?{}", query.encode()));
    let listed = in_time(host, host.ask(list)).await?;
    let invalid = |error: api_compat::json::view::Malformed| Error::InvalidResponse {
        node: host.info.name.clone(),
        why: error.to_string(),
    };
    for item in View::parse(&listed.body).map_err(invalid)?.elements() {
        let head = ItemFields::of(item);
        // Helpers of tasks have other IDs.
        let id = head.label(labels::HELPER);
        let is_left = id.is_some_and(|id| id.parse::<RequestId>().is_ok() && !needed.contains(id));
        if is_left && is_helper(item) {
            gone(in_time(host, host.ask(removal(&head.id))).await)?;
            // Another helper may have the same image, which is then removed with that one.
            let image = EngineCall::delete(format!("/images/{}", head.image_id));
            let _ = in_time(host, host.ask(image)).await;
        }
    }
    Ok(())
}

fn removal(container: &str) -> EngineCall {
    EngineCall::delete(format!("/containers/{container}?force=1"))
}

/// Treats a missing object as successfully removed.
pub(super) fn gone<T>(removed: Result<T, Error>) -> Result<(), Error> {
    match removed {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

pub(super) async fn in_time<T>(
    host: &Host,
    sending: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    host.within(TIMEOUT, sending).await
}

//! Refreshes a node's images, in full or incrementally.
//!
//! An engine with containerd's image store takes 10 to 30 ms per listed image, but emits an event for every change. Its
//! images are therefore listed once per session, and afterwards inspected individually. Other engines list all images
//! faster than they inspect one, and emit fewer events.
//!
//! | trigger | requests |
//! | --- | --- |
//! | an event, or a change by the manager | inspect the image |
//! | a caller needs a current list | get the engine's time and the events up to it; inspect their images |
//! | more than [`MAX_INSPECTED_IMAGES`], or a failed read | list all images |
//!
//! [`crate::stale_images`] tracks which images to read.
//!
//! **Invariant**: a failed incremental refresh falls back to a full one.

use std::collections::BTreeSet;

use api_compat::json::view::View;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use flotilla_model::inventory::{FoundImages, ImageInspect};
use http::StatusCode;
use jiff::Timestamp;

use crate::call::EngineCall;
use crate::error::Error;
use crate::host::{Host, ListKind};
use crate::past_events::past_events;
use crate::reads::{read_list, with_timeout};
use crate::stale_images::{EventKey, ImageRead, ImageRef, key, unresolved_names};

/// With more stale images than this, the full list is read instead.
const MAX_INSPECTED_IMAGES: usize = 32;

/// Refreshes the host's images. Returns the events that this read covered before the stream delivered them.
pub(super) async fn read_images(host: &Host, task: ImageRead) -> Result<Vec<EventKey>, Error> {
    if !task.all && host.facts().has_image_events() {
        match read_incrementally(host, task).await {
            Err(error) if !error.is_transient() => {
                tracing::debug!(%error, "falling back to a full image refresh");
            }
            done => return done,
        }
    }
    read_list(host, ListKind::Images).await.map(|()| Vec::new())
}

async fn read_incrementally(host: &Host, task: ImageRead) -> Result<Vec<EventKey>, Error> {
    let mut touched = task.touched;
    let mut ahead = Vec::new();
    if let Some((since, received)) = task.missed {
        for (key, image) in missed(host, since).await? {
            if !received.contains(&key) {
                touched.push(image);
                ahead.push(key);
            }
        }
    }
    let ids: BTreeSet<_> = touched
        .iter()
        .filter_map(|image| image.id.clone())
        .collect();
    if ids.len() > MAX_INSPECTED_IMAGES {
        read_list(host, ListKind::Images).await?;
        return Ok(ahead);
    }
    let mut found = inspect_images(host, ids).await?;
    let (names, pulled) = unresolved_names(touched, &host.images(), &found);
    let by_name = inspect_images(host, names).await?;
    found.nameless.extend(by_name.nameless);
    let is_new = |id: &String| !found.present.contains(id) && !by_name.present.contains(id);
    inspect_images(
        host,
        found
            .nameless
            .iter()
            .filter(|id| is_new(id))
            .cloned()
            .collect(),
    )
    .await?;
    inspect_images(host, pulled).await?;
    Ok(ahead)
}

/// Inspects images by name or ID, and stores the results in the host.
async fn inspect_images(host: &Host, references: BTreeSet<String>) -> Result<FoundImages, Error> {
    let mut inspects = Vec::new();
    for reference in references {
        let target = Operation::ImageInspect.target(&[&reference]);
        let call = EngineCall::get(format!("{target}?manifests=1"));
        let reply = with_timeout(host, host.client.call(call)).await?;
        let inspected = match reply.status {
            StatusCode::NOT_FOUND => None,
            status if status.is_success() => Some(reply.body),
            status => {
                return Err(Error::Refused {
                    node: host.info.name.clone(),
                    status,
                    message: reply.message(),
                });
            }
        };
        inspects.push(ImageInspect {
            reference,
            inspected,
        });
    }
    if inspects.is_empty() {
        return Ok(FoundImages::default());
    }
    let found = host.apply_image_inspects(&inspects);
    found.map_err(|error| host.client.invalid_response(error))
}

/// Fetches the image events from `since` to the engine's current time. The stream is not enough: it lags, and never
/// signals that it has caught up.
async fn missed(host: &Host, since: i64) -> Result<Vec<(EventKey, ImageRef)>, Error> {
    let info = with_timeout(host, host.client.call_checked(EngineCall::get("/info"))).await?;
    let invalid_response = |error: &dyn std::fmt::Display| host.client.invalid_response(error);
    let info = View::parse(&info.body).map_err(|error| invalid_response(&error))?;
    let now: Timestamp = info
        .text_of("SystemTime")
        .parse()
        .map_err(|error| invalid_response(&error))?;
    let now = i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX);
    let mut filters = Filters::default();
    filters.add("type", "image");
    let mut query = Query::default();
    query.set("filters", &filters.to_json());
    past_events(host, query, (since, now), |event| {
        (key(event), ImageRef::by(event))
    })
    .await
}

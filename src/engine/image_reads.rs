//! Reads a node's images again: all of them, or only those that were touched.
//!
//! An engine with containerd's image store needs 10 to 30 ms for each image that it lists, but sends an event for every
//! change. So it lists its images once per session. After that, only the images named by an event or by one of the
//! manager's changes are inspected. Other engines list all images in less time than one inspect takes, and send fewer
//! events.
//!
//! | reason to read | request to the engine |
//! | --- | --- |
//! | an event, or a change by the manager | an inspect of the image |
//! | a caller that needs everything up to now | its clock, and the events until then; an inspect of each image in them |
//! | more than [`SINGLY_MAX`], or a read that failed | the list |
//!
//! `images_due.rs` decides which are read.
//!
//! **Invariant**: if an image cannot be read singly, all are read.

use std::collections::BTreeSet;

use api_compat::event::Event;
use api_compat::filters::Filters;
use api_compat::json_view::View;
use api_compat::query::Query;
use api_compat::route::Operation;
use flotilla_model::inventory::{FoundImages, Look};
use http::StatusCode;
use jiff::Timestamp;

use crate::call::EngineCall;
use crate::error::Error;
use crate::host::{Host, ListKind};
use crate::reads::{in_time, read_list};
use crate::stale_images::{Key, Task, Touched, key, names_left};

/// With more touched images than this, the list is read instead.
const SINGLY_MAX: usize = 32;

/// Reads images again and stores them in the host. Returns the events that were covered by this read before the stream
/// delivered them.
pub(super) async fn read_images(host: &Host, task: Task) -> Result<Vec<Key>, Error> {
    if !task.all && host.facts().tells_of_each_image() {
        match read_singly(host, task).await {
            Err(error) if !error.is_transient() => {
                tracing::debug!(%error, "images are read all at once");
            }
            done => return done,
        }
    }
    read_list(host, ListKind::Images).await.map(|()| Vec::new())
}

async fn read_singly(host: &Host, task: Task) -> Result<Vec<Key>, Error> {
    let mut touched = task.touched;
    let mut ahead = Vec::new();
    if let Some((since, heard)) = task.missed {
        for (key, image) in missed(host, since).await? {
            if !heard.contains(&key) {
                touched.push(image);
                ahead.push(key);
            }
        }
    }
    let ids: BTreeSet<_> = touched
        .iter()
        .filter_map(|image| image.id.clone())
        .collect();
    if ids.len() > SINGLY_MAX {
        read_list(host, ListKind::Images).await?;
        return Ok(ahead);
    }
    let mut found = look(host, ids).await?;
    let (names, pulled) = names_left(touched, &host.images(), &found);
    let by_name = look(host, names).await?;
    found.nameless.extend(by_name.nameless);
    let is_new = |id: &String| !found.there.contains(id) && !by_name.there.contains(id);
    look(
        host,
        found
            .nameless
            .iter()
            .filter(|id| is_new(id))
            .cloned()
            .collect(),
    )
    .await?;
    look(host, pulled).await?;
    Ok(ahead)
}

/// Inspects images by name or id, and stores the results in the host.
async fn look(host: &Host, references: BTreeSet<String>) -> Result<FoundImages, Error> {
    let mut looks = Vec::new();
    for reference in references {
        let target = Operation::ImageInspect.target(&[&reference]);
        let call = EngineCall::get(format!("{target}?manifests=1"));
        let reply = in_time(host, host.client.call(call)).await?;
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
        looks.push(Look {
            reference,
            inspected,
        });
    }
    if looks.is_empty() {
        return Ok(FoundImages::default());
    }
    let found = host.show_looks(&looks);
    found.map_err(|error| host.client.invalid_response(error))
}

/// Asks for the image events from `since` until the engine's present time. The stream alone does not suffice: it delivers
/// events late, and never says that it is complete.
async fn missed(host: &Host, since: i64) -> Result<Vec<(Key, Touched)>, Error> {
    let info = in_time(host, host.client.ask(EngineCall::get("/info"))).await?;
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
    query.set("since", &seconds(since));
    query.set("until", &seconds(now));
    query.set("filters", &filters.to_json());
    let call = EngineCall::get(format!("/events?{}", query.encode()));
    let told = in_time(host, host.client.ask(call)).await?.body;
    let lines = told.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines
        .filter(|line| !line.is_empty())
        .map(|line| {
            let event = Event::parse(line).map_err(|error| invalid_response(&error))?;
            Ok((key(&event), Touched::by(&event)))
        })
        .collect()
}

/// Formats a time for engines. They take zero for no time at all.
fn seconds(nanos: i64) -> String {
    let nanos = nanos.max(1);
    format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}

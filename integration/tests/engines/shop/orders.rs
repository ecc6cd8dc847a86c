//! Compares the orders that the shop has with those that its customers have placed.
//!
//! **Invariant**: an order changes only in a step that expects the loss of its time. A lost order does not return either.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use integration::web::curl;
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use super::customers::Request;

/// An order as the shop lists it.
#[derive(Debug, Deserialize)]
pub(super) struct Row {
    pub(super) customer: String,
    design: String,
    state: String,
    checksum: String,
    pub(super) taken_by: u32,
    pub(super) processed_by: Option<u32>,
}

/// What the shop has of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    /// A row whose upload is missing or differs, or for which the worker has not recorded the upload's checksum.
    Damaged,
    Whole,
}

/// What earlier audits have found, by customer.
#[derive(Default)]
pub(super) struct Orders(BTreeMap<String, Found>);

/// Returns the shop's orders.
pub(super) fn list(shop: &str) -> Result<Vec<Row>> {
    Ok(serde_json::from_str(&curl(&format!("-f {shop}/orders"))?)?)
}

/// Fails if the worker has yet to process the order of one of these requests.
pub(super) fn ensure_processed(rows: &[Row], requests: &[Request]) -> Result<()> {
    let waiting = rows.iter().filter(|row| row.state == "received");
    for row in waiting {
        let is_due = requests.iter().any(|it| it.customer == row.customer);
        ensure!(!is_due, "the worker has not processed {row:?}");
    }
    Ok(())
}

impl Orders {
    /// Checks the row and the upload of each request, and returns the number of acknowledged orders that are newly lost.
    pub(super) fn audit(
        &mut self,
        shop: &str,
        rows: &[Row],
        requests: &[Request],
        loss: Option<&Range<Instant>>,
    ) -> Result<usize> {
        let mut by_customer = BTreeMap::new();
        for row in rows {
            let twin = by_customer.insert(&row.customer, row);
            ensure!(twin.is_none(), "an order exists twice: {row:?}, {twin:?}");
        }
        let downloads = tempfile::tempdir()?;
        let urls = rows.iter().map(|it| format!(" {shop}/media/{}", it.design));
        curl(&format!(
            "--fail-early --remote-name-all --output-dir '{}'{}",
            downloads.path().display(),
            String::from_iter(urls)
        ))?;

        let mut lost = 0;
        for request in requests {
            let row = by_customer.get(&request.customer);
            let found = match row {
                Some(row) => inspect(row, request, downloads.path())?,
                None => Found::Nothing,
            };
            let acknowledged = request.failure.is_none().then_some(Found::Whole);
            let earlier = self.0.insert(request.customer.clone(), found);
            let before = earlier.or(acknowledged);
            let may_be_lost =
                loss.is_some_and(|it| it.start <= request.ended && request.sent <= it.end);
            ensure!(
                is_allowed(before, found, may_be_lost),
                "an order was {before:?}, and is now {found:?}: {request:?}, {row:?}"
            );
            let was_whole = acknowledged.is_some() && before == acknowledged;
            lost += usize::from(was_whole && found != Found::Whole);
        }
        Ok(lost)
    }
}

fn inspect(row: &Row, request: &Request, downloads: &Path) -> Result<Found> {
    let uploaded = fs::read(&request.design)?;
    let name = row.design.trim_start_matches("designs/");
    let downloaded = fs::read(downloads.join(name))?;
    let checksum = digest(&SHA256, &uploaded);
    let checksum = String::from_iter(checksum.as_ref().iter().map(|it| format!("{it:02x}")));
    let is_whole = downloaded == uploaded && row.state == "processed" && row.checksum == checksum;
    Ok(if is_whole {
        Found::Whole
    } else {
        Found::Damaged
    })
}

/// `before` is `None` for a new request that has failed, which the shop may or may not have carried out.
fn is_allowed(before: Option<Found>, found: Found, may_be_lost: bool) -> bool {
    match before {
        None => found != Found::Damaged || may_be_lost,
        Some(Found::Nothing) => found == Found::Nothing,
        Some(before) => found == before || may_be_lost,
    }
}

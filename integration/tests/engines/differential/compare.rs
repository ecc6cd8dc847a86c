//! Compares two responses.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use integration::wire::{RawResponse, frames};
use serde_json::value::RawValue;

use crate::differential::allowances::{self, Allowance};

/// A request, for the report of differences and for the allowances.
#[derive(Debug, Clone)]
pub(crate) struct TestRequest {
    pub(crate) method: String,
    /// The path without the version, with the query.
    pub(crate) path: String,
    pub(crate) version: Option<(u32, u32)>,
    pub(crate) body: String,
}

impl TestRequest {
    /// Reads `METHOD path body`.
    pub(crate) fn parse(line: &str, version: Option<(u32, u32)>) -> Self {
        let mut words = line.splitn(3, ' ');
        let mut word = || words.next().unwrap_or_default().to_owned();
        Self {
            method: word(),
            path: word(),
            version,
            body: word(),
        }
    }

    pub(crate) fn target(&self) -> String {
        match self.version {
            Some((major, minor)) => format!("/v{major}.{minor}{}", self.path),
            None => self.path.clone(),
        }
    }
}

/// Collects the differences and the allowances that were needed.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    compared: usize,
    differences: Vec<String>,
    needed: BTreeMap<&'static str, usize>,
}

impl Verdict {
    /// Compares our response with those of the engine before and after. It may agree with either.
    pub(crate) fn judge(
        &mut self,
        test_request: &TestRequest,
        actual: &RawResponse,
        reference: &[RawResponse],
    ) {
        self.compared += 1;
        let mut first = None;
        for reference in reference {
            let mut one = actual.clone();
            let mut other = reference.clone();
            let needed = level(test_request, &mut one, &mut other);
            match difference(&one, &other) {
                None => {
                    for name in needed {
                        *self.needed.entry(name).or_default() += 1;
                    }
                    return;
                }
                Some(difference) => first = first.or(Some(difference)),
            }
        }
        let what = first.unwrap_or_default();
        self.differences.push(format!(
            "{} {} {}\n{what}",
            test_request.method,
            test_request.target(),
            test_request.body
        ));
    }

    /// Fails if there are differences. The error lists all of them.
    pub(crate) fn finish(self, expected: &[&str]) -> Result<()> {
        println!(
            "{} answers compared; allowances needed: {:?}",
            self.compared, self.needed
        );
        ensure!(
            self.differences.is_empty(),
            "{} of {} answers differ:\n{}",
            self.differences.len(),
            self.compared,
            self.differences.join("\n\n")
        );
        let unneeded: Vec<_> = expected
            .iter()
            .filter(|name| !self.needed.contains_key(*name))
            .collect();
        ensure!(
            unneeded.is_empty(),
            "allowances that nothing needs: {unneeded:?}"
        );
        Ok(())
    }
}

/// Applies every allowance to both responses. Returns those that had an effect.
fn level(
    test_request: &TestRequest,
    actual: &mut RawResponse,
    reference: &mut RawResponse,
) -> Vec<&'static str> {
    for response in [&mut *actual, &mut *reference] {
        always(test_request, response);
    }
    let mut needed = Vec::new();
    for Allowance { name, apply, .. } in allowances::LIST {
        let before = (actual.clone(), reference.clone());
        apply(test_request, actual, reference);
        if before != (actual.clone(), reference.clone()) {
            needed.push(*name);
        }
    }
    needed
}

/// Removes what differs even between two responses of one engine.
fn always(test_request: &TestRequest, response: &mut RawResponse) {
    // Engines list these in random order.
    if test_request.path.ends_with("/changes") || test_request.path.starts_with("/networks") {
        sort_items(response);
    }
    // Output and error output are two streams, so the order of their lines is random.
    if let Ok(mut parts) = frames(&response.body)
        && parts.iter().any(|(stream, _)| *stream == 2)
    {
        parts.sort_by_key(|(stream, _)| *stream);
        response.body = format!("{parts:?}").into_bytes();
    }
    // The error of a failed DNS lookup contains its random source port.
    if let Ok(text) = std::str::from_utf8(&response.body)
        && let Some(at) = text.find(": read udp ")
        && let Some(end) = text[at..].find("->")
    {
        let text = format!("{}{}", &text[..at], &text[at + end..]);
        response.body = text.into_bytes();
    }
    response.headers.retain(|(name, _)| name != "date");
    // The framing of a body concerns only one connection. Both bodies were read to the end.
    response.headers.retain(|(name, _)| {
        !matches!(
            name.as_str(),
            "content-length" | "transfer-encoding" | "connection"
        )
    });
    response.headers.sort();
}

/// Sorts the items of a list without changing them.
fn sort_items(response: &mut RawResponse) {
    let items: Result<Vec<Box<RawValue>>, _> = serde_json::from_slice(&response.body);
    if let Ok(items) = items {
        let mut items: Vec<&str> = items.iter().map(|item| item.get()).collect();
        items.sort_unstable();
        response.body = items.join(",").into_bytes();
    }
}

fn difference(actual: &RawResponse, reference: &RawResponse) -> Option<String> {
    let mut parts = Vec::new();
    if (actual.status, &actual.reason) != (reference.status, &reference.reason) {
        parts.push(format!(
            "  ours:   {} {}\n  engine: {} {}",
            actual.status, actual.reason, reference.status, reference.reason
        ));
    }
    if actual.headers != reference.headers {
        let only = |some: &RawResponse, other: &RawResponse| {
            let headers = some
                .headers
                .iter()
                .filter(|header| !other.headers.contains(header));
            headers
                .map(|(name, value)| format!("{name}: {value}"))
                .collect::<Vec<_>>()
        };
        parts.push(format!(
            "  ours only:   {:?}\n  engine only: {:?}",
            only(actual, reference),
            only(reference, actual)
        ));
    }
    if actual.body != reference.body {
        let at = actual
            .body
            .iter()
            .zip(&reference.body)
            .take_while(|(one, other)| one == other)
            .count();
        let around = |body: &[u8]| {
            let end = body.len().min(at + 300);
            String::from_utf8_lossy(&body[at.saturating_sub(60)..end]).into_owned()
        };
        parts.push(format!(
            "  from byte {at} of {} and {}\n  ours:   {:?}\n  engine: {:?}",
            actual.body.len(),
            reference.body.len(),
            around(&actual.body),
            around(&reference.body)
        ));
    }
    (!parts.is_empty()).then(|| parts.join("\n"))
}

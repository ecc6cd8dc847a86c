//! Features: an engine that is too old for a field of the request would silently ignore it, so it does not get the
//! container.

use api_compat::containers::features::Feature;

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    lacking(request, candidate).is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let Feature { field, since } = *lacking(request, candidate)?;
    let max_api = candidate.newest_api?;
    Some(Reason::Feature {
        field,
        since,
        max_api,
    })
}

fn lacking<'a>(request: &'a Request, candidate: &Candidate) -> Option<&'a Feature> {
    let max_api = candidate.newest_api?;
    request
        .features
        .iter()
        .find(|feature| feature.since > max_api)
}

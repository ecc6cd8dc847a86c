//! Platforms: the node must run programs of the platform that the user requested.

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    match (&request.platform, &candidate.platform) {
        (Some(requested), Some(has)) => has.runs(requested),
        (Some(_), None) => false,
        (None, _) => true,
    }
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    match (&request.platform, &candidate.platform) {
        (Some(requested), Some(has)) if !has.runs(requested) => Some(Reason::Platform {
            requested: requested.clone(),
            has: has.clone(),
        }),
        // A ready node has been reached, so its platform is known.
        (Some(_), None) => Some(Reason::Joining),
        (Some(_), Some(_)) | (None, _) => None,
    }
}

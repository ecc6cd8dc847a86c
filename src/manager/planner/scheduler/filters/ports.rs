//! Ports: the host ports that the user requested must be free on the node.

use flotilla_model::PublishedPort;

use crate::scheduler::{Candidate, Reason, Request, TakenPort};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    conflict(request, candidate).is_none()
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    let (port, taken) = conflict(request, candidate)?;
    Some(Reason::Port {
        port,
        by: taken.by.clone(),
    })
}

fn conflict<'a>(
    request: &Request,
    candidate: &'a Candidate,
) -> Option<(PublishedPort, &'a TakenPort)> {
    request.ports.iter().find_map(|port| {
        let mut all = candidate.taken.iter();
        let taken = all.find(|taken| taken.port.overlaps(port))?;
        Some((*port, taken))
    })
}

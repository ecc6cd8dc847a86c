//! Images: the node must have the image, or another node must be able to send it.

use std::cell::OnceCell;

use flotilla_model::{NodeStatus, Platform};

use crate::scheduler::{Candidate, Reason, Request};

/// The platforms of the nodes that could send the image. An image runs on no other platform. Computed only if a node
/// lacks the image.
pub(crate) struct Sources<'a> {
    candidates: &'a [Candidate],
    platforms: OnceCell<Vec<Option<&'a Platform>>>,
}

impl<'a> Sources<'a> {
    pub(crate) fn new(candidates: &'a [Candidate]) -> Self {
        Self {
            candidates,
            platforms: OnceCell::new(),
        }
    }

    pub(crate) fn of_platforms(platforms: &'a [Option<Platform>]) -> Self {
        let platforms: Vec<_> = platforms.iter().map(Option::as_ref).collect();
        Self {
            candidates: &[],
            platforms: platforms.into(),
        }
    }

    /// Returns true if no node could send the image.
    pub(crate) fn is_empty(&self) -> bool {
        self.platforms().is_empty()
    }

    pub(crate) fn platforms(&self) -> &[Option<&'a Platform>] {
        self.platforms.get_or_init(|| platforms(self.candidates))
    }
}

fn platforms(candidates: &[Candidate]) -> Vec<Option<&Platform>> {
    let mut platforms = Vec::new();
    for candidate in candidates {
        let platform = candidate.platform.as_ref();
        if can_send(candidate) && !platforms.contains(&platform) {
            platforms.push(platform);
        }
    }
    platforms
}

pub(crate) fn can_send(candidate: &Candidate) -> bool {
    candidate.has_image && candidate.status == NodeStatus::Ready
}

pub(crate) fn passes(request: &Request, candidate: &Candidate, sources: &Sources<'_>) -> bool {
    candidate.has_image
        || request.can_transfer_image && sources.platforms().contains(&candidate.platform.as_ref())
}

pub(crate) fn reason(
    request: &Request,
    candidate: &Candidate,
    sources: &Sources<'_>,
) -> Option<Reason> {
    let image = || request.image.clone();
    (!passes(request, candidate, sources)).then(|| Reason::Image { image: image() })
}

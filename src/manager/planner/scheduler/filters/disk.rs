//! Disks: the node must not be nearly full, and must have room for the image.

use crate::scheduler::{Candidate, Reason, Request};

pub(crate) fn passes(request: &Request, candidate: &Candidate) -> bool {
    request.tolerates_full_disk
        || (candidate.full_disk.is_none() && lacking(request, candidate).is_none())
}

pub(crate) fn reason(request: &Request, candidate: &Candidate) -> Option<Reason> {
    if passes(request, candidate) {
        return None;
    }
    Some(match candidate.full_disk {
        Some(disk) => Reason::DiskFull(disk),
        None => Reason::ImageTooLarge {
            need: request.image_bytes,
            free: lacking(request, candidate)?,
        },
    })
}

/// Where room for the image is not required, it is preferred.
pub(crate) fn broken(request: &Request, candidate: &Candidate) -> usize {
    lacking(request, candidate).is_some().into()
}

/// Returns the free space, if the image does not fit in it.
fn lacking(request: &Request, candidate: &Candidate) -> Option<u64> {
    let free = candidate.image_space.filter(|_| !candidate.has_image)?;
    (free < request.image_bytes).then_some(free)
}

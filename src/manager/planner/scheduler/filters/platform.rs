//! Platforms: the node must run programs of the platform that the user requested.

use super::constraints;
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

/// Returns true if a platform is requested, and no node that meets the constraints has it, whether it is up or not.
pub(crate) fn is_absent(request: &Request, nodes: &[Candidate]) -> bool {
    let is_native = |it| passes(request, it) && constraints::passes(request, it);
    request.platform.is_some() && !nodes.iter().any(is_native)
}

#[cfg(test)]
mod tests {
    use api_compat::extensions::constraint::Constraint;
    use flotilla_model::Platform;

    use super::*;
    use crate::scheduler::nodes::cache::candidate;
    use crate::view::testing::{World, node};

    #[test]
    fn a_platform_is_absent_only_if_no_eligible_node_has_it() {
        let mut world = World::new(2);
        world.loses(1);
        let nodes = [(1, "linux/amd64"), (2, "linux/arm64")].map(|(number, platform)| Candidate {
            platform: Platform::parse_requested(platform),
            ..world.view(|view| candidate(view, node(number))).unwrap()
        });
        for (platform, constraint, expected) in [
            ("", "node==*", false),
            ("linux/amd64", "node==*", false),
            ("linux/amd64", "node==host2", true),
            ("linux/riscv64", "node==*", true),
        ] {
            let request = Request {
                platform: Platform::parse_requested(platform),
                constraints: vec![Constraint::parse(constraint).unwrap()],
                ..Request::default()
            };
            assert_eq!(
                is_absent(&request, &nodes),
                expected,
                "{platform} {constraint}"
            );
        }
    }
}

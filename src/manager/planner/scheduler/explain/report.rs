//! Converts decisions to admin API types.

use flotilla_model::admin_api;
use jiff::Timestamp;

use crate::scheduler::{CreateInput, Decision, RankedNode, Refusal, Request};

/// Translates a decision. `relaxed` is the refusal that the request got with its host ports.
pub(crate) fn to_report(
    input: &CreateInput<'_>,
    name: &str,
    request: &Request,
    decision: &Decision,
    relaxed: Option<&Refusal>,
    at: Timestamp,
) -> admin_api::Decision {
    let (node, refusal) = match &decision.outcome {
        Ok(chosen) => (Some(chosen.name.to_string()), None),
        Err(refusal) => (None, Some(refusal.to_string())),
    };
    let taken = relaxed.and_then(Refusal::ports_taken);
    let (exposed_taken, ports_taken) = match input.wanted.network_mode.is_host() {
        true => (taken, None),
        false => (None, taken),
    };
    let constraints = input.policies.constraints.iter().map(ToString::to_string);
    let affinities = input.policies.affinities.iter().map(ToString::to_string);
    admin_api::Decision {
        since: None,
        container: name.to_owned(),
        at,
        node,
        refusal,
        ports_taken,
        exposed_taken,
        strategy: request.strategy,
        claim: admin_api::Resources {
            cpu_nanos: request.claim.cpu_nanos,
            memory_bytes: request.claim.memory_bytes,
        },
        generic: input
            .wanted
            .generic
            .iter()
            .map(|(name, amount)| (name.to_owned(), amount.to_string()))
            .collect(),
        constraints: constraints.collect(),
        affinities: affinities.collect(),
        nodes: decision.candidates,
        fit: decision.fit,
        best: decision.best.iter().map(ranked).collect(),
        unfit: decision.why_not(),
    }
}

fn ranked(ranked: &RankedNode) -> admin_api::Standing {
    let RankedNode {
        free, containers, ..
    } = *ranked;
    admin_api::Standing {
        node: ranked.node.to_string(),
        suspect: ranked.suspect,
        unsteady: ranked.is_flapping,
        soft_unmet: ranked.broken,
        left_per_mille: ranked.left_per_mille,
        free: admin_api::Resources {
            cpu_nanos: free.cpu_nanos,
            memory_bytes: free.memory_bytes,
        },
        generic: ranked
            .generic_capacity
            .iter()
            .map(|(name, left)| (name.clone(), left.free))
            .collect(),
        containers,
        has_image: ranked.has_image,
    }
}

//! Text output of `flotilla explain`.

use flotilla_model::Resources;
use flotilla_model::admin_api::{Decision, Standing};
use flotilla_model::parse::pluralize;

/// Formats a scheduling decision.
pub(super) fn text(decision: &Decision) -> String {
    let mut text = String::new();
    let claim = Resources::new(decision.claim.cpu_nanos, decision.claim.memory_bytes);
    let outcome = match &decision.node {
        Some(node) => format!("goes to {node}"),
        None if decision.fit > 0 => "was refused".to_owned(),
        None => "fits nowhere".to_owned(),
    };
    let mut line = |words: String| {
        text.push_str(&words);
        text.push('\n');
    };
    line(format!(
        "{} {outcome}, decided {} by {} among {}",
        decision.container,
        decision.at.strftime("%Y-%m-%d %H:%M:%S UTC"),
        decision.strategy,
        pluralize(decision.nodes, "node")
    ));
    if let Some(since) = &decision.since {
        line(since.clone());
    }
    let mut requests: Vec<_> = (claim != Resources::ZERO)
        .then(|| claim.to_string())
        .into_iter()
        .collect();
    let generic = decision.generic.iter();
    requests.extend(generic.map(|(name, amount)| format!("{amount} {name}")));
    line(if requests.is_empty() {
        "It requests no resources".to_owned()
    } else {
        format!("It requests {}", requests.join(", "))
    });
    for (kind, rules) in [
        ("constraint", &decision.constraints),
        ("affinity", &decision.affinities),
    ] {
        for rule in rules {
            line(format!("It has the {kind} {rule}"));
        }
    }
    if let Some(ports_taken) = &decision.ports_taken {
        line(format!(
            "Its host ports are in use on every eligible node, so it has to wait for them: {ports_taken}"
        ));
    }
    if let Some(exposed_taken) = &decision.exposed_taken {
        line(format!(
            "Its exposed host network ports may be in use on every eligible node; it runs anyway, because exposed ports are only a hint: {exposed_taken}"
        ));
    }
    // If no node fits, the per-node reasons are sufficient.
    if let Some(refusal) = decision.refusal.as_ref().filter(|_| decision.fit > 0) {
        line(format!("Refused: {refusal}"));
    }
    if decision.fit > 0 {
        line(format!("{} fit, best first:", decision.fit));
    }
    for standing in &decision.best {
        line(format!("  {}", describe_candidate(standing)));
    }
    let more = decision.fit.saturating_sub(decision.best.len());
    if more > 0 {
        line(format!("  and {more} more"));
    }
    if !decision.unfit.is_empty() {
        line(if decision.fit > 0 {
            "Others do not fit:".to_owned()
        } else {
            "No node fits:".to_owned()
        });
    }
    for sentence in &decision.unfit {
        line(format!("  {sentence}"));
    }
    text
}

fn describe_candidate(standing: &Standing) -> String {
    let Standing {
        node,
        left_per_mille,
        containers,
        ..
    } = standing;
    let mut free = Resources::new(standing.free.cpu_nanos, standing.free.memory_bytes).to_string();
    for (name, count) in &standing.generic {
        free.push_str(&format!(", {count} {name}"));
    }
    let mut words = format!(
        "{node}: {}.{}% left after placing ({free} free before), {}",
        left_per_mille / 10,
        left_per_mille % 10,
        pluralize(*containers, "container")
    );
    words.extend(standing.drawbacks().iter().map(|one| format!(", {one}")));
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::Strategy;
    use flotilla_model::admin_api;

    #[test]
    fn formats_a_decision() {
        let standing = |node: &str, soft_unmet| Standing {
            node: node.to_owned(),
            suspect: false,
            unsteady: false,
            soft_unmet,
            left_per_mille: 875,
            free: admin_api::Resources {
                cpu_nanos: 4_000_000_000,
                memory_bytes: 8 << 30,
            },
            generic: [("gpu".to_owned(), 3)].into(),
            containers: 2,
            has_image: soft_unmet == 0,
        };
        let mut decision = Decision {
            since: None,
            container: "web".to_owned(),
            at: "2026-01-02T03:04:05Z".parse().expect("a time"),
            node: Some("host1".to_owned()),
            refusal: None,
            ports_taken: None,
            exposed_taken: None,
            strategy: Strategy::Spread,
            claim: admin_api::Resources {
                cpu_nanos: 0,
                memory_bytes: 1 << 30,
            },
            generic: [("gpu".to_owned(), "all".to_owned())].into(),
            constraints: vec!["zone==b".to_owned()],
            affinities: vec!["container!=~db".to_owned()],
            nodes: 4,
            fit: 3,
            best: vec![standing("host1", 0), standing("host2", 1)],
            unfit: vec!["host3 is paused".to_owned()],
        };
        assert_eq!(
            text(&decision),
            "web goes to host1, decided 2026-01-02 03:04:05 UTC by spread among 4 nodes\n\
             It requests 0 CPUs and 1GiB, all gpu\n\
             It has the constraint zone==b\n\
             It has the affinity container!=~db\n\
             3 fit, best first:\n\
             \x20 host1: 87.5% left after placing (4 CPUs and 8GiB, 3 gpu free before), 2 containers\n\
             \x20 host2: 87.5% left after placing (4 CPUs and 8GiB, 3 gpu free before), 2 containers, lacks the image, violates 1 soft constraint\n\
             \x20 and 1 more\n\
             Others do not fit:\n\
             \x20 host3 is paused\n"
        );
        decision.ports_taken = Some("host1 has port 80/tcp taken (by db)".to_owned());
        let waits = text(&decision);
        assert!(
            waits.contains("so it has to wait for them: host1 has port 80/tcp taken (by db)\n"),
            "{waits}"
        );
        decision.exposed_taken = decision.ports_taken.take();
        let runs = text(&decision);
        assert!(
            runs.contains("a hint: host1 has port 80/tcp taken (by db)\n")
                && !runs.contains("wait"),
            "{runs}"
        );
        decision.node = None;
        decision.fit = 0;
        decision.best.clear();
        let refused = text(&decision);
        assert!(refused.starts_with("web fits nowhere"), "{refused}");
        assert!(
            refused.contains("\nNo node fits:\n  host3 is paused\n"),
            "{refused}"
        );
        assert!(!refused.contains("best first"), "{refused}");
    }
}

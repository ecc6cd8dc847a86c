//! Rankings agree with a scan of all nodes, however the nodes change between decisions.

use std::collections::BTreeSet;

use super::*;
use crate::scheduler::nodes::ranking::Rankings;

/// A node's new state, or `None` if it is removed.
fn any_change() -> impl Generates<Value = (u8, Option<Candidate>)> {
    let facts = (0..9_u64, any::<[bool; 4]>(), 0..3_u32);
    (1..24_u8, proptest::option::weighted(0.9, facts)).prop_map(|(number, facts)| {
        let node = facts.map(
            |(free, [has_image, is_arm, suspect, is_east], containers)| Candidate {
                has_image,
                suspect,
                containers,
                platform: Some(linux(if is_arm { "arm64" } else { "amd64" })),
                claimed: Resources::new(0, (8 - free) * GIB),
                ..in_zone(number, if is_east { "east" } else { "west" })
            },
        );
        (number, node)
    })
}

fn requests() -> [Request; 3] {
    let sized = |request, gib, strategy| Request {
        claim: Resources::new(0, gib * GIB),
        can_transfer_image: true,
        strategy,
        ..request
    };
    [
        sized(request(), 0, Strategy::Spread),
        sized(request(), 3, Strategy::Binpack),
        sized(constrained(&["zone==east"]), 1, Strategy::Spread),
    ]
}

proptest! {
    #[test]
    fn rankings_agree_with_a_scan(steps in proptest::collection::vec(
        (any_change(), 0..3_usize, proptest::collection::btree_set((1..24_u8).prop_map(node), 0..4)),
        1..120,
    )) {
        let mut nodes = Ledger::default();
        let mut rankings = Rankings::default();
        for ((number, changed), request, excluded) in steps {
            match changed {
                Some(changed) => nodes.put(changed),
                None => nodes.remove(node(number)),
            }
            rankings.invalidate(node(number));
            let request = &requests()[request];
            if let Some(ranked) = rankings.decide(&nodes, request, &excluded) {
                prop_assert_eq!(ranked, decide(request, nodes.without(&excluded).nodes()));
            }
        }
    }
}

#[test]
fn a_repeated_request_examines_only_invalidated_nodes() {
    let mut nodes = Ledger::new((1..=3).map(host).collect());
    let mut rankings = Rankings::default();
    let chosen = |rankings: &mut Rankings, nodes: &Ledger| {
        let decision = rankings.decide(nodes, &request(), &BTreeSet::new())?;
        Some(decision.outcome.expect("a node").node)
    };
    assert_eq!(chosen(&mut rankings, &nodes), None);
    assert_eq!(chosen(&mut rankings, &nodes), Some(node(1)));
    nodes.hold(node(1), &request(), "web");
    assert_eq!(chosen(&mut rankings, &nodes), Some(node(1)));
    rankings.invalidate(node(1));
    assert_eq!(chosen(&mut rankings, &nodes), Some(node(2)));
}

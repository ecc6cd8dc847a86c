//! Summarises sets of links between nodes, so that a host with a closed port yields one message instead of fifty.
//!
//! **Invariant**: each link appears in exactly one phrase.

use std::collections::{BTreeMap, BTreeSet};

/// A directed link between two nodes.
pub(super) type Link<'a> = (&'a str, &'a str);

/// A description of a set of links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Phrase<'a> {
    /// Such as `between a and b`, or `from a to b, c`.
    pub(super) text: String,
    /// The sources and destinations, if the reverse links are not in the set.
    pub(super) one_way: Option<(Vec<&'a str>, Vec<&'a str>)>,
}

/// Describes links in a network of `nodes` nodes.
pub(super) fn phrases(links: BTreeSet<Link<'_>>, nodes: usize) -> Vec<Phrase<'_>> {
    let (mut mutual, mut one_way): (BTreeSet<_>, BTreeSet<_>) = links
        .iter()
        .copied()
        .partition(|(from, to)| links.contains(&(*to, *from)));
    let others = nodes.saturating_sub(1);
    if nodes > 2 && mutual.len() == nodes * others {
        return vec![Phrase {
            text: "between any two nodes".to_owned(),
            one_way: None,
        }];
    }
    let list = |names: &[&str]| match names.len() == others && others > 1 {
        true => "all other nodes".to_owned(),
        false => names.join(", "),
    };
    let mut phrases = Vec::new();
    while let Some((from, to)) = take_largest_group(&mut mutual) {
        let (one, rest) = if from.len() == 1 {
            (from, to)
        } else {
            (to, from)
        };
        mutual.retain(|(from, to)| !(one.contains(to) && rest.contains(from)));
        phrases.push(Phrase {
            text: format!("between {} and {}", list(&one), list(&rest)),
            one_way: None,
        });
    }
    while let Some((from, to)) = take_largest_group(&mut one_way) {
        phrases.push(Phrase {
            text: format!("from {} to {}", list(&from), list(&to)),
            one_way: Some((from, to)),
        });
    }
    phrases
}

/// Removes and returns the largest set of links that share a source or a destination.
fn take_largest_group<'a>(links: &mut BTreeSet<Link<'a>>) -> Option<(Vec<&'a str>, Vec<&'a str>)> {
    let mut common: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for (from, to) in links.iter().copied() {
        common.entry((false, from)).or_default().push(to);
        common.entry((true, to)).or_default().push(from);
    }
    // The first one wins a tie.
    let most = common.into_iter().rev().max_by_key(|(_, all)| all.len());
    let ((is_end, one), others) = most?;
    let (from, to) = match is_end {
        false => (vec![one], others),
        true => (others, vec![one]),
    };
    links.retain(|link| !(from.contains(&link.0) && to.contains(&link.1)));
    Some((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_that_share_a_node_are_grouped() {
        let check = |links: &str, expected: &[&str]| {
            let links = links.split(' ').filter_map(|link| link.split_once('>'));
            let actual = phrases(links.collect(), 4).into_iter();
            assert_eq!(actual.map(|one| one.text).collect::<Vec<_>>(), expected);
        };
        check("", &[]);
        check("a>b", &["from a to b"]);
        check("a>b b>a", &["between a and b"]);
        check("a>b a>c", &["from a to b, c"]);
        check("a>c b>c", &["from a, b to c"]);
        check("a>d b>d c>d", &["from all other nodes to d"]);
        check(
            "a>c c>a b>c c>b c>d d>c",
            &["between c and all other nodes"],
        );
        check("a>b b>a c>d", &["between a and b", "from c to d"]);
        let all = "a>b a>c a>d b>a b>c b>d c>a c>b c>d d>a d>b d>c";
        check(all, &["between any two nodes"]);
    }
}

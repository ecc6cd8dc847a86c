//! Names many ways between nodes in few words. A host whose port is closed has no way to any other one, and that is one
//! sentence, not fifty.
//!
//! **Invariant**: each way is in one phrase.

use std::collections::{BTreeMap, BTreeSet};

/// A direction between two nodes.
pub(super) type Way<'a> = (&'a str, &'a str);

/// Some ways in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Phrase<'a> {
    /// Such as `between a and b`, or `from a to b, c`.
    pub(super) text: String,
    /// The beginnings and ends, if the other directions are not among the ways.
    pub(super) one_way: Option<(Vec<&'a str>, Vec<&'a str>)>,
}

/// Names ways in a network with this number of nodes.
pub(super) fn phrases(ways: BTreeSet<Way<'_>>, nodes: usize) -> Vec<Phrase<'_>> {
    let (mut mutual, mut one_way): (BTreeSet<_>, BTreeSet<_>) = ways
        .iter()
        .copied()
        .partition(|(from, to)| ways.contains(&(*to, *from)));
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
    while let Some((from, to)) = take_most(&mut mutual) {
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
    while let Some((from, to)) = take_most(&mut one_way) {
        phrases.push(Phrase {
            text: format!("from {} to {}", list(&from), list(&to)),
            one_way: Some((from, to)),
        });
    }
    phrases
}

/// Takes the ways that have most in common: their beginning, or their end.
fn take_most<'a>(ways: &mut BTreeSet<Way<'a>>) -> Option<(Vec<&'a str>, Vec<&'a str>)> {
    let mut common: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for (from, to) in ways.iter().copied() {
        common.entry((false, from)).or_default().push(to);
        common.entry((true, to)).or_default().push(from);
    }
    // Of several, the first one.
    let most = common.into_iter().rev().max_by_key(|(_, all)| all.len());
    let ((is_end, one), others) = most?;
    let (from, to) = match is_end {
        false => (vec![one], others),
        true => (others, vec![one]),
    };
    ways.retain(|way| !(from.contains(&way.0) && to.contains(&way.1)));
    Some((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ways_with_a_node_in_common_are_one_phrase() {
        let check = |ways: &str, expected: &[&str]| {
            let ways = ways.split(' ').filter_map(|way| way.split_once('>'));
            let said = phrases(ways.collect(), 4).into_iter();
            assert_eq!(said.map(|one| one.text).collect::<Vec<_>>(), expected);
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

//! Chooses the items of a run. Pure.
//!
//! **Invariant**: a choice depends only on the lists, the changed files and the commit, so a run can be repeated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::lists::{Item, Lists, suite};

/// The recorded seconds that the gate spends on the cases of changed paths. It bounds the gate after a broad change.
const CHANGED_SECONDS: u32 = 600;
/// The recorded seconds that it spends on the rotating slice.
const ROTATING_SECONDS: u32 = 120;
/// A suite of up to this many recorded seconds stays in one shard, so that its labs start only once.
const SMALL_SUITE_SECONDS: u32 = 600;
/// The number of cases that ran at once when their times were recorded.
const CONCURRENT_CASES: u32 = 4;

/// The recent changes to a checkout.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) files: Vec<String>,
    pub(super) new_cases: Vec<String>,
}

/// The items of a run, each with the reason.
#[derive(Debug, Default)]
pub struct Selection {
    chosen: Vec<(String, Item)>,
    /// The number of cases of changed paths that exceeded the time limit.
    omitted: usize,
}

impl Selection {
    /// Returns the names of its cases and steps.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.chosen.iter().map(|(_, item)| item.name.as_str())
    }

    /// Estimates its duration on the machine of the recorded times, without the build.
    pub(super) fn minutes(&self) -> u32 {
        self.weight().div_ceil(CONCURRENT_CASES * 60)
    }

    fn weight(&self) -> u32 {
        self.chosen.iter().map(|(_, item)| weight(item)).sum()
    }

    fn has(&self, item: &Item) -> bool {
        self.names().any(|name| name == item.name)
    }

    /// Adds an item if it is new and fits the remaining seconds.
    fn add(&mut self, reason: &str, item: &Item, remaining: &mut u32) -> bool {
        let is_added = item.seconds <= *remaining && !self.has(item);
        if is_added {
            *remaining -= item.seconds;
            self.chosen.push((reason.to_owned(), item.clone()));
        }
        is_added
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for (reason, item) in &self.chosen {
            by_reason.entry(reason).or_default().push(&item.name);
        }
        for (reason, names) in by_reason {
            writeln!(formatter, "{reason}")?;
            for name in names {
                writeln!(formatter, "    {name}")?;
            }
        }
        let count = self.chosen.len();
        let minutes = self.minutes();
        writeln!(formatter, "selected {count}, for about {minutes} min")?;
        if self.omitted > 0 {
            let omitted = self.omitted;
            writeln!(
                formatter,
                "the changed paths have {omitted} more cases than the gate has time for; `.ci/full` runs them"
            )?;
        }
        Ok(())
    }
}

/// Chooses the gate's cases: those of all claims, the new ones, those of the changed files, and a slice of the rest.
pub(super) fn gate(lists: &Lists, changes: &Changes, commit: &str) -> Selection {
    let mut selection = Selection::default();
    let mut unlimited = u32::MAX;
    for claim in &lists.claims {
        let reason = format!("README: {}", claim.subject);
        for case in lists.cases().filter(|case| claim.includes(&case.name)) {
            selection.add(&reason, case, &mut unlimited);
        }
    }
    for case in lists
        .cases()
        .filter(|it| changes.new_cases.contains(&it.name))
    {
        selection.add("new", case, &mut unlimited);
    }
    let mut shuffled = Vec::from_iter(lists.cases());
    shuffled.sort_by_cached_key(|case| hash(commit, &case.name));

    let rules = changes.files.iter().filter_map(|file| lists.rule_for(file));
    let rules = BTreeMap::from_iter(rules.map(|rule| (hash(commit, &rule.subject), rule)));
    // The paths take turns, so that each gets its share of the time.
    let mut candidates = Vec::new();
    for rule in rules.values() {
        let cases = shuffled.iter();
        let cases = cases.filter(|case| rule.includes(&case.name) && !selection.has(case));
        candidates.extend(cases.enumerate().map(|(turn, case)| (turn, rule, case)));
    }
    candidates.sort_by_key(|(turn, ..)| *turn);
    let mut remaining = CHANGED_SECONDS;
    for (_, rule, case) in &candidates {
        selection.add(&format!("changed: {}", rule.subject), case, &mut remaining);
    }

    let reason = format!("rotating slice of {commit:.8}");
    let mut remaining = ROTATING_SECONDS;
    for case in &shuffled {
        selection.add(&reason, case, &mut remaining);
    }
    let omitted = candidates.iter().filter(|(.., case)| !selection.has(case));
    selection.omitted = BTreeSet::from_iter(omitted.map(|(.., case)| &case.name)).len();
    selection
}

/// Divides all items into shards of about the same duration.
pub(super) fn shards(lists: &Lists, count: usize) -> Vec<Selection> {
    let total = |items: &[&Item]| items.iter().map(|item| weight(item)).sum::<u32>();
    let mut suites = BTreeMap::<_, Vec<_>>::new();
    for item in &lists.items {
        suites.entry(suite(&item.name)).or_default().push(item);
    }
    let mut parts = Vec::new();
    for items in suites.values() {
        let is_small = total(items) <= SMALL_SUITE_SECONDS;
        parts.extend(items.chunks(if is_small { items.len() } else { 1 }));
    }
    parts.sort_by_key(|items| Reverse(total(items)));
    let mut shards = Vec::from_iter((0..count).map(|_| Selection::default()));
    for items in parts {
        let shortest = shards.iter_mut().min_by_key(|shard| shard.weight());
        let shard = shortest.expect("there is at least one shard");
        let reason = |item: &Item| if item.is_step() { "steps" } else { "cases" };
        let items = items
            .iter()
            .map(|item| (reason(item).to_owned(), (*item).clone()));
        shard.chosen.extend(items);
    }
    shards
}

/// Returns an item's duration in the unit of a case's seconds.
fn weight(item: &Item) -> u32 {
    match item.is_step() {
        true => item.seconds * CONCURRENT_CASES,
        false => item.seconds,
    }
}

fn hash(commit: &str, name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (commit, name).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has a step, and the suites `a`, `b` and `c` with 100, 100 and 5 cases of 10 seconds.
    fn lists() -> Lists {
        let suites = [("a", 100), ("b", 100), ("c", 5)].into_iter();
        let cases =
            suites.flat_map(|(suite, count)| (0..count).map(move |n| format!("10 {suite}::{n}\n")));
        let full = String::from_iter(cases) + "100 step:lints";
        let gate =
            "claim It works\n a::0 b::0\npath src/a\n a::*\npath src/b\n b::*\npath src/c\n c::*";
        Lists::parse(gate, &full).unwrap()
    }

    fn to(files: &[&str]) -> Changes {
        Changes {
            files: files.iter().map(ToString::to_string).collect(),
            new_cases: Vec::new(),
        }
    }

    #[test]
    fn new_cases_run_whatever_they_cost() {
        let mut changes = to(&[]);
        changes
            .new_cases
            .extend((1..100).map(|n| format!("a::{n}")));
        assert_eq!(count(&gate(&lists(), &changes, "0123"), "new"), 99);
    }

    fn count(selection: &Selection, reason: &str) -> usize {
        let chosen = selection.chosen.iter();
        chosen.filter(|(it, _)| it.starts_with(reason)).count()
    }

    #[test]
    fn a_narrow_change_gets_all_its_cases() {
        let changed = to(&["src/c/x.rs", "README.md"]);
        let selection = gate(&lists(), &changed, "0123");
        let counts = ["README", "changed: src/c", "rotating"].map(|it| count(&selection, it));
        assert_eq!(counts, [2, 5, ROTATING_SECONDS as usize / 10]);
        assert_eq!(selection.omitted, 0);
    }

    #[test]
    fn the_paths_of_a_broad_change_share_the_time() {
        let changed = to(&["src/a/x.rs", "src/a/y.rs", "src/b/x.rs", "src/c/x.rs"]);
        let selection = gate(&lists(), &changed, "0123");
        let [a, b, c] = ["a", "b", "c"].map(|it| count(&selection, &format!("changed: src/{it}")));
        assert_eq!((a + b + c, c), (CHANGED_SECONDS as usize / 10, 5));
        assert!(a.abs_diff(b) <= 1, "{a} and {b}");
        assert_eq!(selection.omitted, 205 - selection.chosen.len());
        assert!(selection.to_string().contains("more cases"));
    }

    #[test]
    fn the_slice_depends_only_on_the_commit_and_reaches_every_case() {
        let lists = lists();
        let names = |commit: u32| {
            let selection = gate(&lists, &to(&[]), &commit.to_string());
            Vec::from_iter(selection.names().map(str::to_owned))
        };
        assert_eq!(names(1), names(1));
        let all = BTreeSet::from_iter((0..300).flat_map(names));
        assert_eq!(all.len(), lists.cases().count());
    }

    #[test]
    fn every_item_is_in_exactly_one_shard() {
        let lists = lists();
        let mut expected = Vec::from_iter(lists.items.iter().map(|item| item.name.as_str()));
        expected.sort_unstable();
        for count in [1, 2, 5, 300] {
            let shards = shards(&lists, count);
            let mut names = Vec::from_iter(shards.iter().flat_map(Selection::names));
            names.sort_unstable();
            assert_eq!(names, expected, "{count} shards");
        }
        let weights = Vec::from_iter(shards(&lists, 5).iter().map(Selection::weight));
        assert_eq!(weights, [490; 5]);
    }
}

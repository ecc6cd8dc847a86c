//! Finds what the lists lack, and their outdated entries. Pure.

use std::collections::BTreeSet;

use super::choice;
use super::lists::{Lists, STEP, matches, suite};

/// The number of shards in the manual, and the time that each may take besides its build.
const SHARDS: usize = 10;
const SHARD_MINUTES: u32 = 36;

/// Returns a message for each gap. `exists` tells whether the repository has a path.
pub(super) fn gaps(
    lists: &Lists,
    cases: &[String],
    directories: &BTreeSet<String>,
    readme: &str,
    exists: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut gaps = of_full_run(lists, cases);
    for directory in directories.iter().filter(|it| lists.rule_for(it).is_none()) {
        gaps.push(format!("gate.txt lacks the path {directory}"));
    }
    for rule in lists.paths.iter().filter(|rule| !exists(&rule.subject)) {
        gaps.push(format!("gate.txt: no such path: {}", rule.subject));
    }
    let statements = statements(readme);
    for statement in &statements {
        let mut claims = lists.claims.iter();
        if !claims.any(|claim| statement.contains(&claim.subject)) {
            gaps.push(format!("gate.txt lacks a claim from: {statement}"));
        }
    }
    for claim in &lists.claims {
        if !statements.iter().any(|it| it.contains(&claim.subject)) {
            gaps.push(format!("gate.txt: not in the README: {}", claim.subject));
        }
    }
    for rule in lists.claims.iter().chain(&lists.paths) {
        if rule.patterns.is_empty() && rule.benchmarks.is_empty() && !rule.has_step {
            gaps.push(format!("gate.txt has no case for: {}", rule.subject));
        }
        for pattern in &rule.patterns {
            if !lists.cases().any(|case| matches(pattern, &case.name)) {
                gaps.push(format!("gate.txt: no such case: {pattern}"));
            }
        }
        for name in &rule.benchmarks {
            let path = format!("integration/benches/{name}");
            if !exists(&path) && !exists(&format!("{path}.rs")) {
                gaps.push(format!("gate.txt: no such benchmark: {name}"));
            }
        }
    }
    gaps
}

/// Returns a message for each step that only `full.txt` or only the script has.
pub(super) fn gaps_in_steps(lists: &Lists, script: &str) -> Vec<String> {
    let lines = script.lines();
    let defined = lines.filter_map(|line| line.strip_prefix("step_")?.strip_suffix("() {"));
    let listed = lists
        .items
        .iter()
        .filter_map(|it| it.name.strip_prefix(STEP));
    let defined = BTreeSet::from_iter(defined);
    let listed = BTreeSet::from_iter(listed);
    let different = defined.symmetric_difference(&listed);
    different
        .map(|name| format!("full.txt and .ci/full disagree on the step {name}"))
        .collect()
}

fn of_full_run(lists: &Lists, cases: &[String]) -> Vec<String> {
    let mut gaps = Vec::new();
    for case in cases {
        // A step with the name of a suite runs its cases.
        let step = format!("{STEP}{}", suite(case));
        let items = lists.items.iter();
        match items
            .filter(|it| it.name == *case || it.name == step)
            .count()
        {
            0 => gaps.push(format!("full.txt lacks the case {case}")),
            1 => {}
            _ => gaps.push(format!("full.txt repeats the case {case}")),
        }
    }
    for listed in lists.cases().filter(|it| !cases.contains(&it.name)) {
        gaps.push(format!("full.txt: no such case: {}", listed.name));
    }
    let shards = choice::shards(lists, SHARDS);
    if shards.iter().any(|it| it.minutes() > SHARD_MINUTES) {
        gaps.push(format!(
            "full.txt: one of {SHARDS} shards takes more than {SHARD_MINUTES} min"
        ));
    }
    gaps
}

/// Returns the README's paragraphs, list items and table rows, each as one line. Code, headings and lines that end with a
/// colon claim nothing, and neither does anything from the references on.
fn statements(readme: &str) -> Vec<String> {
    let prose = String::from_iter(readme.split("```").step_by(2));
    let prose = prose.replace("\n- ", "\n\n").replace("\n|", "\n\n|");
    let blocks = prose
        .split("\n\n")
        .take_while(|it| !it.starts_with("| **Reference"));
    let blocks = blocks.map(|block| Vec::from_iter(block.split_whitespace()).join(" "));
    let is_markup = |it: &str| {
        ["#", "| Chapter", "|--"]
            .iter()
            .any(|start| it.starts_with(start))
    };
    blocks
        .filter(|it| !it.is_empty() && !it.ends_with(':') && !is_markup(it))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATE: &str = "claim It places\n a::one\nclaim is fast\n bench fleet\npath src/a\n a::*";
    const FULL: &str = "1 a::one\n1 a::two\n9 step:b";
    const README: &str =
        "# Title\n\nIt places\ncontainers.\n\nRun:\n\n```\ncode\n\nmore\n```\n\n- It is fast.\n";

    fn gaps_of(gate: &str, full: &str, directory: &str, readme: &str) -> String {
        let cases = ["a::one", "a::two", "b::one"].map(str::to_owned);
        let exists = |path: &str| ["src/a", "integration/benches/fleet"].contains(&path);
        let lists = Lists::parse(gate, full).unwrap();
        let directories = [directory.to_owned()];
        gaps(&lists, &cases, &directories.into(), readme, exists).join("; ")
    }

    #[test]
    fn every_case_is_listed_once() {
        let check = |full: &str| gaps_of(GATE, full, "src/a/b", README);
        assert_eq!(check(FULL), "");
        let with = |line: &str| check(&format!("{FULL}\n{line}"));
        assert_eq!(with("1 b::one"), "full.txt repeats the case b::one");
        assert_eq!(with("1 a::old"), "full.txt: no such case: a::old");
        assert!(with("3000 step:slow").contains("takes more than"));
        let without = FULL.replace("1 a::two", "");
        assert_eq!(check(&without), "full.txt lacks the case a::two");
    }

    #[test]
    fn every_step_is_listed() {
        let lists = Lists::parse(GATE, FULL).unwrap();
        assert!(gaps_in_steps(&lists, "step_b() {\n}").is_empty());
        assert_eq!(gaps_in_steps(&lists, "step_c() {\n}").len(), 2);
    }

    #[test]
    fn every_directory_has_existing_cases() {
        let unlisted = gaps_of(GATE, FULL, "src/new", README);
        assert_eq!(unlisted, "gate.txt lacks the path src/new");
        let with = |lines: &str| gaps_of(&format!("{GATE}\n{lines}"), FULL, "src/a", README);
        assert_eq!(with("a::old*"), "gate.txt: no such case: a::old*");
        assert_eq!(with("bench old"), "gate.txt: no such benchmark: old");
        assert_eq!(
            with("path src/old"),
            "gate.txt: no such path: src/old; gate.txt has no case for: src/old"
        );
    }

    #[test]
    fn every_statement_of_the_readme_has_a_claim() {
        let check = |readme: &str| gaps_of(GATE, FULL, "src/a", readme);
        let longer = format!("{README}- It heals.\n");
        assert_eq!(check(&longer), "gate.txt lacks a claim from: It heals.");
        let shorter = README.replace("- It is fast.\n", "");
        assert_eq!(check(&shorter), "gate.txt: not in the README: is fast");
    }
}

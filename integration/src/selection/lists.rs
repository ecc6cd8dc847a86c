//! Parses `gate.txt` and `full.txt`. Their headers describe the formats.

use anyhow::{Context, Result, bail};

/// The prefix of the items that `.ci/full` runs itself.
pub(super) const STEP: &str = "step:";

/// The contents of both files.
#[derive(Debug, Default)]
pub(super) struct Lists {
    /// Everything in the full run.
    pub(super) items: Vec<Item>,
    /// Quotations from the README, each with the cases that show it.
    pub(super) claims: Vec<Rule>,
    /// Paths, each with the cases that depend on its code.
    pub(super) paths: Vec<Rule>,
}

/// A case or a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) name: String,
    /// Its usual duration. A step has the machine to itself, and a case shares it.
    pub(super) seconds: u32,
}

/// A claim or a path, and its cases.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) subject: String,
    /// Names of cases, in which `*` stands for any text.
    pub(super) patterns: Vec<String>,
    /// The benchmarks that measure a claim.
    pub(super) benchmarks: Vec<String>,
    /// True if a step of `.ci/test` shows a claim.
    pub(super) has_step: bool,
}

impl Lists {
    pub(super) fn parse(gate: &str, full: &str) -> Result<Self> {
        let mut lists = Self::default();
        for line in content(full) {
            let item = line.split_once(' ').and_then(|(seconds, name)| {
                let name = name.trim().to_owned();
                let seconds = seconds.parse().ok()?;
                Some(Item { name, seconds })
            });
            let item = item.with_context(|| format!("full.txt: expected SECONDS NAME: {line}"))?;
            lists.items.push(item);
        }
        // The rules that the next pattern belongs to.
        let mut open: &mut [Rule] = &mut [];
        for line in content(gate) {
            if let Some(quotation) = line.strip_prefix("claim ") {
                open = add(&mut lists.claims, [quotation.trim()]);
            } else if let Some(paths) = line.strip_prefix("path ") {
                open = add(&mut lists.paths, paths.split_whitespace());
            } else if open.is_empty() {
                bail!("gate.txt: expected `claim` or `path`: {line}");
            } else {
                for rule in &mut *open {
                    match line.split_once(' ') {
                        Some(("bench", name)) => rule.benchmarks.push(name.to_owned()),
                        Some(("step", _)) => rule.has_step = true,
                        _ => rule
                            .patterns
                            .extend(line.split_whitespace().map(str::to_owned)),
                    }
                }
            }
        }
        Ok(lists)
    }

    /// Returns the items that are cases.
    pub(super) fn cases(&self) -> impl Iterator<Item = &Item> {
        self.items.iter().filter(|item| !item.is_step())
    }

    /// Returns the most specific rule for a file or a directory.
    pub(super) fn rule_for(&self, path: &str) -> Option<&Rule> {
        let contains = |rule: &&Rule| std::path::Path::new(path).starts_with(&rule.subject);
        let rules = self.paths.iter().filter(contains);
        rules.max_by_key(|rule| rule.subject.len())
    }
}

impl Item {
    pub(super) fn is_step(&self) -> bool {
        self.name.starts_with(STEP)
    }
}

impl Rule {
    pub(super) fn includes(&self, case: &str) -> bool {
        self.patterns.iter().any(|pattern| matches(pattern, case))
    }
}

/// Returns the suite of a case.
pub(super) fn suite(case: &str) -> &str {
    case.split_once("::").map_or(case, |(suite, _)| suite)
}

/// Returns true if a name matches a pattern, in which `*` stands for any text.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    name.strip_prefix(prefix).is_some_and(|name| {
        let mut suffixes = (0..=name.len()).filter_map(|at| name.get(at..));
        suffixes.any(|suffix| matches(rest, suffix))
    })
}

fn content(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Appends empty rules, and returns them.
fn add<'a>(rules: &mut Vec<Rule>, subjects: impl IntoIterator<Item = &'a str>) -> &mut [Rule] {
    let first = rules.len();
    rules.extend(subjects.into_iter().map(|subject| Rule {
        subject: subject.to_owned(),
        patterns: Vec::new(),
        benchmarks: Vec::new(),
        has_step: false,
    }));
    &mut rules[first..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_text() {
        for pattern in ["a::bc", "a::*", "*c", "a*b*", "*a::bc*"] {
            assert!(matches(pattern, "a::bc"), "{pattern}");
        }
        for pattern in ["", "a::b", "b*", "*b", "a*c*c"] {
            assert!(!matches(pattern, "a::bc"), "{pattern}");
        }
    }

    #[test]
    fn the_most_specific_path_wins() {
        let lists = Lists::parse("path src/a src/b\n a::*\npath src/a/x\n x::*", "").unwrap();
        let subject = |path| lists.rule_for(path).map(|rule| rule.subject.as_str());
        assert_eq!(subject("src/a/y/z.rs"), Some("src/a"));
        assert_eq!(subject("src/a/x/z.rs"), Some("src/a/x"));
        assert_eq!(subject("src/ab/z.rs"), None);
        assert!(lists.rule_for("src/b").unwrap().includes("a::one"));
    }

    #[test]
    fn malformed_lines_are_rejected() {
        assert!(Lists::parse("a::*", "").is_err());
        assert!(Lists::parse("", "a::one").is_err());
        assert!(Lists::parse("", "soon a::one").is_err());
    }
}

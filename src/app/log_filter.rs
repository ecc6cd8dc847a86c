//! Translates `flotilla::MODULE` in log filters to the tracing targets, which start with crate names.

use std::collections::BTreeMap;

use tracing::level_filters::LevelFilter;

/// Modules that correspond to a whole crate.
const CRATES: &[(&str, &str)] = &[
    ("app", "app"),
    ("balance", "ingress"),
    ("balance", "balancer"),
    ("cli", "cli"),
    ("control", "control"),
    ("dashboard", "dashboard"),
    ("engine", "engine"),
    ("ingress", "ingress"),
    ("ingress", "balancer"),
    ("managers", "peers"),
    ("model", "model"),
    ("peers", "peers"),
    ("planner", "planner"),
    ("proxy", "proxy"),
    ("runtime", "runtime"),
    ("state", "state"),
    ("transport", "transport"),
];

/// Modules that correspond to part of a crate.
const PARTS: &[(&str, &str)] = &[
    ("api", "model"),
    ("backup", "peers"),
    ("certificates", "transport"),
    ("clock", "runtime"),
    ("config", "app"),
    ("data", "peers"),
    ("descriptors", "runtime"),
    ("engine::dial", "transport"),
    ("history", "planner"),
    ("inventory", "model"),
    ("metrics", "control"),
    ("overlay", "planner"),
    ("reconcile", "planner"),
    ("recovery", "peers"),
    ("scheduler", "planner"),
    ("seal", "model"),
    ("systemd", "app"),
    ("tasks", "runtime"),
    ("view", "planner"),
];

/// Rewrites the `flotilla::MODULE` directives of a filter and keeps all others.
///
/// A directive for part of a crate applies to the whole crate, so it may only make the crate more verbose.
pub(crate) fn translate(filter: &str) -> String {
    let mut directives = Vec::new();
    let mut minimums = BTreeMap::new();
    for directive in filter.split(',') {
        let (target, suffix) = split_target(directive);
        let crates = target
            .strip_prefix("flotilla::")
            .map(crates_of)
            .unwrap_or_default();
        if crates.is_empty() {
            directives.push(directive.to_owned());
        }
        for (target, is_whole) in crates {
            match level(suffix) {
                Some(level) if !is_whole => {
                    let minimum = minimums.entry(target).or_insert(level);
                    *minimum = level.max(*minimum);
                }
                _ => directives.push(format!("{target}{suffix}")),
            }
        }
    }
    for (target, minimum) in minimums {
        if minimum > effective_level(&directives, &target) {
            // Of two directives for one target, the last wins.
            directives.push(format!("{target}={minimum}"));
        }
    }
    directives.join(",")
}

/// Returns the crates that a module path selects, and whether it covers all of each. Like `tracing`, matches by prefix.
fn crates_of(path: &str) -> Vec<(String, bool)> {
    let whole = CRATES.iter().map(|entry| (entry, true));
    whole
        .chain(PARTS.iter().map(|entry| (entry, false)))
        .filter(|((module, _), _)| {
            module.starts_with(path) || path.starts_with(&format!("{module}::"))
        })
        .map(|((module, name), is_whole)| {
            (
                format!("flotilla_{name}"),
                is_whole && module.starts_with(path),
            )
        })
        .collect()
}

fn split_target(directive: &str) -> (&str, &str) {
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

/// Parses the text after a target. Returns `None` if it has a span or field condition.
fn level(suffix: &str) -> Option<LevelFilter> {
    match suffix {
        "" | "=" => Some(LevelFilter::TRACE),
        _ => suffix.strip_prefix('=')?.parse().ok(),
    }
}

/// Returns the level of the most specific directive that matches `target`.
fn effective_level(directives: &[String], target: &str) -> LevelFilter {
    let matching = directives.iter().filter_map(|directive| {
        if let Ok(default) = directive.parse::<LevelFilter>() {
            return Some((0, default));
        }
        let (prefix, suffix) = split_target(directive);
        target
            .starts_with(prefix)
            .then_some((prefix.len(), level(suffix)?))
    });
    matching
        .max_by_key(|(length, _)| *length)
        .map_or(LevelFilter::OFF, |(_, level)| level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_translated_to_crates() {
        for (filter, expected) in [
            ("info,raft=debug", "info,raft=debug"),
            ("flotilla=debug", "flotilla=debug"),
            ("flotilla_proxy::x=off", "flotilla_proxy::x=off"),
            ("flotilla::unknown", "flotilla::unknown"),
            ("flotilla::proxy", "flotilla_proxy"),
            ("info,flotilla::proxy=off", "info,flotilla_proxy=off"),
            (
                "info,flotilla::engine=debug",
                "info,flotilla_engine=debug,flotilla_transport=debug",
            ),
            (
                "info,flotilla::balance::tcp=debug",
                "info,flotilla_balancer=debug,flotilla_ingress=debug",
            ),
            (
                "flotilla::balance::tcp",
                "flotilla_balancer=trace,flotilla_ingress=trace",
            ),
            ("flotilla::balance::tcp=warn,info", "info"),
            ("info,flotilla::metrics=off", "info"),
            (
                "flotilla=trace,warn,flotilla::view=debug",
                "flotilla=trace,warn",
            ),
            (
                "flotilla::proxy::a=trace,flotilla::proxy::b=info",
                "flotilla_proxy=trace",
            ),
            (
                "flotilla::proxy::a=debug,flotilla::proxy=warn",
                "flotilla_proxy=warn,flotilla_proxy=debug",
            ),
            (
                "flotilla::proxy::a[listen{a=1}]=debug",
                "flotilla_proxy[listen{a=1}]=debug",
            ),
        ] {
            assert_eq!(translate(filter), expected, "{filter}");
        }
    }
}

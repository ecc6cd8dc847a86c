//! Placement constraints: conditions that a container's node must satisfy.
//!
//! One language covers two dialects. Classic Swarm has `zone==b`, `zone!=b`, `zone==~b` (soft), `zone==b*` and
//! `node==/host[12]/`, where a bare key is a label. Swarm mode has `node.labels.zone == b` and `node.hostname != x`. A
//! value must match as a whole. For swarm mode's keys, case is ignored, as swarm mode does.
//!
//! Source: Docker Swarm 1.2.9 `scheduler/filter/expr.go`; swarmkit `manager/constraint`. Unlike in those, patterns work
//! for every key, a bad pattern is rejected instead of never matching, and keys may contain slashes and begin with a
//! digit, as node labels do.
//!
//! **Invariant**: every [`Constraint`] is satisfied or violated by some value. An invalid expression is rejected with a
//! suggestion.

use std::net::IpAddr;

use derive_more::Display;
use ipnet::IpNet;
use regex::bytes::Regex;

use crate::go::regexp;
use crate::networks::cidr;

/// A condition on a node.
#[derive(Debug, Clone, Display)]
#[display("{text}")]
pub struct Constraint {
    text: String,
    key: Key,
    negated: bool,
    soft: bool,
    pattern: Pattern,
}

/// The property of a node that is compared.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Key {
    /// `node`: its name or its ID.
    #[display("node")]
    Node,
    /// `node.id`
    #[display("node.id")]
    NodeId,
    /// `node.hostname`: the machine's host name, or the node's name.
    #[display("node.hostname")]
    Hostname,
    /// `node.ip`, compared with an address or a network.
    #[display("node.ip")]
    Address,
    /// `node.role`
    #[display("node.role")]
    Role,
    /// `node.platform.os`
    #[display("node.platform.os")]
    Os,
    /// `node.platform.arch`
    #[display("node.platform.arch")]
    Arch,
    /// `node.labels.NAME`
    #[display("node.labels.{_0}")]
    NodeLabel(String),
    /// `engine.labels.NAME`
    #[display("engine.labels.{_0}")]
    EngineLabel(String),
    /// `NAME` alone: a label of the node or its engine, or a property that the engine reports.
    #[display("{_0}")]
    Bare(String),
}

/// The right-hand side of a comparison.
#[derive(Debug, Clone)]
pub(crate) enum Pattern {
    Text { text: String, ignore_case: bool },
    Regex(Regex),
    Network(IpNet),
    OneOf(Vec<Self>),
}

/// The error for a string that is not a valid constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid constraint {}: {problem}", crate::go::strconv::quote(.text))]
pub struct BadConstraint {
    text: String,
    problem: Problem,
}

/// What is wrong with a constraint or an affinity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("expected == or !=, as in {example}")]
    MissingOperator { example: String },
    #[error("a value must follow the operator, as in {example}")]
    MissingValue { example: String },
    #[error("unexpected = after the operator {operator}")]
    ExtraEqualsSign { operator: String },
    #[error("negation is written with !=, as in {example}")]
    NegatedValue { example: String },
    #[error("the value contains a control character")]
    ControlCharacter,
    #[error(
        "{} is not a valid key: it must start with a letter, a digit or _, and contain only letters, digits, -, _, . and /",
        crate::go::strconv::quote(.0)
    )]
    InvalidKey(String),
    #[error(
        "{0} is not one of node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, \
         node.labels.NAME, engine.labels.NAME; for a label of that name, use engine.labels.{0}"
    )]
    UnknownProperty(String),
    #[error("expected a node name on both sides of each separator, as in node==host1|host2")]
    EmptyNodeName,
    #[error("{0} is not a valid regular expression, as in /host[0-9]+/")]
    InvalidRegex(String),
    #[error("the pattern is too long")]
    PatternTooLong,
    #[error("{0} is neither an IP address nor a network, as in 10.0.0.5 or 10.0.0.0/24")]
    InvalidNetwork(String),
    #[error("a whitelist must list nodes, as in node==host1|host2")]
    WhitelistWithoutNodes,
    #[error("missing label key, as in label==tier or label==tier=front")]
    MissingLabelKey,
    #[error("expected a label value, as in label=={0}front")]
    MissingLabelValue(String),
    #[error(
        "affinities apply to containers and images: to select a node, use a constraint, as in constraint:{0}"
    )]
    AffinityToNode(String),
}

/// Memory limit for one compiled regular expression. No realistic pattern needs more.
const PATTERN_MAX_BYTES: usize = 1 << 18;

impl Constraint {
    /// Parses `KEY==VALUE` or `KEY!=VALUE`. A `~` before the value makes it soft.
    pub fn parse(text: &str) -> Result<Self, BadConstraint> {
        let text = text.trim();
        read(text).map_err(|problem| BadConstraint {
            text: text.to_owned(),
            problem,
        })
    }

    /// Reads a classic Swarm whitelist, `node==host1|host2`, as a constraint on the node's name.
    pub fn parse_whitelist(text: &str) -> Result<Self, BadConstraint> {
        if split_raw(text).key.eq_ignore_ascii_case("node") {
            return Self::parse(text);
        }
        Err(BadConstraint {
            problem: Problem::WhitelistWithoutNodes,
            text: text.trim().to_owned(),
        })
    }

    /// Returns the property that is compared.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns true if the constraint is ignored when no node satisfies it.
    pub fn is_soft(&self) -> bool {
        self.soft
    }

    /// Returns true if a node with these values for the key is allowed. A node may have several values, such as name
    /// and ID. A missing value counts as an empty one.
    pub fn allows(&self, values: &[&str]) -> bool {
        let values = if values.is_empty() { &[""] } else { values };
        values.iter().any(|value| self.pattern.is_match(value)) != self.negated
    }
}

/// The text determines everything else, so comparing it is enough.
impl PartialEq for Constraint {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Constraint {}

fn read(text: &str) -> Result<Constraint, Problem> {
    let parts = split(text)?;
    let key = parse_key(parts.key)?;
    let pattern = parse_pattern(&key, parts.value)?;
    Ok(Constraint {
        text: text.to_owned(),
        key,
        negated: parts.negated,
        soft: parts.soft,
        pattern,
    })
}

/// The parts of `KEY==VALUE`, before the key is checked.
pub(crate) struct Parts<'a> {
    pub(crate) key: &'a str,
    pub(crate) negated: bool,
    pub(crate) soft: bool,
    pub(crate) value: &'a str,
}

/// An expression split at its first operator, valid or not.
struct RawExpression<'a> {
    key: &'a str,
    operator: &'a str,
    value: &'a str,
}

fn split_raw(text: &str) -> RawExpression<'_> {
    let in_operator = |c: char| "=!~<>".contains(c);
    let (key, rest) = text.split_at(text.find(in_operator).unwrap_or(text.len()));
    let value = rest.trim_start_matches(in_operator);
    RawExpression {
        key: key.trim(),
        operator: &rest[..rest.len() - value.len()],
        value: value.trim(),
    }
}

impl RawExpression<'_> {
    /// Suggests the correct expression for an unknown operator.
    fn suggestion(&self) -> String {
        let Self {
            key,
            operator,
            value,
        } = *self;
        if key.is_empty() || value.is_empty() {
            return "zone==b".to_owned();
        }
        let equals = if operator.contains('!') { "!=" } else { "==" };
        let soft = operator.starts_with('=') && operator.ends_with('~');
        format!("{key}{equals}{}{value}", if soft { "~" } else { "" })
    }
}

/// Splits an expression into its parts. The error suggests the correct form.
pub(crate) fn split(text: &str) -> Result<Parts<'_>, Problem> {
    let operators = [text.find("=="), text.find("!=")];
    let at = operators.into_iter().flatten().min();
    let at = at.ok_or_else(|| Problem::MissingOperator {
        example: split_raw(text).suggestion(),
    })?;
    let (key, rest) = text.split_at(at);
    let (operator, value) = rest.split_at(2);
    let key = key.trim_end();
    let value = value.trim_start();
    let (soft, value) = match value.strip_prefix('~') {
        Some(value) => (true, value.trim_start()),
        None => (false, value),
    };
    if value.is_empty() {
        return Err(Problem::MissingValue {
            example: format!("{key}{operator}b"),
        });
    }
    if value.starts_with('=') {
        return Err(Problem::ExtraEqualsSign {
            operator: operator.to_owned(),
        });
    }
    // No valid value begins with `!`, and dropping it would invert the condition.
    if let Some(rest) = value.strip_prefix('!') {
        return Err(Problem::NegatedValue {
            example: format!("{key}!={rest}"),
        });
    }
    if value.contains(char::is_control) {
        return Err(Problem::ControlCharacter);
    }
    Ok(Parts {
        key,
        negated: operator == "!=",
        soft,
        value,
    })
}

/// Validates the syntax of a key.
pub(crate) fn check_key(text: &str) -> Result<(), Problem> {
    let first = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    let rest = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    if !first || !text.chars().all(rest) {
        return Err(Problem::InvalidKey(text.to_owned()));
    }
    Ok(())
}

fn parse_key(text: &str) -> Result<Key, Problem> {
    check_key(text)?;
    if text.eq_ignore_ascii_case("node") {
        return Ok(Key::Node);
    }
    if let Some(name) = strip_prefix_ignore_case(text, "node.labels.") {
        return Ok(Key::NodeLabel(name));
    }
    if let Some(name) = strip_prefix_ignore_case(text, "engine.labels.") {
        return Ok(Key::EngineLabel(name));
    }
    let lower = text.to_ascii_lowercase();
    match lower.as_str() {
        "node.id" => Ok(Key::NodeId),
        "node.hostname" => Ok(Key::Hostname),
        "node.ip" => Ok(Key::Address),
        "node.role" => Ok(Key::Role),
        "node.platform.os" => Ok(Key::Os),
        "node.platform.arch" => Ok(Key::Arch),
        // A typo here must not become a condition that every node meets, or none.
        _ if lower.starts_with("node.") || lower.starts_with("engine.") => {
            Err(Problem::UnknownProperty(text.to_owned()))
        }
        _ => Ok(Key::Bare(text.to_owned())),
    }
}

/// Strips `prefix`, ignoring case. Returns `None` if it does not match or nothing follows.
fn strip_prefix_ignore_case(text: &str, prefix: &str) -> Option<String> {
    let (front, name) = text.split_at_checked(prefix.len())?;
    (front.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
}

fn parse_pattern(key: &Key, value: &str) -> Result<Pattern, Problem> {
    if *key == Key::Address {
        return parse_network(value);
    }
    if *key == Key::Node {
        return parse_names(value);
    }
    pattern(value, !matches!(key, Key::Bare(_)))
}

/// Reads a pattern for node names, or several separated by `|` or `,`. Node names contain neither character.
fn parse_names(value: &str) -> Result<Pattern, Problem> {
    let is_regex = value.len() > 1 && value.starts_with('/') && value.ends_with('/');
    if is_regex || !value.contains(['|', ',']) {
        return pattern(value, false);
    }
    let names = value.split(['|', ',']).map(str::trim);
    let names = names.map(|name| match name {
        "" => Err(Problem::EmptyNodeName),
        name => pattern(name, false),
    });
    names.collect::<Result<_, _>>().map(Pattern::OneOf)
}

/// Parses a literal, a glob or a regular expression.
pub(crate) fn pattern(value: &str, ignore_case: bool) -> Result<Pattern, Problem> {
    let inside = value
        .strip_prefix('/')
        .and_then(|rest| rest.strip_suffix('/'));
    if let Some(regex) = inside.filter(|regex| !regex.is_empty()) {
        return compile(regex, ignore_case)
            .map(Pattern::Regex)
            .map_err(|_| Problem::InvalidRegex(value.to_owned()));
    }
    if value.contains('*') {
        let parts: Vec<_> = value.split('*').map(regex::escape).collect();
        let glob = format!("^{}$", parts.join("(?s:.*)"));
        return compile(&glob, ignore_case)
            .map(Pattern::Regex)
            .map_err(|_| Problem::PatternTooLong);
    }
    Ok(Pattern::Text {
        text: value.to_owned(),
        ignore_case,
    })
}

fn compile(pattern: &str, ignore_case: bool) -> Result<Regex, regex::Error> {
    regexp::builder(pattern, PATTERN_MAX_BYTES)
        .case_insensitive(ignore_case)
        .build()
}

fn parse_network(value: &str) -> Result<Pattern, Problem> {
    let address = value.parse::<IpAddr>().ok();
    let network = address.map(IpNet::from).or_else(|| cidr::parse(value));
    network
        .map(Pattern::Network)
        .ok_or_else(|| Problem::InvalidNetwork(value.to_owned()))
}

impl Pattern {
    pub(crate) fn is_match(&self, value: &str) -> bool {
        match self {
            Self::Text { text, ignore_case } if *ignore_case => text.eq_ignore_ascii_case(value),
            Self::Text { text, .. } => text == value,
            Self::Regex(regex) => regex.is_match(value.as_bytes()),
            Self::Network(network) => value
                .parse::<IpAddr>()
                .is_ok_and(|address| network.contains(&address)),
            Self::OneOf(patterns) => patterns.iter().any(|pattern| pattern.is_match(value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check(text: &str, key: &str, soft: bool) {
        let read = Constraint::parse(text).expect(text);
        assert_eq!(
            (read.key().to_string().as_str(), read.is_soft()),
            (key, soft)
        );
        assert_eq!(read.to_string(), text.trim());
    }

    #[test]
    fn parses_both_dialects() {
        check("zone==b", "zone", false);
        check("node!=host1", "node", false);
        check("storage==~ssd", "storage", true);
        check("zone!=~b", "zone", true);
        check("1zone==b", "1zone", false);
        check(" node.labels.zone == b ", "node.labels.zone", false);
        check("Node.Hostname!=x", "node.hostname", false);
        check("node.platform.arch==~arm64", "node.platform.arch", true);
        check(
            "engine.labels.example.com/a==b",
            "engine.labels.example.com/a",
            false,
        );
        check("node.ip==10.0.0.0/8", "node.ip", false);
        check("node.id==a", "node.id", false);
        check("node.role==worker", "node.role", false);
        check("node.platform.os==linux", "node.platform.os", false);
    }

    #[track_caller]
    fn allows(text: &str, values: &[&str], expected: bool) {
        let read = Constraint::parse(text).expect(text);
        assert_eq!(read.allows(values), expected, "{text} {values:?}");
    }

    #[test]
    fn values_match_exactly() {
        allows("zone==b", &["b"], true);
        allows("zone==b", &["bb"], false);
        allows("zone==b", &["B"], false);
        allows("zone==b", &[], false);
        allows("zone!=b", &["a"], true);
        allows("zone!=b", &["b"], false);
        allows("zone!=b", &[], true);
        allows("node.labels.zone==B", &["b"], true);
        allows("node.labels.zone!=B", &["b"], false);
        allows("node==host1", &["host1", "0a1b"], true);
        allows("node!=host1", &["host1", "0a1b"], false);
        allows("node.platform.arch==x86_64", &["amd64", "x86_64"], true);
    }

    #[test]
    fn patterns_are_globs_and_regular_expressions() {
        allows("zone==b*", &["b"], true);
        allows("zone==b*", &["berlin"], true);
        allows("zone==b*", &["ab"], false);
        allows("zone==*", &[], true);
        allows("kernelversion==6.1*", &["6x1.0"], false);
        allows("zone==*east*", &["us-east-1"], true);
        allows("zone!=*east*", &["us-east-1"], false);
        allows("node==/host[12]/", &["host2"], true);
        allows("node==/host[12]/", &["host3"], false);
        // As in classic Swarm, regular expressions are not implicitly anchored.
        allows("node==/^ost/", &["host1"], false);
        allows("node==/ost/", &["host1"], true);
        allows("node!=~/ost/", &["host1"], false);
        allows("node==/host1|host2/", &["host2"], true);
        allows("node==host1|host2", &["host2", "0a"], true);
        allows("node==host1, h*2", &["host2", "0a"], true);
        allows("node==host1|host2", &["host3", "0a"], false);
        allows("node!=host1|host2", &["host2", "0a"], false);
        allows("node!=host1|host2", &["host3", "0a"], true);
        // For other keys these characters have no special meaning.
        allows("zone==a|b", &["b"], false);
        allows("zone==a|b", &["a|b"], true);
        allows("node.labels.zone==/^B$/", &["b"], true);
        allows("zone==/", &["/"], true);
        allows("zone==/^\\w+$/", &["b_1"], true);
        allows("zone==m*", &["münchen"], true);
        allows("zone==mü*", &["münchen"], true);
        allows("node.ip==10.0.0.0/24", &["10.0.0.9"], true);
        allows("node.ip==10.0.0.0/24", &["10.0.1.9"], false);
        allows("node.ip!=10.0.0.9", &["10.0.0.9"], false);
        allows("node.ip==0.0.0.0/0", &["10.0.0.9"], true);
        allows("node.ip==::/0", &["fd00::1"], true);
        allows("node.ip==fd00::/8", &["10.0.0.9"], false);
        allows("node.ip==10.0.0.9", &["host1"], false);
    }

    #[track_caller]
    fn assert_rejected(text: &str, expected: &str) {
        let actual = Constraint::parse(text).expect_err(text).to_string();
        assert!(actual.starts_with("invalid constraint \""), "{actual}");
        assert!(actual.contains(expected), "{actual}");
    }

    #[test]
    fn syntax_errors_suggest_a_fix() {
        assert_rejected("zone=b", "\"zone=b\": expected == or !=, as in zone==b");
        assert_rejected("zone", "as in zone==b");
        assert_rejected("", "as in zone==b");
        // The error suggests the expression that was probably intended.
        for (text, suggestion) in [
            ("zone~=b", "zone==b"),
            ("zone>=b", "zone==b"),
            ("zone<=b", "zone==b"),
            ("zone~b", "zone==b"),
            ("zone =~ b", "zone==~b"),
            ("zone!~b", "zone!=b"),
            ("zone!b", "zone!=b"),
            ("zone =!~ b", "zone!=~b"),
            ("zone=", "zone==b"),
            ("~=b", "zone==b"),
        ] {
            let actual = Constraint::parse(text).expect_err(text).to_string();
            let advice = format!("expected == or !=, as in {suggestion}");
            assert!(actual.ends_with(&advice), "{actual}");
        }
        assert_rejected(
            "==b",
            "\"\" is not a valid key: it must start with a letter, a digit or _",
        );
        assert_rejected("-zone==b", "\"-zone\" is not a valid key");
        assert_rejected("zo ne==b", "\"zo ne\" is not a valid key");
        assert_rejected("zone==", "a value must follow the operator, as in zone==b");
        assert_rejected("zone!=~", "a value must follow the operator, as in zone!=b");
        assert_rejected("zone===b", "unexpected = after the operator ==");
        assert_rejected("zone==a\nb", "control character");
        assert_rejected("zone==!b", "written with !=, as in zone!=b");
        assert_rejected("zone==~!b", "written with !=, as in zone!=b");
        assert_rejected("zone=!b", "expected == or !=, as in zone!=b");
        assert_rejected(
            "node==host1||host2",
            "expected a node name on both sides of each separator",
        );
        assert_rejected(
            "node.lables.zone==b",
            "is not one of node.id, node.hostname",
        );
        assert_rejected("node.labels.==b", "is not one of node.id");
        assert_rejected(
            "engine.version==1",
            "for a label of that name, use engine.labels.engine.version",
        );
        assert_rejected("node==/host[/", "/host[/ is not a valid regular expression");
        assert_rejected(
            "node.ip==10.0.0.0/33",
            "neither an IP address nor a network",
        );
        assert_rejected("node.ip==host1", "neither an IP address nor a network");
    }

    #[test]
    fn whitelist_accepts_only_the_node_key() {
        let read =
            |text: &str| Constraint::parse_whitelist(text).map_err(|error| error.to_string());
        let whitelist = read("node==host1|host2").expect("a whitelist");
        assert!(whitelist.allows(&["host2", "0a"]) && !whitelist.allows(&["host3", "0b"]));
        assert_eq!(
            read("zone==b"),
            Err(
                "invalid constraint \"zone==b\": a whitelist must list nodes, as in node==host1|host2"
                    .to_owned()
            )
        );
        for other in [
            "host1",
            "host1|host2",
            "",
            "zone=b",
            "=host1",
            "nodes==host1",
        ] {
            let actual = read(other).expect_err(other);
            assert!(
                actual.ends_with(": a whitelist must list nodes, as in node==host1|host2"),
                "{actual}"
            );
        }
        for (typo, advice) in [
            ("node=host1", "as in node==host1"),
            ("node!~host1", "as in node!=host1"),
        ] {
            let actual = read(typo).expect_err(typo);
            assert!(actual.ends_with(advice), "{actual}");
        }
        assert!(read("node!=host1").is_ok_and(|read| !read.allows(&["host1"])));
    }

    /// Examples from classic Swarm's `docs/scheduler/filter`.
    #[test]
    fn classic_swarm_examples_are_compatible() {
        allows("storage==ssd", &["ssd"], true);
        allows("region==us-east", &["us-east"], true);
        allows("region==us*", &["us-east"], true);
        allows("region==us-east*", &["us-west"], false);
        allows("region!=us-east", &["us-west"], true);
        allows("node==node-1", &["node-1", "a"], true);
        allows("node==/node-[12]/", &["node-2", "b"], true);
        allows("node==/node-\\d/", &["node-2", "b"], true);
        allows("node!=/foo\\[bar\\]/", &["foo[bar]", "b"], false);
        allows("node==/(?i)node1/", &["NODE1", "b"], true);
        allows("region==~us-east", &["eu"], false);
        check("region==~us-east", "region", true);
        check("region!=~us*", "region", true);
        allows("kernelversion==4.4.0*", &["4.4.0-21-generic"], true);
        allows("operatingsystem==*Ubuntu*", &["Ubuntu 14.04"], true);
        allows("storagedriver==aufs", &["overlay2"], false);
        allows("com.example.environment!=production", &["test"], true);
    }

    proptest! {
        #[test]
        fn arbitrary_constraints_round_trip(text in "(node|zone|node\\.labels\\.a|node\\.ip)?[=!~]{0,3}[a-z/*\\[\\\\.0-9é ]{0,8}", value in ".{0,6}") {
            if let Ok(read) = Constraint::parse(&text) {
                let with = read.allows(&[&value]);
                prop_assert_eq!(Constraint::parse(&read.to_string()).map(|again| again.allows(&[&value])), Ok(with));
            }
        }
    }
}

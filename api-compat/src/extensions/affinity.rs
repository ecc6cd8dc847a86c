//! Affinities: the containers and images that a container must run next to, or must avoid.
//!
//! The syntax is classic Swarm's: `container==web`, `image==nginx`, `com.example.tier==front`. A node matches if it has
//! a container with that name or ID, an image with that name or ID, or a container with that label. `!=` requires a
//! node that has none. `~` before the value makes the affinity soft. Values may be globs (`web*`) or regular
//! expressions (`/web[0-9]/`). `label==KEY` and `label==KEY=VALUE` match labels whose keys are not valid as keys here.
//!
//! Source: Docker Swarm 1.2.9 `scheduler/filter/affinity.go`, `expr.go`. Unlike in Swarm, an affinity that cannot be
//! parsed is rejected.
//!
//! **Invariant**: an [`Affinity`] knows nothing about nodes; the caller tests it against each name or label value.

use derive_more::Display;

use crate::extensions::constraint::{self, Parts, Pattern, Problem};

/// A rule that places a container with, or away from, another container or an image.
#[derive(Debug, Clone, Display)]
#[display("{text}")]
pub struct Affinity {
    text: String,
    subject: Subject,
    negated: bool,
    soft: bool,
    pattern: Pattern,
}

/// The kind of object that an affinity refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A container, by name or ID.
    Container,
    /// An image, by name, name without tag, or ID.
    Image,
    /// A container that has this label, with a value that matches.
    Label(String),
    /// A container that has this label, whatever its value.
    HasLabel(String),
}

/// The error for a string that is not a valid affinity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid affinity {}: {problem}", crate::go::strconv::quote(.text))]
pub struct BadAffinity {
    text: String,
    problem: Problem,
}

impl Affinity {
    /// Parses `container==NAME`, `image!=NAME` or `LABEL==~VALUE`.
    pub fn parse(text: &str) -> Result<Self, BadAffinity> {
        let text = text.trim();
        read(text).map_err(|problem| BadAffinity {
            text: text.to_owned(),
            problem,
        })
    }

    /// Returns the kind of object that the affinity refers to.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Returns true for `!=`: the container must avoid the subject.
    pub fn is_negated(&self) -> bool {
        self.negated
    }

    /// Returns true if the affinity is ignored when no node satisfies it.
    pub fn is_soft(&self) -> bool {
        self.soft
    }

    /// Returns the literal value to match, or `None` for a pattern. A literal lets the caller use an index instead of a
    /// scan.
    pub fn exact(&self) -> Option<&str> {
        match &self.pattern {
            Pattern::Text { text, .. } => Some(text),
            Pattern::Regex(_) | Pattern::Network(_) | Pattern::OneOf(_) => None,
        }
    }

    /// Returns true if the pattern matches the name or value. Ignores negation.
    pub fn names(&self, value: &str) -> bool {
        self.pattern.is_match(value)
    }
}

/// The text determines everything else, so comparing it is enough.
impl PartialEq for Affinity {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Affinity {}

fn read(text: &str) -> Result<Affinity, Problem> {
    let Parts {
        key,
        negated,
        soft,
        value,
    } = constraint::split(text).map_err(with_affinity_example)?;
    constraint::check_key(key)?;
    let (subject, value) = match &*key.to_ascii_lowercase() {
        "container" => (Subject::Container, value),
        "image" => (Subject::Image, value),
        "label" => match value.split_once('=') {
            Some(("", _)) => return Err(Problem::MissingLabelKey),
            Some((_, "")) => {
                return Err(Problem::MissingLabelValue(value.to_owned()));
            }
            Some((label, value)) => (Subject::Label(label.to_owned()), value),
            None => (Subject::HasLabel(value.to_owned()), "*"),
        },
        "node" => return Err(Problem::AffinityToNode(text.to_owned())),
        _ => (Subject::Label(key.to_owned()), value),
    };
    Ok(Affinity {
        text: text.to_owned(),
        subject,
        negated,
        soft,
        pattern: constraint::pattern(value, false)?,
    })
}

/// Replaces the default example, which is a constraint.
fn with_affinity_example(mut problem: Problem) -> Problem {
    if let Problem::MissingOperator { example }
    | Problem::MissingValue { example }
    | Problem::NegatedValue { example } = &mut problem
    {
        *example = example.replace("zone==b", "container==web");
    }
    problem
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, subject: Subject, flags: &str, exact: Option<&str>) {
        let read = Affinity::parse(text).expect(text);
        let mut actual = String::new();
        if read.is_negated() {
            actual.push('!');
        }
        if read.is_soft() {
            actual.push('~');
        }
        assert_eq!(
            (read.subject(), actual.as_str()),
            (&subject, flags),
            "{text}"
        );
        assert_eq!(read.exact(), exact, "{text}");
        assert_eq!(read.to_string(), text.trim());
    }

    #[test]
    fn parses_subject_and_flags() {
        let label = |key: &str| Subject::Label(key.to_owned());
        check("container==web", Subject::Container, "", Some("web"));
        check("container!=web", Subject::Container, "!", Some("web"));
        check("container!=~web*", Subject::Container, "!~", None);
        check("image==nginx:1.25", Subject::Image, "", Some("nginx:1.25"));
        check("image==~/^redis/", Subject::Image, "~", None);
        check(
            "com.example.tier==front",
            label("com.example.tier"),
            "",
            Some("front"),
        );
        check(" tier == front ", label("tier"), "", Some("front"));
        check("label==1.tier=a=b", label("1.tier"), "", Some("a=b"));
        check(
            "label!=tier",
            Subject::HasLabel("tier".to_owned()),
            "!",
            None,
        );
    }

    #[track_caller]
    fn assert_rejected(text: &str, expected: &str) {
        let actual = Affinity::parse(text).expect_err(text).to_string();
        assert!(actual.starts_with("invalid affinity \""), "{actual}");
        assert!(actual.contains(expected), "{actual}");
    }

    #[test]
    fn syntax_errors_suggest_a_fix() {
        assert_rejected(
            "container=web",
            "\"container=web\": expected == or !=, as in container==web",
        );
        assert_rejected("web", "as in container==web");
        assert_rejected("container==!web", "written with !=, as in container!=web");
        assert_rejected(
            "container==",
            "a value must follow the operator, as in container==b",
        );
        assert_rejected("node==host1", "as in constraint:node==host1");
        assert_rejected(
            "container==/web[/",
            "/web[/ is not a valid regular expression",
        );
        assert_rejected("==web", "\"\" is not a valid key");
        assert_rejected("label===x", "unexpected = after the operator");
        assert_rejected("label==x=", "expected a label value, as in label==x=front");
    }

    #[test]
    fn names_match_exactly_or_by_pattern() {
        let check = |text: &str, name: &str, expected: bool| {
            let read = Affinity::parse(text).expect(text);
            assert_eq!(read.names(name), expected, "{text} {name}");
        };
        check("container==web", "web", true);
        check("container==web", "web2", false);
        check("container==web", "Web", false);
        check("container==web*", "web2", true);
        check("container==/^web[0-9]$/", "web2", true);
        check("container!=/^web[0-9]$/", "web2", true);
        check("label==tier", "", true);
    }
}

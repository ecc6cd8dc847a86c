//! Placement rules, given as environment variables or labels, as in classic Swarm.
//!
//! Examples are `-e constraint:zone==b`, the label `com.docker.swarm.constraints=["zone==b"]`, and `-e
//! affinity:container==web`. The environment variables never reach the engine. They are moved into the label, so that
//! the container still shows what was requested. Flotilla's own labels are easier to write:
//! `com.flotilla.constraint=zone==b; disk==ssd`. Whitelists of nodes (`-e whitelist:node==host1|host2`) are another
//! form of constraints. The reschedule policy (`-e reschedule:on-node-failure`) is read and stored in the same way.
//!
//! Source: Docker Swarm 1.2.9 `cluster/config.go`. Swarm drops malformed rules; here they are rejected.
//!
//! **Invariant**: every rule has an effect, is rejected, or is reported as having no effect.

use crate::containers::create::Body;
use crate::extensions::affinity::Affinity;
use crate::extensions::constraint::Constraint;
use crate::extensions::labels;
use crate::extensions::local_edits::LocalEdits;
use crate::extensions::values;
use crate::json::view::View;
use crate::protocol::error::ApiError;

const CONSTRAINTS: Policy = Policy {
    prefix: "constraint:",
    label: "com.docker.swarm.constraints",
    list: Some(labels::CONSTRAINT),
    example: "zone==b",
};
const AFFINITIES: Policy = Policy {
    prefix: "affinity:",
    label: "com.docker.swarm.affinities",
    list: Some(labels::AFFINITY),
    example: "container==web",
};
const WHITELISTS: Policy = Policy {
    prefix: "whitelist:",
    label: "com.docker.swarm.whitelists",
    list: None,
    example: "node==host1|host2",
};
const RESCHEDULING: Policy = Policy {
    prefix: "reschedule:",
    label: "com.docker.swarm.reschedule-policies",
    list: None,
    example: "on-node-failure",
};
const ALL: [Policy; 4] = [CONSTRAINTS, AFFINITIES, WHITELISTS, RESCHEDULING];

/// A kind of placement rule, and where users can specify it.
struct Policy {
    /// The prefix of its environment variables.
    prefix: &'static str,
    /// The label that holds the rules as a JSON array.
    label: &'static str,
    /// An alternative label that holds them separated by semicolons.
    list: Option<&'static str>,
    /// A valid example.
    example: &'static str,
}

/// A client's placement rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policies {
    /// Constraints. All must be satisfied, except soft ones.
    pub constraints: Vec<Constraint>,
    /// Affinities. All must be satisfied, except soft ones.
    pub affinities: Vec<Affinity>,
    /// The strategy that chooses among the matching nodes.
    pub strategy: Option<String>,
    /// True to reschedule the container when its node fails, false to wait for the node. `None` if unspecified.
    pub moves: Option<bool>,
}

impl Policies {
    /// Reads the rules in a body, removes their environment variables and writes them into its labels.
    pub fn take(body: &mut Body<'_>) -> Result<Self, ApiError> {
        let given = body.edit().root().get_folded("Labels");
        for label in given.iter().flat_map(View::members) {
            labels::check_of_container(&label.key)?;
            super::scoped_socket::check_label(&label.key, &label.value.str().unwrap_or_default())?;
        }
        let entries = body.edit().root().get_folded("Env");
        for entry in entries.iter().flat_map(View::elements) {
            check_entry(&entry.str().unwrap_or_default())?;
        }
        let rules = [
            CONSTRAINTS.read(body)?,
            AFFINITIES.read(body)?,
            WHITELISTS.read(body)?,
            RESCHEDULING.read(body)?,
        ];
        let new_labels: Vec<_> = rules.iter().filter_map(Rules::label).collect();
        let new_labels: Vec<_> = new_labels
            .iter()
            .map(|(label, json)| (*label, json.as_str()))
            .collect();
        if !new_labels.is_empty() {
            body.add_labels(&new_labels);
            let entries = body.edit().root().get_folded("Env");
            if let Some(entries) = entries {
                body.edit().elements(entries, |entry| {
                    let text = entry.str().unwrap_or_default();
                    if is_classic_variable(&text) {
                        crate::json::edit::Change::Drop
                    } else {
                        crate::json::edit::Change::Keep
                    }
                });
            }
        }
        let text = |body: &mut Body<'_>, name| Some(label(body, name)?.str()?.into_owned());
        let strategy = text(body, labels::STRATEGY);
        let on_node_loss = text(body, labels::ON_NODE_LOSS);
        if let Some(count) = text(body, labels::MIN_AVAILABLE)
            && values::parse::<u32>(&count).is_none()
        {
            return Err(ApiError::bad_parameter(format!(
                "label {}: `{count}` must be a number of containers",
                labels::MIN_AVAILABLE
            )));
        }
        if let Some(word) = text(body, labels::ON_UNHEALTHY) {
            restarts_when_unhealthy(&word)?;
        }
        if let Some(word) = text(body, labels::LOCAL_EDITS) {
            LocalEdits::parse(&word)?;
        }
        if let Some(word) = text(body, labels::DEPLOY_KEYS)
            && values::keyword(&word, &[("apply", ()), ("ignore", ())]).is_none()
        {
            return Err(ApiError::bad_parameter(format!(
                "label {}: `{word}` must be `apply` or `ignore`",
                labels::DEPLOY_KEYS
            )));
        }
        if let Some(word) = text(body, labels::EXCLUSIVE)
            && values::boolean(&word).is_none()
        {
            return Err(ApiError::bad_parameter(format!(
                "label {}: `{word}` must be `true` or `false`",
                labels::EXCLUSIVE
            )));
        }
        let all = rules.each_ref().map(|rules| rules.all.as_slice());
        Self::parse(all, strategy.as_deref(), on_node_loss.as_deref())
    }

    /// Reads the rules of an existing container. Its labels contain all of them.
    pub fn of_labels(labels: &[(&str, &str)]) -> Result<Self, ApiError> {
        let value = |name: &str| {
            labels
                .iter()
                .find(|(key, _)| *key == name)
                .map(|pair| pair.1)
        };
        let read = |policy: Policy| {
            let mut all = match value(policy.label) {
                Some(text) => policy.read_array(text)?,
                None => Vec::new(),
            };
            let list = policy.list.and_then(value);
            all.extend(listed(list.unwrap_or_default()));
            Ok::<_, ApiError>(all)
        };
        let all = [
            read(CONSTRAINTS)?,
            read(AFFINITIES)?,
            read(WHITELISTS)?,
            read(RESCHEDULING)?,
        ];
        let all = all.each_ref().map(Vec::as_slice);
        Self::parse(all, value(labels::STRATEGY), value(labels::ON_NODE_LOSS))
    }

    /// Like [`Self::of_labels`], but skips invalid labels. A container may have inherited them from its image, and they
    /// must not invalidate its own.
    pub fn of_valid_labels(labels: &[(&str, &str)]) -> Self {
        Self::of_labels(labels).unwrap_or_else(|_| {
            let mut valid = labels.to_vec();
            valid.retain(|label| Self::of_labels(&[*label]).is_ok());
            Self::of_labels(&valid).unwrap_or_default()
        })
    }

    fn parse(
        [constraints, affinities, whitelists, rescheduling]: [&[String]; 4],
        strategy: Option<&str>,
        on_node_loss: Option<&str>,
    ) -> Result<Self, ApiError> {
        let bad = |error: &dyn std::error::Error| ApiError::bad_parameter(error.to_string());
        let constraints = constraints.iter().map(|text| Constraint::parse(text));
        let whitelists = whitelists
            .iter()
            .map(|text| Constraint::parse_whitelist(text));
        let affinities = affinities.iter().map(|text| Affinity::parse(text));
        Ok(Self {
            constraints: constraints
                .chain(whitelists)
                .collect::<Result<_, _>>()
                .map_err(|error| bad(&error))?,
            affinities: affinities
                .collect::<Result<_, _>>()
                .map_err(|error| bad(&error))?,
            strategy: strategy.map(str::to_owned),
            moves: match on_node_loss {
                Some(text) => Some(read_on_node_loss(text)?),
                None => read_rescheduling(rescheduling)?,
            },
        })
    }
}

/// Rejects an environment variable that looks like a misspelt rule, such as `constraints:zone==b`. It would have no
/// effect.
fn check_entry(entry: &str) -> Result<(), ApiError> {
    let Some((word, rule)) = entry.split_once(':') else {
        return Ok(());
    };
    let is_rule = ["==", "!="].iter().any(|operator| rule.contains(operator));
    if !is_rule && !rule.starts_with("on-node-failure") {
        return Ok(());
    }
    let word = word.trim().to_ascii_lowercase();
    let nearest = ALL.iter().map(|policy| {
        let known = policy.prefix.trim_end_matches(':');
        (labels::distance(&word, known), policy.prefix)
    });
    match nearest
        .min()
        .filter(|(edits, _)| *edits <= labels::MAX_TYPO_DISTANCE)
    {
        Some((_, prefix)) if !entry.starts_with(prefix) => Err(ApiError::bad_parameter(format!(
            "the environment entry {entry} would have no effect: did you mean {prefix}{rule}?"
        ))),
        _ => Ok(()),
    }
}

/// Rejects build arguments (a JSON object) that contain classic Swarm placement rules.
pub fn check_build_arguments(json: &str) -> Result<(), ApiError> {
    // The engine will reject malformed JSON.
    let Ok(arguments) = View::parse(json.as_bytes()) else {
        return Ok(());
    };
    let mut names = arguments.members().map(|argument| argument.key);
    let policy = names.find(|name| ALL.iter().any(|policy| name.starts_with(policy.prefix)));
    match policy {
        None => Ok(()),
        Some(name) => Err(ApiError::bad_parameter(format!(
            "build argument {name}: builds do not support placement rules; the image is copied to each node that needs it, and \
             engines with the label com.flotilla.builder=false do not run builds"
        ))),
    }
}

fn read_on_node_loss(text: &str) -> Result<bool, ApiError> {
    values::keyword(text, &[("move", true), ("hold", false)]).ok_or_else(|| {
        ApiError::bad_parameter(format!(
            "label {}: `{text}` must be `move` or `hold`",
            labels::ON_NODE_LOSS
        ))
    })
}

/// Reads the reschedule policy: `off` or `on-node-failure`, at most one of them.
fn read_rescheduling(policies: &[String]) -> Result<Option<bool>, ApiError> {
    match policies {
        [] => Ok(None),
        [one] if values::is_keyword(one, "off") => Ok(Some(false)),
        [one] if values::is_keyword(one, "on-node-failure") => Ok(Some(true)),
        [one] => Err(ApiError::bad_parameter(format!(
            "invalid reschedule policy {}: expected on-node-failure or off",
            crate::go::strconv::quote(one)
        ))),
        several => Err(ApiError::bad_parameter(format!(
            "expected one reschedule policy, on-node-failure or off, but got {}: {}",
            several.len(),
            several.join(", ")
        ))),
    }
}

/// Returns true for a label of classic Swarm, such as `com.docker.swarm.constraints`.
pub(crate) fn is_classic_label(label: &str) -> bool {
    ALL.iter().any(|policy| policy.label == label)
}

/// Returns true for an environment variable of classic Swarm, such as `constraint:zone==b`.
pub(crate) fn is_classic_variable(entry: &str) -> bool {
    ALL.iter().any(|policy| entry.starts_with(policy.prefix))
}

/// Splits a list at semicolons and line breaks.
fn listed(text: &str) -> impl Iterator<Item = String> {
    let parts = values::trim(text).split([';', '\n']).map(values::trim);
    parts.filter(|part| !part.is_empty()).map(str::to_owned)
}

/// Returns the value of a label in the body.
fn label<'a>(body: &mut Body<'a>, name: &str) -> Option<View<'a>> {
    body.edit().root().get_folded("Labels")?.get(name)
}

/// All rules of one policy.
struct Rules {
    policy: Policy,
    /// The rules; those from labels come first, as in classic Swarm.
    all: Vec<String>,
    /// The rules to store in the label.
    stored: Vec<String>,
    /// True if some came from the environment.
    in_environment: bool,
}

impl Rules {
    /// Returns the label to write, or `None` if the environment adds nothing to it.
    fn label(&self) -> Option<(&'static str, String)> {
        self.in_environment.then(|| {
            (
                self.policy.label,
                serde_json::json!(self.stored).to_string(),
            )
        })
    }
}

/// Parses the label that decides whether an unhealthy container is restarted.
pub fn restarts_when_unhealthy(word: &str) -> Result<bool, ApiError> {
    values::keyword(word, &[("restart", true), ("ignore", false)]).ok_or_else(|| {
        ApiError::bad_parameter(format!(
            "label {}: `{word}` must be `restart` or `ignore`",
            labels::ON_UNHEALTHY
        ))
    })
}

impl Policy {
    fn read(self, body: &mut Body<'_>) -> Result<Rules, ApiError> {
        let mut stored = match label(body, self.label) {
            Some(value) => self.read_label(value)?,
            None => Vec::new(),
        };
        let before = stored.len();
        let entries = body.edit().root().get_folded("Env");
        let entries = entries.iter().flat_map(View::elements);
        let entries = entries.filter_map(|entry| {
            let text = entry.str()?;
            Some(text.strip_prefix(self.prefix)?.to_owned())
        });
        let mut entries: Vec<_> = entries.collect();
        let in_environment = !entries.is_empty();
        // A request that was copied from an inspect response has each entry in the label too.
        entries.retain(|entry| !stored.contains(entry));
        stored.extend(entries);
        let list = self.list.and_then(|list| label(body, list)?.str());
        let listed = listed(list.as_deref().unwrap_or_default());
        let mut all = stored.clone();
        all.splice(before..before, listed);
        Ok(Rules {
            in_environment,
            policy: self,
            all,
            stored,
        })
    }

    fn read_label(&self, value: View<'_>) -> Result<Vec<String>, ApiError> {
        self.read_array(&value.str().unwrap_or_default())
    }

    fn read_array(&self, text: &str) -> Result<Vec<String>, ApiError> {
        serde_json::from_str(text).map_err(|_| {
            let or = self.list.map_or_else(String::new, |list| {
                format!("; without brackets, {list} accepts a semicolon-separated list")
            });
            ApiError::bad_parameter(format!(
                "the label {} must be a JSON array of strings, as in [\"{}\"], but is {}{or}",
                self.label,
                self.example,
                crate::go::strconv::quote(text),
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(body: &str, constraints: &[&str], sent: &str) {
        let mut read = Body::parse(body.as_bytes()).expect("a body");
        let policies = Policies::take(&mut read).expect("policies");
        let shown: Vec<_> = policies
            .constraints
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(shown, constraints);
        assert_eq!(String::from_utf8(read.finish()).expect("text"), sent);
    }

    #[test]
    fn body_without_rules_is_unchanged() {
        let plain = r#"{"Image":"a","Env":["a=b","constraint=x"],"Labels":{"x":"y"}}"#;
        check(plain, &[], plain);
        check(
            r#"{"Image":"a","Env":null}"#,
            &[],
            r#"{"Image":"a","Env":null}"#,
        );
    }

    #[test]
    fn misspelt_variable_is_rejected() {
        let check = |entry: &str, suggestion: Option<&str>| {
            let message = check_entry(entry).map_err(|error| error.message);
            let expected = suggestion.map_or(Ok(()), |suggestion| {
                Err(format!(
                    "the environment entry {entry} would have no effect: did you mean {suggestion}?"
                ))
            });
            assert_eq!(message, expected);
        };
        check("constraints:zone==b", Some("constraint:zone==b"));
        check("Constraint:zone!=b", Some("constraint:zone!=b"));
        check("affinities:container==web", Some("affinity:container==web"));
        check(
            "reschedul:on-node-failure",
            Some("reschedule:on-node-failure"),
        );
        check("constraint:zone==b", None);
        check("constraint:zone=b", None);
        check("constraints=zone==b", None);
        check("constraints:zone", None);
        check("URL=http://a/?b==c", None);
        check("a:b==c", None);
    }

    #[test]
    fn variables_move_into_a_label() {
        check(
            r#"{"Image":"a","Env":["a=b","constraint:zone==b","constraint:node!=/h1/"]}"#,
            &["zone==b", "node!=/h1/"],
            r#"{"Image":"a","Env":["a=b"],"Labels":{"com.docker.swarm.constraints":"[\"zone==b\",\"node!=/h1/\"]"}}"#,
        );
        check(
            r#"{"Image":"a","env":["constraint:zone==b"],"Labels":{"x":"y"}}"#,
            &["zone==b"],
            r#"{"Image":"a","env":[],"Labels":{"x":"y","com.docker.swarm.constraints":"[\"zone==b\"]"}}"#,
        );
    }

    #[test]
    fn label_rules_precede_variables() {
        let label = r#"{"Image":"a","Labels":{"com.docker.swarm.constraints":"[\"zone==b\"]"}}"#;
        check(label, &["zone==b"], label);
        check(
            r#"{"Image":"a","Env":["constraint:disk==ssd"],"Labels":{"com.docker.swarm.constraints":"[\"zone==b\"]"}}"#,
            &["zone==b", "disk==ssd"],
            r#"{"Image":"a","Env":[],"Labels":{"com.docker.swarm.constraints":"[\"zone==b\",\"disk==ssd\"]"}}"#,
        );
    }

    #[test]
    fn affinities_move_into_a_label() {
        let body = r#"{"Image":"a","Env":["affinity:container==web","constraint:zone==b"]}"#;
        let mut read = Body::parse(body.as_bytes()).expect("a body");
        let policies = Policies::take(&mut read).expect("policies");
        let shown: Vec<_> = policies
            .affinities
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(shown, ["container==web"]);
        assert_eq!(
            String::from_utf8(read.finish()).expect("text"),
            r#"{"Image":"a","Env":[],"Labels":{"com.docker.swarm.constraints":"[\"zone==b\"]","com.docker.swarm.affinities":"[\"container==web\"]"}}"#
        );
    }

    #[test]
    fn flotilla_labels_use_semicolons() {
        let body = r#"{"Image":"a","Env":["constraint:a==1"],"Labels":{"com.flotilla.constraint":"zone==b; disk==/s,d/;","com.flotilla.affinity":"container!=web","com.flotilla.strategy":"binpack"}}"#;
        let mut read = Body::parse(body.as_bytes()).expect("a body");
        let policies = Policies::take(&mut read).expect("policies");
        let constraints = policies.constraints.iter().map(ToString::to_string);
        let affinities = policies.affinities.iter().map(ToString::to_string);
        assert_eq!(
            constraints.chain(affinities).collect::<Vec<_>>(),
            ["zone==b", "disk==/s,d/", "a==1", "container!=web"]
        );
        assert_eq!(policies.strategy.as_deref(), Some("binpack"));
        let sent = String::from_utf8(read.finish()).expect("text");
        assert!(
            sent.contains(r#""com.docker.swarm.constraints":"[\"a==1\"]""#),
            "{sent}"
        );
    }

    #[test]
    fn policies_are_read_from_container_labels() {
        let labels = [
            ("com.docker.swarm.constraints", r#"["zone==b"]"#),
            ("com.flotilla.constraint", "disk==ssd"),
            ("com.flotilla.affinity", "container==web;"),
        ];
        let policies = Policies::of_labels(&labels).expect("policies");
        let constraints = policies.constraints.iter().map(ToString::to_string);
        let affinities = policies.affinities.iter().map(ToString::to_string);
        assert_eq!(
            constraints.chain(affinities).collect::<Vec<_>>(),
            ["zone==b", "disk==ssd", "container==web"]
        );
        assert!(Policies::of_labels(&[("com.flotilla.affinity", "web")]).is_err());
    }

    #[test]
    fn invalid_inherited_label_is_skipped() {
        let labels = [
            (labels::AFFINITY, "web"),
            (labels::CONSTRAINT, "\"a==1\r\nb==2\""),
        ];
        assert_eq!(Policies::of_valid_labels(&labels).constraints.len(), 2);
    }

    #[test]
    fn exclusive_accepts_any_boolean_spelling() {
        for (word, expected) in [("True", true), ("yes", true), ("1", true), ("No", false)] {
            let body = format!(r#"{{"Image":"a","Labels":{{"com.flotilla.exclusive":"{word}"}}}}"#);
            let mut body = Body::parse(body.as_bytes()).expect("a body");
            assert_eq!(
                body.read().expect(word).exclusive.is_some(),
                expected,
                "{word}"
            );
            Policies::take(&mut body).expect(word);
        }
    }

    #[test]
    fn whitelist_is_a_constraint() {
        check(
            r#"{"Image":"a","Env":["whitelist:node==h1|h2","constraint:zone==b"]}"#,
            &["zone==b", "node==h1|h2"],
            r#"{"Image":"a","Env":[],"Labels":{"com.docker.swarm.constraints":"[\"zone==b\"]","com.docker.swarm.whitelists":"[\"node==h1|h2\"]"}}"#,
        );
        let label = r#"{"Image":"a","Labels":{"com.docker.swarm.whitelists":"[\"node==h1\"]"}}"#;
        check(label, &["node==h1"], label);
        let stored = Policies::of_labels(&[("com.docker.swarm.whitelists", r#"["node==h1"]"#)]);
        assert_eq!(stored.expect("policies").constraints.len(), 1);
    }

    #[test]
    fn parses_reschedule_policy() {
        let check = |fields: &str, expected: bool, sent: &str| {
            let body = format!(r#"{{"Image":"a",{fields}}}"#);
            let mut read = Body::parse(body.as_bytes()).expect("a body");
            let policies = Policies::take(&mut read).expect("policies");
            assert_eq!(policies.moves, Some(expected), "{fields}");
            let text = String::from_utf8(read.finish()).expect("text");
            assert_eq!(text, format!(r#"{{"Image":"a",{sent}}}"#));
        };
        let label = r#""Labels":{"com.docker.swarm.reschedule-policies":"[\"on-node-failure\"]"}"#;
        check(label, true, label);
        check(
            r#""Env":["reschedule:on-node-failure"]"#,
            true,
            &format!(r#""Env":[],{label}"#),
        );
        let off = r#""Labels":{"com.docker.swarm.reschedule-policies":"[\"off\"]"}"#;
        check(
            r#""Env":["reschedule:off"]"#,
            false,
            &format!(r#""Env":[],{off}"#),
        );
        for (word, expected) in [("move", true), ("hold", false), (" Hold", false)] {
            let label = format!(r#""Labels":{{"com.flotilla.on-node-loss":"{word}"}}"#);
            check(&label, expected, &label);
        }
        assert_rejected(
            r#"{"Image":"a","Labels":{"com.flotilla.on-node-loss":"stay"}}"#,
            "label com.flotilla.on-node-loss: `stay` must be `move` or `hold`",
        );
        assert_rejected(
            r#"{"Image":"a","Env":["reschedule:always"]}"#,
            "invalid reschedule policy \"always\": expected on-node-failure or off",
        );
        assert_rejected(
            r#"{"Image":"a","Env":["reschedule:off","reschedule:on-node-failure"]}"#,
            "expected one reschedule policy, on-node-failure or off, but got 2: off, on-node-failure",
        );
        assert_rejected(
            r#"{"Image":"a","Labels":{"com.docker.swarm.reschedule-policies":"on-node-failure"}}"#,
            "the label com.docker.swarm.reschedule-policies must be a JSON array of strings, as in [\"on-node-failure\"], but is \"on-node-failure\"",
        );
    }

    #[track_caller]
    fn assert_rejected(body: &str, expected: &str) {
        let mut read = Body::parse(body.as_bytes()).expect("a body");
        let error = Policies::take(&mut read).expect_err(body);
        assert_eq!(error.status, http::StatusCode::BAD_REQUEST);
        assert_eq!(error.message, expected);
    }

    #[test]
    fn builds_reject_placement_rules() {
        for valid in ["", "null", "{", r#"{"a":"1","constraint":null}"#] {
            assert_eq!(check_build_arguments(valid), Ok(()), "{valid}");
        }
        for rule in [
            r#"{"a":"1","constraint:node":"=host2"}"#,
            r#"{"affinity:container!":"x"}"#,
        ] {
            let rejected = check_build_arguments(rule).expect_err(rule);
            assert_eq!(rejected.status, http::StatusCode::BAD_REQUEST);
            assert!(
                rejected
                    .message
                    .contains("builds do not support placement rules"),
                "{rejected:?}"
            );
        }
    }

    #[test]
    fn labels_without_effect_are_rejected() {
        assert_rejected(
            r#"{"Image":"a","labels":{"x":"y","com.flotilla.constraints":"zone==b"}}"#,
            "the label com.flotilla.constraints would have no effect on a container: did you mean com.flotilla.constraint?",
        );
    }

    #[test]
    fn malformed_rules_are_rejected() {
        assert_rejected(
            r#"{"Image":"a","Env":["constraint:zone=b"]}"#,
            "invalid constraint \"zone=b\": expected == or !=, as in zone==b",
        );
        assert_rejected(
            r#"{"Image":"a","Labels":{"com.docker.swarm.constraints":"zone==b"}}"#,
            "the label com.docker.swarm.constraints must be a JSON array of strings, as in [\"zone==b\"], but is \"zone==b\"; without brackets, com.flotilla.constraint accepts a semicolon-separated list",
        );
        assert_rejected(
            r#"{"Image":"a","Env":["whitelist:zone==b"]}"#,
            "invalid constraint \"zone==b\": a whitelist must list nodes, as in node==host1|host2",
        );
        assert_rejected(
            r#"{"Image":"a","Env":["affinity:container=web"]}"#,
            "invalid affinity \"container=web\": expected == or !=, as in container==web",
        );
        assert_rejected(
            r#"{"Image":"a","Labels":{"com.docker.swarm.constraints":"[\"zone\"]"}}"#,
            "invalid constraint \"zone\": expected == or !=, as in zone==b",
        );
    }
}

//! The `filters` parameter: both JSON forms, the keys that each list accepts, and the matching rules.
//!
//! Source: moby 28.5.2 `api/types/filters/parse.go`; the accepted keys from the lists and prunes of `daemon`, `volume`,
//! `plugin`, `registry`, `builder` and `daemon/cluster`.
//!
//! **Invariant**: an unknown key is rejected, never ignored: a prune with a misread filter would delete too much.

use std::collections::BTreeMap;

use regex::bytes::Regex;

use crate::go::regexp;
use crate::protocol::error::ApiError;

/// Parsed filters: the requested values for each key.
///
/// The map form of the JSON gives each value a boolean. No known client sends `false`. It is preserved, as in the
/// engine: an exact match fails on it, a pattern does not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filters {
    fields: BTreeMap<String, BTreeMap<String, bool>>,
}

/// Memory limit for the compiled patterns of one key together. A dozen bytes of a pattern can take a megabyte.
const PATTERNS_MAX_BYTES: usize = 16 << 20;

/// Keys of `GET /containers/json`, including Flotilla's `node`.
pub const CONTAINERS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
    "node",
];
/// Keys of `GET /images/json`, including Flotilla's `node`. `label!` only works with the containerd image store.
pub const IMAGES: &[&str] = &[
    "before",
    "dangling",
    "label",
    "label!",
    "reference",
    "since",
    "until",
    "node",
];
/// Keys of `GET /networks`, including Flotilla's `node`.
pub const NETWORKS: &[&str] = &[
    "dangling", "driver", "id", "label", "name", "scope", "type", "node",
];
/// Keys of `GET /volumes`, including Flotilla's `node`.
pub const VOLUMES: &[&str] = &["dangling", "driver", "label", "name", "node"];
/// Keys of `GET /plugins`, including Flotilla's `node`.
pub const PLUGINS: &[&str] = &["capability", "enabled", "node"];
/// Keys of `POST /containers/prune`, including Flotilla's `node`.
pub const CONTAINER_PRUNE: &[&str] = &["label", "label!", "until", "node"];
/// Keys of `POST /networks/prune`, including Flotilla's `node`.
pub const NETWORK_PRUNE: &[&str] = &["label", "label!", "until", "node"];
/// Keys of `POST /images/prune`, including Flotilla's `node`.
pub const IMAGE_PRUNE: &[&str] = &["dangling", "label", "label!", "until", "node"];
/// Keys of `POST /volumes/prune`, including Flotilla's `node`.
pub const VOLUME_PRUNE: &[&str] = &["all", "label", "label!", "node"];
/// Keys of `POST /build/prune`, including Flotilla's `node`.
pub const BUILD_PRUNE: &[&str] = &[
    "description",
    "id",
    "inuse",
    "label",
    "label!",
    "parent",
    "private",
    "shared",
    "type",
    "until",
    "unused-for",
    "node",
];
/// Keys of `GET /services`.
pub const SERVICES: &[&str] = &["id", "label", "mode", "name", "runtime"];
/// Keys of `GET /tasks`.
pub const TASKS: &[&str] = &[
    "_up-to-date",
    "desired-state",
    "id",
    "label",
    "name",
    "node",
    "runtime",
    "service",
];
/// Keys of `GET /nodes`.
pub const NODES: &[&str] = &["id", "label", "membership", "name", "node.label", "role"];
/// Keys of `GET /secrets`.
pub const SECRETS: &[&str] = &["id", "label", "name", "names"];
/// Keys of `GET /configs`.
pub const CONFIGS: &[&str] = &["id", "label", "name"];

impl Filters {
    /// Parses the parameter. An empty string and `null` mean no filters. Anything else that is not JSON of one of the
    /// two forms is the engine's 400 `invalid filter`.
    pub fn parse(json: &str) -> Result<Self, ApiError> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        type Keys<T> = Option<BTreeMap<String, Option<T>>>;
        if let Ok(keys) = serde_json::from_str::<Keys<BTreeMap<String, Option<bool>>>>(json) {
            return Ok(Self::collect(keys, |values| {
                values
                    .into_iter()
                    .map(|(value, on)| (value, on.unwrap_or(false)))
                    .collect()
            }));
        }
        let keys = serde_json::from_str::<Keys<Vec<Option<String>>>>(json)
            .map_err(|_| ApiError::bad_parameter("invalid filter"))?;
        Ok(Self::collect(keys, |values| {
            values
                .into_iter()
                .map(|value| (value.unwrap_or_default(), true))
                .collect()
        }))
    }

    fn collect<T>(
        keys: Option<BTreeMap<String, Option<T>>>,
        values: impl Fn(T) -> BTreeMap<String, bool>,
    ) -> Self {
        let fields = keys.unwrap_or_default().into_iter();
        Self {
            fields: fields
                .map(|(key, value)| (key, value.map(&values).unwrap_or_default()))
                .collect(),
        }
    }

    /// Rejects keys that are not `accepted`: `invalid filter 'x'`.
    pub fn validate(&self, accepted: &[&str]) -> Result<(), ApiError> {
        match self
            .fields
            .keys()
            .find(|key| !accepted.contains(&key.as_str()))
        {
            Some(key) => Err(ApiError::bad_parameter(format!("invalid filter '{key}'"))),
            None => Ok(()),
        }
    }

    /// Returns true if there are no filters.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Returns true if `key` is present, even without values.
    pub fn contains(&self, key: &str) -> bool {
        self.fields.contains_key(key)
    }

    /// Returns the values of `key`, sorted.
    pub fn get<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.fields
            .get(key)
            .into_iter()
            .flatten()
            .map(|(value, _)| value.as_str())
    }

    /// Adds a value.
    pub fn add(&mut self, key: &str, value: &str) {
        self.fields
            .entry(key.to_owned())
            .or_default()
            .insert(value.to_owned(), true);
    }

    /// Removes a key and its values. Used for Flotilla's own keys, which an engine would reject.
    pub fn remove(&mut self, key: &str) {
        self.fields.remove(key);
    }

    /// Returns the parameter for an engine, in the form that every version understands; empty if there are no filters.
    pub fn to_json(&self) -> String {
        if self.is_empty() {
            String::new()
        } else {
            serde_json::json!(self.fields).to_string()
        }
    }

    /// Returns true if `key` has no values or `source` is one of them.
    pub fn exact_match(&self, key: &str, source: &str) -> bool {
        match self.values(key) {
            Some(values) => values.get(source).copied().unwrap_or(false),
            None => true,
        }
    }

    /// Returns true if `key` has no values or `source` begins with one of them.
    pub fn fuzzy_match(&self, key: &str, source: &str) -> bool {
        self.exact_match(key, source) || self.get(key).any(|prefix| source.starts_with(prefix))
    }

    /// Returns the values of `key` as compiled patterns.
    pub fn patterns(&self, key: &str) -> Patterns {
        let share = PATTERNS_MAX_BYTES / self.get(key).count().max(16);
        let compile = |value| Pattern::new(value, share);
        Patterns {
            exact: self.values(key).cloned(),
            compiled: self.get(key).filter_map(compile).collect(),
        }
    }

    /// Returns true if every value of `key` (`name` or `name=value`) holds for the labels that `label` looks up.
    pub fn match_labels<'l>(&self, key: &str, label: impl Fn(&str) -> Option<&'l str>) -> bool {
        self.get(key).all(|filter| match filter.split_once('=') {
            Some((name, value)) => label(name) == Some(value),
            None => label(filter).is_some(),
        })
    }

    /// Matches labels for prune requests: all of `label` must match, and not all of `label!`.
    pub fn match_labels_and_not<'l>(&self, label: impl Fn(&str) -> Option<&'l str>) -> bool {
        self.match_labels("label", &label)
            && !(self.contains("label!") && self.match_labels("label!", &label))
    }

    /// Returns the boolean filter `key`, which must be either true (`1`, `true`) or false (`0`, `false`), or `absent`
    /// if the key is missing. The error is the engine's `invalid filter 'dangling=[x]'`.
    pub fn bool_or(&self, key: &str, absent: bool) -> Result<bool, ApiError> {
        let Some(values) = self.fields.get(key) else {
            return Ok(absent);
        };
        if values.is_empty() {
            return Err(ApiError::bad_parameter(format!("invalid filter '{key}'")));
        }
        let has = |value: &str| values.get(value).copied().unwrap_or(false);
        match (has("0") || has("false"), has("1") || has("true")) {
            (false, true) => Ok(true),
            (true, false) => Ok(false),
            _ => {
                let all = self.get(key).collect::<Vec<_>>().join(" ");
                Err(ApiError::bad_parameter(format!(
                    "invalid filter '{key}=[{all}]'"
                )))
            }
        }
    }

    /// Returns the values of a key, or `None` if it has none.
    fn values(&self, key: &str) -> Option<&BTreeMap<String, bool>> {
        self.fields.get(key).filter(|values| !values.is_empty())
    }
}

/// The compiled values of one key. A source matches if it equals one or contains a match of one.
#[derive(Debug, Clone, Default)]
pub struct Patterns {
    exact: Option<BTreeMap<String, bool>>,
    compiled: Vec<Pattern>,
}

#[derive(Debug, Clone)]
enum Pattern {
    /// A value without any special character.
    Literal(String),
    Regex(Regex),
}

impl Patterns {
    /// Returns true if there are no values, so that every source matches.
    pub fn is_empty(&self) -> bool {
        self.exact.is_none()
    }

    /// Returns true if `source` matches.
    pub fn is_match(&self, source: &str) -> bool {
        let Some(exact) = &self.exact else {
            return true;
        };
        exact.get(source).copied().unwrap_or(false)
            || self.compiled.iter().any(|pattern| match pattern {
                Pattern::Literal(text) => source.contains(text.as_str()),
                Pattern::Regex(regex) => regex.is_match(source.as_bytes()),
            })
    }
}

impl Pattern {
    /// Compiles a value. Returns `None` for an invalid regular expression, which Go skips.
    fn new(value: &str, max_bytes: usize) -> Option<Self> {
        if !value.contains(|c: char| "\\.+*?()|[]{}^$".contains(c)) {
            return Some(Self::Literal(value.to_owned()));
        }
        regexp::builder(value, max_bytes)
            .build()
            .ok()
            .map(Self::Regex)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filters(json: &str) -> Filters {
        Filters::parse(json).expect("filters")
    }

    #[test]
    fn patterns_share_one_memory_limit() {
        let long = "a".repeat(5000);
        let mut filters = filters(r#"{"name":["a{5000}", "^/web$"]}"#);
        assert!(filters.patterns("name").is_match(&long));
        (0..1000).for_each(|number| filters.add("name", &number.to_string()));
        assert!(!filters.patterns("name").is_match(&long));
        assert!(filters.patterns("name").is_match("/web"));
    }

    #[track_caller]
    fn check(json: &str, expected: &str) {
        let actual = Filters::parse(json)
            .map_or_else(|error| error.to_string(), |filters| filters.to_json());
        assert_eq!(actual, expected, "{json}");
    }

    #[test]
    fn parses_both_json_forms() {
        check("", "");
        check("null", "");
        check("{}", "");
        check(
            r#"{"label":{"a=b":true,"c":true}}"#,
            r#"{"label":{"a=b":true,"c":true}}"#,
        );
        check(
            r#"{"label":["a=b","c"],"name":[]}"#,
            r#"{"label":{"a=b":true,"c":true},"name":{}}"#,
        );
        check(
            r#"{"label":{"a":false,"b":null},"x":null}"#,
            r#"{"label":{"a":false,"b":false},"x":{}}"#,
        );
        for bad in [
            "x",
            "[]",
            r#"{"a":"b"}"#,
            r#"{"a":{"b":1}}"#,
            r#"{"a":["b"],"c":{"d":true}}"#,
            "{}{}",
        ] {
            check(bad, "invalid filter");
        }
    }

    #[test]
    fn unknown_keys_are_rejected() {
        let rejected = filters(r#"{"name":["a"],"foo":["b"]}"#).validate(CONTAINERS);
        assert_eq!(
            rejected.map_err(|error| error.message),
            Err("invalid filter 'foo'".to_owned())
        );
        assert_eq!(filters(r#"{"name":["a"]}"#).validate(CONTAINERS), Ok(()));
    }

    #[test]
    fn values_match_exactly_by_prefix_or_by_pattern() {
        let some = filters(r#"{"n":["web.1","^/x$","(","b+"],"none":[]}"#);
        assert!(some.exact_match("n", "web.1") && !some.exact_match("n", "web"));
        assert!(some.exact_match("absent", "x") && some.exact_match("none", "x"));
        assert!(some.fuzzy_match("n", "web.12") && !some.fuzzy_match("n", "a web.1"));
        for found in ["my-web-1", "/x", "abba", "("] {
            assert!(some.patterns("n").is_match(found), "{found}");
        }
        for unmatched in ["we", "/xx", "x"] {
            assert!(!some.patterns("n").is_match(unmatched), "{unmatched}");
        }
        let off = filters(r#"{"off":{"a":false}}"#);
        assert!(!off.exact_match("off", "a") && off.patterns("off").is_match("a"));
    }

    #[test]
    fn all_labels_must_match() {
        let labels = |name: &str| match name {
            "a" => Some("1"),
            "b" => Some("x=y"),
            _ => None,
        };
        for (json, expected) in [
            ("{}", true),
            (r#"{"label":["a","b=x=y"]}"#, true),
            (r#"{"label":["a=2"]}"#, false),
            (r#"{"label":["a","c"]}"#, false),
            (r#"{"label":["a"],"label!":["b"]}"#, false),
            (r#"{"label!":["b","c"]}"#, true),
        ] {
            assert_eq!(
                filters(json).match_labels_and_not(labels),
                expected,
                "{json}"
            );
        }
    }

    #[test]
    fn boolean_filters_accept_four_spellings() {
        let boolean = |json| {
            filters(json)
                .bool_or("d", true)
                .map_err(|error| error.message)
        };
        assert_eq!(boolean("{}"), Ok(true));
        assert_eq!(boolean(r#"{"d":["0"]}"#), Ok(false));
        assert_eq!(boolean(r#"{"d":["true","1"]}"#), Ok(true));
        assert_eq!(
            boolean(r#"{"d":["x","0","1"]}"#),
            Err("invalid filter 'd=[0 1 x]'".to_owned())
        );
        assert_eq!(
            boolean(r#"{"d":["yes"]}"#),
            Err("invalid filter 'd=[yes]'".to_owned())
        );
        assert_eq!(boolean(r#"{"d":[]}"#), Err("invalid filter 'd'".to_owned()));
    }

    proptest! {
        #[test]
        fn arbitrary_filters_round_trip(json in r#"[\[\]{}:,"a()*\\|true]{0,30}"#, source in ".{0,8}") {
            if let Ok(filters) = Filters::parse(&json) {
                let _ = filters.patterns("a").is_match(&source);
                let _ = filters.bool_or("a", false);
                prop_assert_eq!(Filters::parse(&filters.to_json()), Ok(filters));
            }
        }
    }
}

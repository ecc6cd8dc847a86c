//! Route matching: the most specific host wins, then the longest path.
//!
//! **Invariant**: paths match whole segments. `/api` does not match `/apiary`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::protocol::Route;

/// The routes of one port by host, longest path first. `*.example.org` is kept as `.example.org`.
#[derive(Debug)]
pub(super) struct Routes<T>(BTreeMap<String, Vec<(String, T)>>);

impl<T> Routes<T> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Adds a route. Among duplicates, the first wins.
    pub(super) fn add(&mut self, route: &Route, to: T) {
        let host = route.host.trim_start_matches('*').to_owned();
        let paths = self.0.entry(host).or_default();
        paths.push((route.path.clone(), to));
        paths.sort_by_key(|(path, _)| Reverse(path.len()));
    }

    /// Returns the target of a request. `host` must be in lower case and have no port.
    pub(super) fn find(&self, host: &str, path: &str) -> Option<&T> {
        self.first(host, |prefix, _| {
            let rest = strip_prefix(path, prefix);
            rest.is_some_and(|rest| prefix.is_empty() || rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// Returns the target of the host's best route for which `fits(path, target)` holds.
    pub(super) fn first(&self, host: &str, fits: impl Fn(&str, &T) -> bool) -> Option<&T> {
        let parent = host.find('.').and_then(|dot| host.get(dot..));
        let hosts = [Some(host), parent, Some("")].into_iter().flatten();
        let mut routes = hosts.filter_map(|host| self.0.get(host)).flatten();
        routes.find(|(path, to)| fits(path, to)).map(|(_, to)| to)
    }
}

/// Removes a prefix from a path. Clients write the digits of an escape such as `%C3` in either case.
fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = path.split_at_checked(prefix.len())?;
    let prefix = prefix.as_bytes();
    let is_escaped = |at: usize| prefix[at.saturating_sub(2)..at].contains(&b'%');
    let mut pairs = start.bytes().zip(prefix).enumerate();
    let is_equal = pairs.all(|(at, (a, b))| a == *b || a.eq_ignore_ascii_case(b) && is_escaped(at));
    is_equal.then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_by_host_then_longest_path() {
        let mut routes = Routes::new();
        for text in [
            "a.org",
            "a.org/api",
            "*.a.org",
            "x.a.org/x",
            "/static",
            "/%C3%A9",
        ] {
            let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
            routes.add(
                &Route {
                    host: host.into(),
                    path: path.into(),
                },
                text,
            );
        }
        for (host, path, expected) in [
            ("a.org", "/api", Some("a.org/api")),
            ("a.org", "/api/1", Some("a.org/api")),
            ("a.org", "/apiary", Some("a.org")),
            ("a.org", "/static", Some("a.org")),
            ("x.a.org", "/x", Some("x.a.org/x")),
            ("x.a.org", "/", Some("*.a.org")),
            ("y.x.a.org", "/", None),
            ("", "/%c3%A9/1", Some("/%C3%A9")),
            ("", "/Static", None),
            ("", "/static/1", Some("/static")),
        ] {
            assert_eq!(routes.find(host, path).copied(), expected, "{host}{path}");
        }
    }
}

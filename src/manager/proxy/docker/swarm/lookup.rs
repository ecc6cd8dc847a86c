//! Resolves a reference as an ID, a name or an ID prefix, in that order. A name that looks like another object's short
//! ID is ambiguous, because the two may have different owners.
//!
//! **Invariant**: an ID or name matches at most one object, so no object hides another.

use api_compat::protocol::error::ApiError;
use flotilla_planner::access::may_be_id_prefix;

/// An object that can be looked up.
pub(super) trait Named {
    /// Returns the object's ID.
    fn id(&self) -> String;
    /// Returns the object's name.
    fn name(&self) -> &str;
}

/// Finds the object that `reference` names. `kind` names the object type in errors.
pub(super) fn find<T: Named>(
    kind: &str,
    reference: &str,
    all: impl Iterator<Item = T> + Clone,
) -> Result<T, ApiError> {
    if let Some(exact) = all.clone().find(|one| one.id() == reference) {
        return Ok(exact);
    }
    let is_named = |one: &T| one.name() == reference;
    let has_prefix = |one: &T| !reference.is_empty() && one.id().starts_with(reference);
    let counts_prefixes = may_be_id_prefix(reference) || !all.clone().any(|one| is_named(&one));
    let found: Vec<_> = all
        .filter(|one| is_named(one) || (counts_prefixes && has_prefix(one)))
        .collect();
    let count = found.len();
    let mut found = found.into_iter();
    match (found.next(), count) {
        (Some(one), 1) => Ok(one),
        (None, _) => Err(ApiError::not_found(format!("{kind} {reference} not found"))),
        _ => Err(ApiError::bad_parameter(format!(
            "{kind} {reference} is ambiguous ({count} matches found)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// ID and name.
    #[derive(Clone)]
    struct Object(&'static str, &'static str);

    impl Named for Object {
        fn id(&self) -> String {
            self.0.to_owned()
        }

        fn name(&self) -> &str {
            self.1
        }
    }

    #[test]
    fn lookup_prefers_id_then_name_then_id_prefix() {
        let all = [
            Object("abc", "web"),
            Object("abd", "abc"),
            Object("xyz", "ab"),
            Object("q1", "twin"),
            Object("q2", "twin"),
            Object("k7m2p9w4r1t5zzz", "db"),
            Object("n", "k7m2p9w4r1t5"),
        ];
        let check = |reference: &str, expected: &str| {
            let found = find("service", reference, all.iter().cloned());
            let actual = found.map_or_else(|error| error.message, |one| one.0.to_owned());
            assert_eq!(actual, expected, "{reference}");
        };
        check("abc", "abc");
        check("web", "abc");
        check("ab", "xyz");
        check("x", "xyz");
        check("abd", "abd");
        check("q", "service q is ambiguous (2 matches found)");
        check("twin", "service twin is ambiguous (2 matches found)");
        check(
            "k7m2p9w4r1t5",
            "service k7m2p9w4r1t5 is ambiguous (2 matches found)",
        );
        check("k7m2p9w4r1t5z", "k7m2p9w4r1t5zzz");
        check("none", "service none not found");
        check("", "service  not found");
    }
}

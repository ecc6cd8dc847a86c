//! Resolves a reference as an ID, a name or an ID prefix, in that order.
//!
//! **Invariant**: an ID or name matches at most one object, so no object hides another.

use api_compat::protocol::error::ApiError;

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
    let named: Vec<_> = all.clone().filter(|one| one.name() == reference).collect();
    let found = match named.is_empty() && !reference.is_empty() {
        true => all.filter(|one| one.id().starts_with(reference)).collect(),
        false => named,
    };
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
        check("none", "service none not found");
        check("", "service  not found");
    }
}

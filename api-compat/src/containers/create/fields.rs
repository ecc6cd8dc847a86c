//! Lenient access to fields: names are case-insensitive, and a missing or mistyped field reads as empty.

use std::borrow::Cow;

use crate::json::view::View;

pub(super) fn text<'a>(object: View<'a>, field: &str) -> Cow<'a, str> {
    object
        .get_folded(field)
        .and_then(|value| value.str())
        .unwrap_or_default()
}

pub(super) fn bool_field(object: View<'_>, field: &str) -> bool {
    object
        .get_folded(field)
        .and_then(|value| value.bool())
        .unwrap_or(false)
}

pub(super) fn strings<'a>(
    object: View<'a>,
    field: &str,
) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
    object
        .get_folded(field)
        .into_iter()
        .flat_map(|list| list.elements())
        .filter_map(|entry| entry.str())
}

pub(super) fn keys<'a>(object: Option<View<'a>>) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
    object
        .into_iter()
        .flat_map(|object| object.members())
        .map(|member| member.key)
}

pub(super) fn pairs<'a>(
    object: Option<View<'a>>,
    field: &str,
) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
    let map = object.and_then(|object| object.get_folded(field));
    map.iter().flat_map(View::string_pairs).collect()
}

/// Returns the text before the first `mark`, or all of it.
pub(super) fn before<'a>(text: &Cow<'a, str>, mark: char) -> Cow<'a, str> {
    let end = text.find(mark).unwrap_or(text.len());
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(&text[..end]),
        Cow::Owned(text) => Cow::Owned(text[..end].to_owned()),
    }
}

/// Returns the text after `prefix`, if it starts with it.
pub(super) fn after<'a>(text: &Cow<'a, str>, prefix: &str) -> Option<Cow<'a, str>> {
    match text {
        Cow::Borrowed(text) => text.strip_prefix(prefix).map(Cow::Borrowed),
        Cow::Owned(text) => text
            .strip_prefix(prefix)
            .map(|rest| Cow::Owned(rest.to_owned())),
    }
}

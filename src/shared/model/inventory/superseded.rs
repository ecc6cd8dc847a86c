//! The names of superseded containers. Engines keep these names, so the containers are recognised after any restart of
//! the manager. Also the IDs under which clients see those that were kept after a reschedule.

use crate::ContainerId;

/// The name suffix of superseded containers.
const SUFFIX: &str = ".superseded";

/// Returns the name for a superseded container that was called `name`. Each `attempt` gives another one.
pub fn name(name: &str, attempt: u32) -> String {
    match attempt {
        ..=1 => format!("{name}{SUFFIX}"),
        _ => format!("{name}{SUFFIX}-{attempt}"),
    }
}

/// Returns the name that a container had before it was superseded. `None` if it has no superseded name.
pub fn name_without_suffix(name: &str) -> Option<&str> {
    let numbered = name.rsplit_once('-').filter(|(_, number)| {
        let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
        !number.is_empty() && is_number
    });
    let bare = |name: &'_ str| name.strip_suffix(SUFFIX).map(str::len);
    let length = bare(name).or_else(|| bare(numbered?.0))?;
    name.get(..length).filter(|before| !before.is_empty())
}

/// Converts between a retained container's engine ID and its alias, in both directions. The engine ID resolves to the
/// replacement, so lists need a different one.
pub fn alias(id: ContainerId) -> ContainerId {
    ContainerId::from_bytes(id.as_bytes().map(|byte| !byte))
}

/// Like [`alias`], for an ID prefix. Returns `None` if the text is not hexadecimal.
pub fn alias_of_prefix(prefix: &str) -> Option<String> {
    let digits = prefix.chars();
    let inverted = digits.map(|digit| char::from_digit(15 - digit.to_digit(16)?, 16));
    inverted.collect()
}

/// Replaces a container's ID with its alias in a list item, where the ID is the first field.
pub(super) fn show_alias(item: &mut [u8], id: ContainerId) {
    let own = id.to_string();
    let shown = alias(id).to_string();
    if let Some(at) = memchr::memmem::find(item, own.as_bytes()) {
        item[at..at + own.len()].copy_from_slice(shown.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_prefix_resolves_to_the_id() {
        let id = ContainerId::from_bytes([0x0a; 32]);
        assert_eq!(alias(alias(id)), id);
        let shown = alias(id).to_string();
        assert_eq!(alias_of_prefix(&shown[..3]).as_deref(), Some("0a0"));
        assert_eq!(alias_of_prefix("web"), None);
    }

    #[test]
    fn original_name_is_recoverable() {
        for attempt in 0..3 {
            assert_eq!(
                name_without_suffix(&name("shop-db-1", attempt)),
                Some("shop-db-1")
            );
        }
        assert_eq!(name_without_suffix("web.superseded-2"), Some("web"));
        for other in [
            "web",
            "web-1",
            ".superseded",
            "web.superseded-",
            "web.superseded-x",
            "web.superseded.old",
        ] {
            assert_eq!(name_without_suffix(other), None, "{other}");
        }
    }
}

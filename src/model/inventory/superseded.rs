//! The names of superseded containers. Engines keep these names, so the containers are recognised after any restart of
//! the manager. Also the ids under which clients see those that were kept after a reschedule.

use crate::ContainerId;

/// Ending of a superseded container's name.
const ENDING: &str = ".superseded";

/// The name for a superseded container that was called `name`. Each `attempt` gives another one.
pub fn name(name: &str, attempt: u32) -> String {
    match attempt {
        ..=1 => format!("{name}{ENDING}"),
        _ => format!("{name}{ENDING}-{attempt}"),
    }
}

/// The name that a container had before it was superseded. `None` if it has no superseded name.
pub fn name_before(name: &str) -> Option<&str> {
    let numbered = name.rsplit_once('-').filter(|(_, number)| {
        let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
        !number.is_empty() && is_number
    });
    let bare = |name: &'_ str| name.strip_suffix(ENDING).map(str::len);
    let length = bare(name).or_else(|| bare(numbered?.0))?;
    name.get(..length).filter(|before| !before.is_empty())
}

/// Converts between a kept container's id on its engine and its alias, in both directions. Clients that hold the engine's id mean
/// the replacement, so lists must show the kept container under another one.
pub fn alias(id: ContainerId) -> ContainerId {
    ContainerId::from_bytes(id.as_bytes().map(|byte| !byte))
}

/// Like [`alias`], for a prefix of an id. `None` if the text is none.
pub fn alias_of_prefix(prefix: &str) -> Option<String> {
    let digits = prefix.chars();
    let inverted = digits.map(|digit| char::from_digit(15 - digit.to_digit(16)?, 16));
    inverted.collect()
}

/// Replaces a container's id with its alias in a list item, where the id is the first field.
pub(super) fn show_alias(item: &mut [u8], id: ContainerId) {
    let (own, shown) = (id.to_string(), alias(id).to_string());
    if let Some(at) = memchr::memmem::find(item, own.as_bytes()) {
        item[at..at + own.len()].copy_from_slice(shown.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_of_an_alias_leads_back_to_the_id() {
        let id = ContainerId::from_bytes([0x0a; 32]);
        assert_eq!(alias(alias(id)), id);
        let shown = alias(id).to_string();
        assert_eq!(alias_of_prefix(&shown[..3]).as_deref(), Some("0a0"));
        assert_eq!(alias_of_prefix("web"), None);
    }

    #[test]
    fn a_name_says_what_it_was() {
        for attempt in 0..3 {
            assert_eq!(name_before(&name("shop-db-1", attempt)), Some("shop-db-1"));
        }
        assert_eq!(name_before("web.superseded-2"), Some("web"));
        for other in [
            "web",
            "web-1",
            ".superseded",
            "web.superseded-",
            "web.superseded-x",
            "web.superseded.old",
        ] {
            assert_eq!(name_before(other), None, "{other}");
        }
    }
}

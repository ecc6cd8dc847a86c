//! The names in a seed with teams. A name shows its owner, so the rules need not trust the cluster's records.
//!
//! **Invariant**: a team names its objects `TEAM-…`. It requests only one other name, which is never free.

/// The teams.
pub(crate) const TEAMS: [&str; 2] = ["shop", "blog"];
/// The prefix that makes a client a deployer of the team whose name follows.
pub(crate) const CLIENT_PREFIX: &str = "team-";
/// The prefix of the admin's containers that random operations leave alone.
const OPERATOR_PREFIX: &str = "ops-";
/// An admin's container and its volume. They exist until the final checks, so a team can never take their name.
pub(crate) const PERMANENT: &str = "ops-permanent";
/// The Compose projects for which all owners compete.
pub(crate) const PROJECTS: [&str; 3] = ["alpha", "beta", "gamma"];

/// The names of admins' objects, except those that also occur in messages, paths or MAC addresses, such as `data` and
/// `db`. Such objects are recognised only by their IDs.
const ADMIN_NAMES: [&str; 8] = [
    PERMANENT, "api", "batch", "cache", "front", "tidy", "vault", "web",
];

/// Returns the team that a name belongs to. The name may start with that of a node.
pub(crate) fn team_of(name: &str) -> Option<&'static str> {
    let prefix = name.rsplit('/').next()?.split('-').next()?;
    TEAMS.into_iter().find(|team| *team == prefix)
}

/// Returns true for a container that the admins' random operations must leave alone. After a rename or a connect, its
/// names would no longer show its owner, and the checks of a feature would not find it.
pub(crate) fn is_reserved(name: &str) -> bool {
    team_of(name).is_some() || name.contains(OPERATOR_PREFIX)
}

/// Returns true if a word is the name of another team, or of another owner's object.
pub(super) fn is_foreign(team: &str, word: &str) -> bool {
    ADMIN_NAMES.contains(&word) || team_of(word).is_some_and(|owner| owner != team)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_shows_its_owner() {
        assert_eq!(team_of("n1/shop-a"), Some("shop"));
        assert_eq!(team_of("blog-svc.1.x"), Some("blog"));
        assert_eq!(team_of("shopping"), None);
        for word in ["blog", "blog-a", "web", PERMANENT] {
            assert!(is_foreign("shop", word), "{word}");
        }
        for word in ["shop", "shop-a", "team-shop-7", "data", ""] {
            assert!(!is_foreign("shop", word), "{word}");
        }
    }
}

//! Checks the replaced containers that are retained on their former nodes after rescheduling.

/// A rescheduled container that still exists on its former node, and that no user has started or renamed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedContainer {
    /// The node's name.
    pub node: String,
    /// The container's name on its engine.
    pub name: String,
    /// True if that name marks it as superseded.
    pub is_renamed: bool,
    /// True while it runs.
    pub is_up: bool,
    /// True if its engine has a restart policy for it.
    pub restarts: bool,
    /// True if the cluster has scheduled its removal.
    pub expires: bool,
    /// True if that time has passed.
    pub is_overdue: bool,
}

/// Returns the violations among the retained containers of a settled cluster.
pub fn check(all: &[RetainedContainer]) -> Vec<String> {
    let mut violations = Vec::new();
    for kept in all {
        let faults = [
            (!kept.is_renamed, "has an ordinary name"),
            (kept.is_up, "runs"),
            (kept.restarts, "has a restart policy"),
            (!kept.expires, "never expires"),
            (kept.is_overdue, "has expired"),
        ];
        for (_, fault) in faults.iter().filter(|(is_so, _)| *is_so) {
            violations.push(format!(
                "{} is kept on {} and {fault}",
                kept.name, kept.node
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_container_is_stopped_and_expires() {
        let verdict = |change: fn(&mut RetainedContainer)| {
            let mut kept = RetainedContainer {
                node: "n1".to_owned(),
                name: "web".to_owned(),
                is_renamed: true,
                expires: true,
                ..RetainedContainer::default()
            };
            change(&mut kept);
            check(&[kept])
                .join("; ")
                .replace("web is kept on n1 and ", "")
        };
        assert_eq!(verdict(|_| {}), "");
        assert_eq!(verdict(|it| it.is_renamed = false), "has an ordinary name");
        assert_eq!(verdict(|it| it.is_up = true), "runs");
        assert_eq!(verdict(|it| it.restarts = true), "has a restart policy");
        assert_eq!(verdict(|it| it.expires = false), "never expires");
        assert_eq!(verdict(|it| it.is_overdue = true), "has expired");
    }
}

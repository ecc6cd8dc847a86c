//! Raises a log to [`BASE_LEVEL`].
//!
//! **Invariant**: a setting that a user could have chosen keeps its value.

use flotilla_model::{MissingBind, Policy};

use crate::{BASE_LEVEL, Cluster, Command, DEPLOYS, MONITORING, UPLOADS};

impl Cluster {
    /// Returns the commands that raise this cluster to [`BASE_LEVEL`], or none if it has that level. The level comes last,
    /// so an interrupted upgrade starts again.
    pub fn upgrade(&self) -> Vec<Command> {
        let level = self.feature_level();
        if level >= BASE_LEVEL {
            return Vec::new();
        }
        let policy = with_later_settings(self.policy().clone(), level);
        let mut commands = Vec::new();
        if policy != *self.policy() {
            commands.push(Command::SetPolicy(policy));
        }
        commands.push(Command::RaiseFeatureLevel { level: BASE_LEVEL });
        commands
    }
}

/// Gives their defaults to the settings that did not exist at `level`. The ingress on nodes and the collection of images
/// stay off, because they would open ports and delete images.
fn with_later_settings(mut policy: Policy, level: u32) -> Policy {
    let default = Policy::default();
    // `refuse` was the default until there were uploads.
    if level < UPLOADS && policy.missing_bind == MissingBind::Refuse {
        policy.missing_bind = default.missing_bind;
    }
    if level < MONITORING {
        policy.monitoring.log_max_size = default.monitoring.log_max_size;
    }
    if level < DEPLOYS {
        policy.applies_deploy_keys = default.applies_deploy_keys;
    }
    policy.warns_of_local_edits = default.warns_of_local_edits;
    policy.keep_revisions = default.keep_revisions;
    policy
}

#[cfg(test)]
mod tests {
    use flotilla_model::policy_settings::format_policy;
    use flotilla_model::{Caller, ClusterId, RequestId};
    use jiff::Timestamp;

    use super::*;
    use crate::{Envelope, Settings};

    fn apply(cluster: &mut Cluster, command: Command) {
        let request = RequestId::from_bytes([1; 16]);
        let envelope = Envelope::new(request, Caller::local(), Timestamp::UNIX_EPOCH, command);
        cluster.apply(envelope).expect("accepted");
    }

    /// Upgrades a cluster with these stored settings, and returns those that then differ from the defaults.
    fn upgraded(level: u32, stored: &str) -> String {
        let mut cluster = Cluster::new();
        let init = Command::InitCluster {
            cluster: ClusterId::from_bytes([1; 16]),
            settings: Settings {
                name: "test".to_owned(),
                policy: serde_json::from_str(stored).expect("settings"),
            },
        };
        apply(&mut cluster, init);
        apply(&mut cluster, Command::RaiseFeatureLevel { level });
        let mut interrupted = cluster.clone();
        let mut commands = cluster.upgrade();
        for command in commands.clone() {
            apply(&mut cluster, command);
        }
        assert_eq!(cluster.feature_level(), BASE_LEVEL);
        assert_eq!(cluster.upgrade(), []);

        let last = Vec::from_iter(commands.pop());
        for command in commands {
            apply(&mut interrupted, command);
        }
        assert_eq!(interrupted.upgrade(), last);

        let defaults = format_policy(&Policy::default());
        let all = format_policy(cluster.policy()).into_iter().zip(defaults);
        let changed = all.filter(|(setting, default)| setting != default);
        let mut changed: Vec<_> = changed
            .map(|((key, text), _)| format!("{key}={text}"))
            .collect();
        changed.sort();
        changed.join(" ")
    }

    #[test]
    fn only_settings_that_nobody_could_choose_get_their_defaults() {
        let new = serde_json::to_string(&Policy::default()).expect("plain data");
        let of_0_3 = r#"{"missing_bind":"auto","node_ingress":[],"monitoring":{"image_gc":85,"log_max_size":10485760}}"#;
        for (level, stored, expected) in [
            (1, new.as_str(), ""),
            (1, "{}", "image-gc=off node-ingress=off"),
            (
                2,
                r#"{"missing_bind":"refuse"}"#,
                "image-gc=off node-ingress=off",
            ),
            (
                2,
                r#"{"missing_bind":"create"}"#,
                "image-gc=off missing-bind=create node-ingress=off",
            ),
            (9, of_0_3, ""),
            (
                9,
                "{}",
                "image-gc=off log-max-size=off missing-bind=refuse node-ingress=off",
            ),
            (12, of_0_3, "deploy-keys=ignore"),
            (13, of_0_3, "deploy-keys=ignore keep-revisions=0"),
        ] {
            assert_eq!(upgraded(level, stored), expected, "{level}: {stored}");
        }
    }
}

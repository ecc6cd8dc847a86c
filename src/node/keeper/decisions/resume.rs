//! Which of the containers that the keeper has stopped for a copy it starts again.
//!
//! **Invariant**: the keeper only undoes its own stop, and only if the container may still write to its volumes.

use std::collections::BTreeSet;

use flotilla_protocol::keeper::Configuration;
use serde::{Deserialize, Serialize};

/// The record of a stop. It is on disk before the engine is asked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The host's boot. It is empty in a record of version 0.3.0.
    pub boot: String,
    /// When the run began that was stopped, as the engine reports it. Version 0.3.0 did not record that.
    pub started_at: Option<String>,
}

/// What the engine reports about a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// When its latest run began.
    pub started_at: String,
    /// That run has not ended.
    pub is_running: bool,
    /// Its engine would start it at a boot, but for a stop: its restart policy is `unless-stopped`.
    pub starts_unless_stopped: bool,
    /// The volumes that it mounts.
    pub volumes: BTreeSet<String>,
}

/// What to do with a stopped container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Delete the record.
    Forget,
    /// Decide again later.
    Wait,
    /// The same, once a leader has sent a configuration during this boot.
    AskLeader,
    /// Start it, and delete the record.
    Start,
    /// The same with a restart. A start would do nothing while the stop is in progress.
    Restart,
}

/// Decides about a container, which is `None` if it is gone. `expired` are the volumes whose leases have expired.
pub fn next_step(
    (stop, container): (&Stop, Option<&Container>),
    (configuration, expired): (&Configuration, &BTreeSet<String>),
    boot: &str,
) -> Step {
    let Some(container) = container else {
        return Step::Forget;
    };
    let has_run_since = stop
        .started_at
        .as_ref()
        .map_or(container.is_running, |it| *it != container.started_at);
    let has_rebooted = stop.boot != boot;
    match () {
        () if has_run_since || !container.volumes.is_disjoint(&configuration.superseded) => {
            Step::Forget
        }
        // The reboot would have ended it anyway. Its engine or the cluster applies its restart policy.
        () if has_rebooted && !stop.boot.is_empty() && !container.starts_unless_stopped => {
            Step::Forget
        }
        // The stored configuration may be older than a failover.
        () if has_rebooted && configuration.boot.as_deref() != Some(boot) => Step::AskLeader,
        () if !container.volumes.is_disjoint(expired) => Step::Wait,
        () if container.is_running => Step::Restart,
        () => Step::Start,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Case {
        container: Container,
        configuration: Configuration,
        expired: BTreeSet<String>,
        boot: &'static str,
    }

    type Change = fn(&mut Case);

    #[test]
    fn a_stop_by_an_earlier_version_is_undone_once_the_leader_agrees() {
        let container = Container {
            started_at: String::new(),
            is_running: false,
            starts_unless_stopped: false,
            volumes: BTreeSet::new(),
        };
        let steps = [None, Some("first".to_owned())].map(|boot| {
            let configuration = Configuration {
                boot,
                ..Configuration::default()
            };
            next_step(
                (&Stop::default(), Some(&container)),
                (&configuration, &BTreeSet::new()),
                "first",
            )
        });
        assert_eq!(steps, [Step::AskLeader, Step::Start]);
    }

    #[test]
    fn only_the_keepers_own_stop_is_undone() {
        fn rebooted(case: &mut Case) {
            case.boot = "second";
            case.configuration.boot = Some("second".to_owned());
        }
        let stop = Stop {
            boot: "first".to_owned(),
            started_at: Some("noon".to_owned()),
        };
        let rows: [(&[Change], Step); 9] = [
            (&[], Step::Start),
            (&[|it| it.container.is_running = true], Step::Restart),
            (&[|it| it.container.started_at.clear()], Step::Forget),
            (
                &[|it| it.configuration = crate::testing::superseded()],
                Step::Forget,
            ),
            (&[|it| it.expired.extend(["data".to_owned()])], Step::Wait),
            (&[|it| it.boot = "second"], Step::AskLeader),
            (&[rebooted], Step::Start),
            (
                &[rebooted, |it| {
                    it.configuration.superseded.extend(["data".to_owned()])
                }],
                Step::Forget,
            ),
            (
                &[rebooted, |it| it.container.starts_unless_stopped = false],
                Step::Forget,
            ),
        ];
        for (number, (changes, expected)) in rows.into_iter().enumerate() {
            let mut case = Case {
                container: Container {
                    started_at: "noon".to_owned(),
                    is_running: false,
                    starts_unless_stopped: true,
                    volumes: ["data".to_owned()].into(),
                },
                configuration: Configuration {
                    boot: Some("first".to_owned()),
                    ..Configuration::default()
                },
                expired: BTreeSet::new(),
                boot: "first",
            };
            changes.iter().for_each(|it| it(&mut case));
            let step = |container| {
                next_step(
                    (&stop, container),
                    (&case.configuration, &case.expired),
                    case.boot,
                )
            };
            assert_eq!(
                [step(Some(&case.container)), step(None)],
                [expected, Step::Forget],
                "row {number}"
            );
        }
    }
}

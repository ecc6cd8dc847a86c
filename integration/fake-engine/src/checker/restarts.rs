//! Checks that a container is restarted only if its host failed or was individually unreachable.
//!
//! The input is ground truth (host outages and the engines' journals), not a manager's view. The cluster may restart a
//! host's containers from these times on:
//!
//! | fault | restart allowed |
//! | --- | --- |
//! | the engine stops, or only this host loses power | immediately |
//! | at most half of the hosts become unreachable together | immediately |
//! | more than half become unreachable together | after [`OUTAGE`], or [`SETTLING`] after the others return |
//! | all hosts and managers lose power | after [`OUTAGE`]; tasks, which no engine restarts, immediately |
//! | the engine hangs | after [`HANG`] |
//! | packet loss, latency | never |

use std::collections::BTreeMap;
use std::time::Duration;

/// Outages that begin this close to each other have one cause.
const TOGETHER: Duration = Duration::from_secs(1);
/// The longest outage of most hosts that must cause no restart. These three limits are slightly below the default
/// settings, because a manager needs a few seconds to notice that a host is back.
pub const OUTAGE: Duration = Duration::from_secs(540);
/// The grace period for the remaining hosts after each return, once at most half of the hosts are missing.
pub const SETTLING: Duration = Duration::from_secs(50);
/// The longest engine hang that must cause no restart.
pub const HANG: Duration = Duration::from_secs(50);

/// Why a host was out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The engine and its containers were stopped.
    EngineStopped,
    /// Its engine handled no request, while its containers ran.
    EngineHung,
    /// A manager could not exchange packets with it.
    Unreachable,
}

/// A period in which a host was out of service. All times here count from the same moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The node's name.
    pub node: String,
    /// The reason.
    pub cause: Cause,
    /// Its start.
    pub from: Duration,
    /// Its end, or `Duration::MAX` if it still lasts.
    pub until: Duration,
}

/// The fault history of the hosts.
#[derive(Debug, Clone, Default)]
pub struct Hosts {
    /// The number of hosts.
    pub count: usize,
    /// Their outages.
    pub outages: Vec<Outage>,
    /// The times at which all hosts and managers lost power.
    pub blackouts: Vec<Duration>,
}

/// A container on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The node's name.
    pub node: String,
    /// The container's ID on its engine.
    pub id: String,
    /// The identity shared with a replacement: the name of a plain container, or the service and slot of a task.
    pub work: String,
    /// True for the container of a task.
    pub is_task: bool,
}

/// An engine's action on a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// It started the container.
    Start,
    /// It stopped or killed the container on request.
    Stop,
    /// It removed the container.
    Remove,
}

/// One change of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Its time.
    pub at: Duration,
    /// The action.
    pub verb: Verb,
    /// The affected container.
    pub container: Instance,
}

/// Reports the `running` containers that were needlessly stopped, removed or duplicated. `changes` lists all later
/// changes in chronological order, from a period in which no client or operator changed anything.
pub fn check(running: &[Instance], changes: &[Change], hosts: &Hosts) -> Vec<String> {
    let disrupted = running.iter().filter_map(|original| {
        let allowed_from = hosts.failed_at(original).unwrap_or(Duration::MAX);
        let mut early = changes.iter().filter(|change| change.at < allowed_from);
        let disruption = early.find_map(|change| disruption(original, change))?;
        let Instance { work, node, .. } = original;
        Some(format!(
            "{work} {disruption}, though {node} had not failed and was not unreachable on its own"
        ))
    });
    disrupted.collect()
}

/// Describes how a change disrupted a protected container. Returns `None` if it did not.
pub fn disruption(original: &Instance, change: &Change) -> Option<String> {
    let other = &change.container;
    let is_same = other.id == original.id && other.node == original.node;
    match change.verb {
        Verb::Stop if is_same => Some("was stopped".to_owned()),
        Verb::Remove if is_same => Some("was removed".to_owned()),
        Verb::Start if !is_same && other.work == original.work => {
            Some(format!("was started again on {}", other.node))
        }
        Verb::Start | Verb::Stop | Verb::Remove => None,
    }
}

impl Hosts {
    /// Returns the time from which the container's host counts as failed.
    fn failed_at(&self, container: &Instance) -> Option<Duration> {
        let own = self.outages.iter().filter(|one| one.node == container.node);
        let failures = own.filter_map(|outage| {
            let mut blackouts = self.blackouts.iter();
            let is_blackout = blackouts.any(|at| at.abs_diff(outage.from) <= TOGETHER);
            let at = match outage.cause {
                Cause::EngineStopped if container.is_task => outage.from,
                _ if is_blackout => outage.from + OUTAGE,
                Cause::EngineStopped => outage.from,
                Cause::EngineHung => outage.from + HANG,
                Cause::Unreachable => self.alone_from(outage),
            };
            (at <= outage.until).then_some(at)
        });
        failures.min()
    }

    /// Returns the time from which an unreachable host counts as unreachable on its own, if it is not back by then.
    fn alone_from(&self, outage: &Outage) -> Duration {
        let mut returns = BTreeMap::new();
        for one in &self.outages {
            if one.cause == Cause::Unreachable && one.from.abs_diff(outage.from) <= TOGETHER {
                let until = returns.entry(&one.node).or_insert(one.until);
                *until = one.until.max(*until);
            }
        }
        let mut returns: Vec<_> = returns.into_values().collect();
        returns.sort();
        // The return after which at most half of the hosts are missing, and those that follow it.
        let deciding = returns.len().checked_sub(self.count / 2 + 1);
        let Some([first, later @ ..]) = deciding.map(|at| &returns[at..]) else {
            return outage.from;
        };
        let mut settled = first.saturating_add(SETTLING);
        for at in later {
            if *at < settled {
                settled = at.saturating_add(SETTLING);
            }
        }
        settled.min(outage.from + OUTAGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(text: &str) -> Duration {
        text.parse().map_or(Duration::MAX, Duration::from_secs)
    }

    fn instance(work: &str, id: &str, node: &str) -> Instance {
        Instance {
            node: node.to_owned(),
            id: id.to_owned(),
            work: work.to_owned(),
            is_task: work.contains('.'),
        }
    }

    /// Reads `n1,n2 cut 10-20`, with `stopped` or `hung` for other causes and `10-` if it lasts, and `blackout 10`.
    fn hosts(count: usize, outages: &str) -> Hosts {
        let mut hosts = Hosts {
            count,
            ..Hosts::default()
        };
        for text in outages.split("; ").filter(|text| !text.is_empty()) {
            match text.split([' ', '-']).collect::<Vec<_>>()[..] {
                ["blackout", at] => hosts.blackouts.push(seconds(at)),
                [nodes, cause, from, until] => {
                    hosts.outages.extend(nodes.split(',').map(|node| Outage {
                        node: node.to_owned(),
                        cause: match cause {
                            "stopped" => Cause::EngineStopped,
                            "hung" => Cause::EngineHung,
                            _ => Cause::Unreachable,
                        },
                        from: seconds(from),
                        until: seconds(until),
                    }));
                }
                _ => panic!("invalid outage: {text}"),
            }
        }
        hosts
    }

    /// Asserts the second from which `work` on n1 may be restarted.
    #[track_caller]
    fn check_that(count: usize, work: &str, outages: &str, expected: Option<u64>) {
        let failed = hosts(count, outages).failed_at(&instance(work, "1", "n1"));
        assert_eq!(failed.map(|at| at.as_secs()), expected, "{outages}");
    }

    #[test]
    fn a_host_that_fails_alone_may_lose_its_work() {
        check_that(3, "web", "", None);
        check_that(3, "web", "n2 stopped 10-; n2 cut 10-", None);
        check_that(3, "web", "n1 stopped 10-11", Some(10));
        check_that(3, "web", "n1 cut 10-20", Some(10));
        check_that(4, "web", "n1,n2 cut 10-20", Some(10));
        check_that(3, "web", "n2 cut 5-20; n1 cut 10-20", Some(10));
        // One record for each of three managers is still one host.
        check_that(3, "web", "n1,n1,n1 cut 10-20", Some(10));
    }

    #[test]
    fn a_short_hang_is_not_a_failure() {
        check_that(3, "web", "n1 hung 10-55", None);
        check_that(3, "api.1", "n1 hung 10-55; n1 hung 60-105", None);
        check_that(3, "web", "n1 hung 10-", Some(60));
    }

    #[test]
    fn hosts_that_are_cut_off_together_have_not_failed() {
        check_that(3, "web", "n1,n2,n3 cut 10-310", None);
        check_that(3, "api.1", "n1,n2 cut 10-310", None);
        check_that(1, "web", "n1 cut 10-310", None);
        check_that(3, "web", "n1,n2,n3 cut 10-", Some(550));
        check_that(3, "web", "n1,n2,n3 cut 10-40; n1 stopped 20-", Some(20));
    }

    #[test]
    fn the_last_hosts_get_a_settling_period() {
        check_that(3, "web", "n2 cut 10-20; n3 cut 10-200; n1 cut 10-240", None);
        check_that(3, "web", "n2,n3 cut 10-20; n1 cut 10-100", Some(70));
        let one_by_one = "n2,n3 cut 10-20; n4 cut 10-60; n1 cut 10-";
        check_that(4, "web", &format!("{one_by_one}100"), None);
        check_that(4, "web", one_by_one, Some(110));
    }

    #[test]
    fn hosts_may_boot_minutes_apart() {
        let late = "blackout 10; n2,n3 cut 10-20; n1 cut 10-300; n1 stopped 10-300";
        check_that(3, "web", late, None);
        check_that(3, "api.1", late, Some(10));
        check_that(3, "web", "blackout 10; n1 stopped 10-", Some(550));
    }

    #[test]
    fn stops_removals_and_duplicates_are_reported() {
        let verdict = |verb, container, at, outages| {
            let at = Duration::from_secs(at);
            let change = Change {
                at,
                verb,
                container,
            };
            let running = [instance("web", "1", "n1")];
            let violations = check(&running, &[change], &hosts(3, outages)).join("; ");
            violations.split(',').next().unwrap_or_default().to_owned()
        };
        let original = instance("web", "1", "n1");
        let copy = instance("web", "2", "n2");
        let other = instance("db", "3", "n1");
        for (verb, container, at, outages, expected) in [
            (Verb::Stop, &original, 9, "", "web was stopped"),
            (Verb::Remove, &original, 9, "", "web was removed"),
            (Verb::Start, &copy, 9, "", "web was started again on n2"),
            (Verb::Start, &original, 9, "", ""),
            (Verb::Remove, &copy, 9, "", ""),
            (Verb::Start, &other, 9, "", ""),
            (Verb::Stop, &original, 9, "n1 cut 10-20", "web was stopped"),
            (Verb::Start, &copy, 13, "n1 cut 10-20", ""),
            (Verb::Stop, &original, 25, "n1 cut 10-20", ""),
        ] {
            let found = verdict(verb, container.clone(), at, outages);
            assert_eq!(found, expected, "{verb:?} {container:?} at {at}");
        }
    }
}

//! Tells the stops of an `up` from those of `stop` and `down`, which look the same.
//!
//! Compose 5 sends the stop of an orphan and the first create at the same time, and the create may need a new connection, which
//! takes seconds over ssh. But only `up` lists the project's volumes beforehand, and commands that have no Compose file.

use std::collections::BTreeMap;

use flotilla_model::inventory::Container;
use jiff::{SignedDuration, Timestamp};

use crate::scheduler::REPLICA_NUMBER;

/// The longest time from the list to the first create.
const PLAN_TIME: SignedDuration = SignedDuration::from_secs(5);
/// The most projects that are remembered.
const MAX_PROJECTS: usize = 1024;

/// The projects whose volumes Compose has just listed, each with the time.
#[derive(Debug, Clone, Default)]
pub struct RecentPlans(BTreeMap<String, Timestamp>);

impl RecentPlans {
    /// Records such a list.
    pub fn record(&mut self, project: &str, now: Timestamp) {
        self.0.retain(|_, listed| is_recent(*listed, now));
        if self.0.len() < MAX_PROJECTS {
            self.0.insert(project.to_owned(), now);
        }
    }

    /// Forgets a project whose containers are listed, as at the end of an `up` and the beginning of any command.
    pub fn forget(&mut self, project: &str) {
        self.0.remove(project);
    }

    /// Returns true if a create may still follow the stop of a container. A scale-down keeps the first replica, and is not delayed.
    pub fn expects_create(&self, project: &str, stopped: &Container, now: Timestamp) -> bool {
        self.0.get(project).is_some_and(|it| is_recent(*it, now))
            && stopped.label(REPLICA_NUMBER).as_deref() == Some("1")
    }
}

fn is_recent(listed: Timestamp, now: Timestamp) -> bool {
    now.duration_since(listed).abs() < PLAN_TIME
}

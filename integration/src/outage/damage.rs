//! Compares the containers on the engines with those of an earlier moment.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use crate::contents::text;
use crate::http;
use crate::lab::{Host, is_disk_check, is_of_disk_check};

const TIMEOUT: Duration = Duration::from_secs(20);
/// `{"type":["container"],"event":["create"]}`
const CREATES: &str = "%7B%22type%22%3A%5B%22container%22%5D%2C%22event%22%3A%5B%22create%22%5D%7D";

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The name of its host.
    pub host: String,
    /// Its name on the engine.
    pub name: String,
    /// Its ID.
    pub id: String,
    /// The time of its last start.
    pub started_at: String,
}

/// The containers that ran on some hosts at one moment.
#[derive(Debug)]
pub struct Snapshot {
    taken: Timestamp,
    /// The containers, host by host.
    pub running: Vec<Container>,
}

/// The changes to containers since a [`Snapshot`].
#[derive(Debug)]
pub struct Damage {
    /// The names of those that no longer run with the same ID and start time.
    pub restarted: Vec<String>,
    /// The names of the containers that were created, even if they are gone again.
    pub created: Vec<String>,
}

impl Snapshot {
    /// Reads the running containers of these hosts.
    pub fn of<'lab>(hosts: impl IntoIterator<Item = &'lab Host>) -> Result<Self> {
        let taken = Timestamp::now();
        let mut running = Vec::new();
        for host in hosts {
            let listed = get(host, "/containers/json")?.json()?;
            let listed = listed.as_array().context("invalid container list")?;
            for item in listed.iter().filter(|item| !is_disk_check(item)) {
                let id = text(&item["Id"]);
                let details = get(host, &format!("/containers/{id}/json"))?.json()?;
                running.push(Container {
                    host: host.name().to_owned(),
                    name: text(&details["Name"]).trim_start_matches('/').to_owned(),
                    id,
                    started_at: text(&details["State"]["StartedAt"]),
                });
            }
        }
        Ok(Self { taken, running })
    }

    /// Returns the number of running containers, without the cluster's own.
    #[must_use]
    pub fn workload_size(&self) -> usize {
        self.running
            .iter()
            .filter(|it| !it.name.starts_with("flotilla-switch-"))
            .count()
    }

    /// Returns the running container with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Container> {
        self.running.iter().find(|it| it.name == name)
    }

    /// Returns the damage on these hosts since the snapshot was taken.
    pub fn damage<'lab>(&self, hosts: impl IntoIterator<Item = &'lab Host>) -> Result<Damage> {
        let mut restarted = Vec::new();
        let mut created = Vec::new();
        for host in hosts {
            let now = Self::of([host])?;
            let there = self.running.iter().filter(|it| it.host == host.name());
            let gone = there.filter(|it| !now.running.contains(it));
            restarted.extend(gone.map(|it| it.name.clone()));
            let since = unix_time(self.taken);
            let until = unix_time(now.taken);
            let path = format!("/events?since={since}&until={until}&filters={CREATES}");
            for line in get(host, &path)?.text().lines() {
                let event: Value = serde_json::from_str(line)?;
                let name = text(&event["Actor"]["Attributes"]["name"]);
                created.extend((!is_of_disk_check(&name)).then_some(name));
            }
        }
        Ok(Damage { restarted, created })
    }
}

impl Damage {
    /// Returns true if every container still runs and none was added.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.restarted.is_empty() && self.created.is_empty()
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { restarted, created } = self;
        write!(
            formatter,
            "{} restarted {restarted:?}, {} created {created:?}",
            restarted.len(),
            created.len()
        )
    }
}

fn get(host: &Host, path: &str) -> Result<http::Reply> {
    let reply = http::get(&host.unix(), path, TIMEOUT)?;
    ensure!(reply.status == 200, "{path}: {}", reply.text());
    Ok(reply)
}

fn unix_time(time: Timestamp) -> String {
    format!("{}.{:09}", time.as_second(), time.subsec_nanosecond())
}

//! `flotilla status`: the health of the cluster on one screen.

use std::io::Write;

use clap::Args;
use flotilla_model::Availability;
use flotilla_model::admin_api::{
    self, ALERTS, Alerts, ManagerRole, Node, Resources, State, VOLUMES, VolumeStatus,
};
use flotilla_model::parse::{age, pluralize};
use flotilla_model::resources::{Kind, Memory};
use flotilla_runtime::clock;
use jiff::Timestamp;

use crate::address::Target;
use crate::client;
use crate::command::{Error, with_client};
use crate::health::{Members, Problem, Work, lines};
use crate::node_table::aligned;

/// The number of problems that fit on the screen.
const SHOWN_PROBLEMS: usize = 15;
/// The number of names that fit on a line.
const SHOWN_CONTAINERS: usize = 3;

/// The arguments of `flotilla status`.
#[derive(Debug, Args)]
pub struct Status {
    /// List all problems, not only the first 15
    #[arg(short, long)]
    all: bool,

    #[command(flatten)]
    target: Target,
}

impl Status {
    /// Runs the command and prints to `out`. Fails if the cluster has a problem.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            let members = Members::read(client).await?;
            let (work, volumes, alerts) =
                tokio::join!(Work::read(client), client.get(VOLUMES), client.get(ALERTS));
            let report = Report {
                members,
                work,
                volumes,
                alerts,
            };
            let problems = report.problems();
            let limit = if self.all { usize::MAX } else { SHOWN_PROBLEMS };
            let text = report.summary(clock::now()) + &list(&problems, limit);
            // The exit code must not depend on whether the output is read.
            let written = out.write_all(text.as_bytes());
            match problems.len() {
                0 => Ok(written?),
                count => Err(Error::Unhealthy(count)),
            }
        })
    }
}

struct Report {
    members: Members,
    work: Result<Work, client::Error>,
    volumes: Result<Vec<VolumeStatus>, client::Error>,
    alerts: Result<Alerts, client::Error>,
}

impl Report {
    fn summary(&self, now: Timestamp) -> String {
        let nodes = &self.members.nodes;
        let unknown = |_| "unknown".to_owned();
        let running: usize = ready(nodes).map(|it| it.running).sum();
        let work = |it: &Work| {
            let services = pluralize(it.services, "service");
            let failing = it.problems.len();
            format!(
                "{} running, {services}, {failing} failing",
                pluralize(running, "container")
            )
        };
        let alerts = |it: &Alerts| format!("{} active", it.alerts.len());
        let rows = [
            ("Managers", managers(&self.members)),
            ("Nodes", nodes_text(nodes)),
            ("Capacity", capacity(nodes)),
            ("Work", self.work.as_ref().map_or_else(unknown, work)),
            (
                "Volumes",
                (self.volumes.as_ref()).map_or_else(unknown, |it| volumes(it, now)),
            ),
            ("Alerts", self.alerts.as_ref().map_or_else(unknown, alerts)),
        ];
        let rows = rows
            .into_iter()
            .chain(replaced(nodes).map(|it| ("Replaced", it)));
        let rows: Vec<_> = rows.map(|(title, text)| [title.to_owned(), text]).collect();
        aligned(&rows, &[0, 1])
    }

    fn problems(&self) -> Vec<Problem> {
        let mut all = self.members.problems();
        let unread = |part, error| Problem::new(part, format!("cannot be read: {error}"));
        match &self.work {
            Ok(work) => all.extend_from_slice(&work.problems),
            Err(error) => all.push(unread("services and containers", error)),
        }
        match &self.volumes {
            Ok(volumes) => {
                let failing = volumes.iter().filter(|it| !it.problems.is_empty());
                let problem = |it: &VolumeStatus| {
                    Problem::new(format!("volume {}", it.name), it.problems.join("; "))
                };
                all.extend(failing.map(problem));
            }
            Err(error) => all.push(unread("volumes", error)),
        }
        match &self.alerts {
            Ok(alerts) => add_alerts(&mut all, alerts),
            Err(error) => all.push(unread("alerts", error)),
        }
        all
    }
}

/// Adds alerts. One about an object that has a problem already joins its line.
fn add_alerts(all: &mut Vec<Problem>, alerts: &Alerts) {
    for alert in &alerts.alerts {
        let object = format!("{} {}", alert.object_type, alert.object);
        let message = format!("{} ({})", alert.message, alert.name);
        match all.iter_mut().find(|it| it.object == object) {
            Some(known) => known.message += &format!("; {message}"),
            None => all.push(Problem::new(object, message)),
        }
    }
    all.extend((alerts.network_problems.iter()).map(|why| Problem::new("network", why.clone())));
    let delivery = alerts.delivery_problem.iter();
    all.extend(
        delivery.map(|why| Problem::new("alerts", format!("they do not reach the webhook {why}"))),
    );
}

fn list(problems: &[Problem], limit: usize) -> String {
    let (shown, hidden) = problems.split_at(problems.len().min(limit));
    match (shown.is_empty(), hidden.len()) {
        (true, _) => "\nNo problems.\n".to_owned(),
        (false, 0) => format!("\nProblems:{}\n", lines(shown)),
        (false, more) => format!(
            "\nProblems:{}\n  and {more} more: use --all\n",
            lines(shown)
        ),
    }
}

fn managers(members: &Members) -> String {
    let all = || members.managers.iter();
    let voters = || all().filter(|it| it.role != ManagerRole::Learner);
    let majority = voters().count() / 2 + 1;
    let tolerance = match voters()
        .filter(|it| it.reachable)
        .count()
        .checked_sub(majority)
    {
        None => "no majority".to_owned(),
        Some(0) => "no manager may fail".to_owned(),
        Some(spare) => format!("{spare} may fail"),
    };
    let reachable = all().filter(|it| it.reachable).count();
    format!("{reachable} of {} reachable, {tolerance}", all().count())
}

fn ready(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|it| it.status.state == State::Ready)
}

fn nodes_text(nodes: &[Node]) -> String {
    let mut text = format!("{} of {} ready", ready(nodes).count(), nodes.len());
    for (availability, word) in [
        (Availability::Pause, "paused"),
        (Availability::Drain, "drained"),
    ] {
        match nodes
            .iter()
            .filter(|it| it.spec.availability == availability)
            .count()
        {
            0 => {}
            some => text += &format!(", {some} {word}"),
        }
    }
    text
}

/// Names the superseded containers, if there are any.
fn replaced(nodes: &[Node]) -> Option<String> {
    let all = nodes.iter().flat_map(|it| &it.superseded);
    let containers = all.filter(|it| it.kind == admin_api::Kind::Container);
    let names: Vec<_> = containers.map(|it| it.name.as_str()).collect();
    let (shown, hidden) = names.split_at(names.len().min(SHOWN_CONTAINERS));
    match hidden.len() {
        _ if shown.is_empty() => None,
        0 => Some(shown.join(", ")),
        more => Some(format!("{} and {more} more", shown.join(", "))),
    }
}

/// Describes the nodes that accept containers.
fn capacity(nodes: &[Node]) -> String {
    let active = || ready(nodes).filter(|it| it.spec.availability == Availability::Active);
    let sums = |amount: fn(Resources) -> u64| {
        let total = active().filter_map(|it| it.description.as_ref());
        let total = total.map(|it| amount(it.allocatable.unwrap_or(it.resources)));
        let reserved = active().map(|it| amount(it.reserved));
        [
            reserved.fold(0, u64::saturating_add),
            total.fold(0, u64::saturating_add),
        ]
    };
    let [cpus, all_cpus] = sums(|it| it.cpu_nanos).map(|it| Kind::Cpu.amount(it));
    let [memory, all_memory] = sums(|it| it.memory_bytes).map(Memory);
    format!("{cpus} of {all_cpus} CPUs and {memory} of {all_memory} reserved")
}

fn volumes(all: &[VolumeStatus], now: Timestamp) -> String {
    let has =
        |volume: &VolumeStatus, option| volume.options.get(option).is_some_and(|it| it != "off");
    let backed_up = || all.iter().filter(|it| has(it, "backup"));
    let oldest = match backed_up().map(|it| it.last_backup).min() {
        None => String::new(),
        Some(None) => " (not all have a backup yet)".to_owned(),
        Some(Some(at)) => format!(
            " (the oldest is {} old)",
            age(now.duration_since(at).as_secs())
        ),
    };
    format!(
        "{} with backups{oldest}, {} with standby copies",
        backed_up().count(),
        all.iter().filter(|it| has(it, "replica")).count()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn node(name: &str, state: &str, availability: &str) -> Node {
        let resources = json!({"NanoCPUs": 4_000_000_000_u64, "MemoryBytes": 8_u64 << 30});
        from_value(json!({
            "Spec": {"Name": name, "Labels": {}, "Availability": availability},
            "Description": {
                "Hostname": name, "Platform": {"Architecture": "amd64", "OS": "linux"}, "Resources": resources,
                "Engine": {"EngineVersion": "28", "Labels": {}},
            },
            "Status": {"State": state}, "Endpoint": "", "Containers": 3, "Running": 2, "Counted": true,
            "Reserved": {"NanoCPUs": 500_000_000, "MemoryBytes": 1 << 30},
        }))
        .unwrap()
    }

    #[test]
    fn the_screen_has_a_summary_and_one_line_for_each_failing_object() {
        let manager = |id: &str, role: &str| json!({"ID": id, "Role": role, "Reachable": true});
        let managers = json!([
            manager("1", "leader"),
            manager("2", "voter"),
            manager("3", "voter")
        ]);
        let alert = |name: &str, kind: &str, object: &str| json!({"Name": name, "Severity": "critical", "ObjectType": kind, "Object": object, "Message": "too long", "Since": "2027-01-01T00:00:00Z"});
        let alerts = json!({"Alerts": [alert("NodeLost", "node", "c"), alert("BackupStale", "volume", "db")]});
        let volumes = json!([{"Name": "db", "Options": {"backup": "1h"}, "LastBackup": "2027-01-01T00:00:00Z", "Problems": []}]);
        let report = Report {
            members: Members {
                managers: from_value(managers).unwrap(),
                nodes: vec![
                    node("a", "ready", "active"),
                    node("b", "ready", "drain"),
                    node("c", "down", "active"),
                ],
            },
            work: Err(client::Error::Refused {
                status: http::StatusCode::SERVICE_UNAVAILABLE,
                message: "no leader".to_owned(),
            }),
            volumes: Ok(from_value(volumes).unwrap()),
            alerts: Ok(from_value(alerts).unwrap()),
        };
        let problems = report.problems();
        assert_eq!(
            report.summary("2027-01-01T05:00:00Z".parse().unwrap()) + &list(&problems, 15),
            "\
Managers   3 of 3 reachable, 1 may fail
Nodes      2 of 3 ready, 1 drained
Capacity   0.5 of 4 CPUs and 1GiB of 8GiB reserved
Work       unknown
Volumes    1 with backups (the oldest is 5h old), 0 with standby copies
Alerts     2 active

Problems:
  node c: down; too long (NodeLost)
  services and containers: cannot be read: no leader
  volume db: too long (BackupStale)
"
        );
        assert!(list(&problems, 1).ends_with("(NodeLost)\n  and 2 more: use --all\n"));
    }
}

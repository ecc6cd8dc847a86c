//! Finds what is wrong in the cluster now.

use std::collections::BTreeMap;
use std::time::Duration;

use api_compat::volumes::protection::BackupSchedule;
use flotilla_model::admin_api::{Manager, ManagerRole, VolumeStatus};
use flotilla_model::inventory::{OomKill, RunState};
use flotilla_model::monitoring_settings::DISK_LIMIT_PERCENT;
use flotilla_model::parse::age;
use flotilla_model::resources::Memory;
use flotilla_model::{
    ContainerId, NodeId, NodeStatus, Service, ServiceId, ServiceRecovery, UpdateState,
};
use flotilla_state::protection;
use jiff::{SignedDuration, Timestamp};

use super::{
    BACKUP_STALE, CERTIFICATE_EXPIRING, CONTAINER_LOOP, CRASH_LOOP, Condition, DISK_FILLING,
    FILES_LEFT_BEHIND, KEYS_EXPOSED, MANAGER_ISOLATED, MEMORY_PRESSURE, NO_HEADROOM, NODE_LOST,
    OOM_KILL, QUORUM_AT_RISK, REPLICA_STALE, RESTORE_UNCONFIRMED, ROLLBACK, Rule, SERVICE_PAUSED,
    STATE_NOT_SAVED, TASK_PENDING, UPDATE_PAUSED, VOLUME_PROBLEM,
};
use crate::access::suspension;
use crate::view::View;

/// How long an alert about a single event, such as a rollback, stays active.
const EVENT_PERIOD: SignedDuration = SignedDuration::from_mins(10);
/// A disk alert begins this many percentage points below the limit for new work.
const DISK_MARGIN_PERCENT: u8 = 5;
/// A node is short of memory once its containers need this share of it.
const MEMORY_LIMIT_PERCENT: u64 = 90;
/// The number of containers that such an alert names.
const LARGEST_USERS: usize = 3;
/// How long a backup may take, besides its interval.
const BACKUP_GRACE: Duration = Duration::from_mins(15);
/// The same for a backup at fixed times.
const CRON_GRACE: Duration = Duration::from_hours(2);
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(14 * 24);

/// What the leader knows besides the view.
#[derive(Debug, Default)]
pub struct Facts {
    /// All managers.
    pub managers: Vec<Manager>,
    /// The nodes whose containers would not fit on the others.
    pub without_headroom: Vec<NodeId>,
    /// Why the tasks of services have no node.
    pub pending: BTreeMap<ServiceId, String>,
    /// The bytes that the running containers of each node need now.
    pub memory: BTreeMap<NodeId, Vec<(ContainerId, u64)>>,
    /// The latest out-of-memory kills.
    pub oom_kills: Vec<OomKill>,
    /// The protected volumes.
    pub volumes: Vec<VolumeStatus>,
    /// The certificates of services, by the name of their secret.
    pub certificates: Vec<(String, Expiry)>,
}

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The start.
    pub from: Timestamp,
    /// The end.
    pub until: Timestamp,
}

struct Findings<'a> {
    view: &'a View<'a>,
    found: Vec<Condition>,
}

/// Returns all conditions that hold now.
pub fn conditions(view: &View<'_>, facts: &Facts) -> Vec<Condition> {
    let mut findings = Findings {
        view,
        found: Vec::new(),
    };
    findings.managers(&facts.managers);
    findings.nodes(&facts.without_headroom);
    for (node, containers) in &facts.memory {
        findings.memory(*node, containers);
    }
    for service in view.cluster.services() {
        findings.service(service, facts.pending.get(&service.id));
        findings.recovery(service);
    }
    findings.containers(&facts.oom_kills);
    findings.originals();
    facts.volumes.iter().for_each(|it| findings.volume(it));
    findings.certificates(&facts.certificates);
    findings.credentials();
    findings.found
}

impl Findings<'_> {
    fn add(&mut self, rule: Rule, object: (&str, &str), message: &str) {
        self.found.push(rule.about(object, message, self.view.now));
    }

    fn credentials(&mut self) {
        let view = self.view;
        let object = ("cluster", view.settings.cluster_name.as_str());
        if view.cluster.suspension().is_some() {
            let message = format!(
                "certificates, accounts and grants are suspended since the managers were restored: {}",
                suspension::REMEDY
            );
            self.add(RESTORE_UNCONFIRMED, object, &message);
        } else if view.cluster.are_keys_exposed() {
            let message = "a former manager, or a node that has used the repository, may have the cluster's keys: run `flotilla rotate-keys`";
            self.add(KEYS_EXPOSED, object, message);
        }
        if protection::repository(view.cluster)
            .is_some_and(|it| it.has_state && it.state_key.is_none())
        {
            let message = "the cluster's state is not saved in the repository, because nodes could read its keys there: \
                 once all managers are upgraded, run `flotilla volume repository LOCATION` with the password, and then \
                 `flotilla rotate-keys`";
            self.add(STATE_NOT_SAVED, object, message);
        }
    }

    fn managers(&mut self, managers: &[Manager]) {
        let is_heard = |it: &&Manager| it.reachable || it.role == ManagerRole::Leader;
        for manager in managers.iter().filter(|it| !is_heard(it)) {
            let name = manager.address.as_ref().unwrap_or(&manager.id);
            self.add(
                MANAGER_ISOLATED,
                ("manager", name),
                &format!("the leader does not reach manager {name}"),
            );
        }
        let voters = || managers.iter().filter(|it| it.role != ManagerRole::Learner);
        let all = voters().count();
        let heard = voters().filter(is_heard).count();
        if heard < all && heard <= all / 2 + 1 {
            let message = format!(
                "{heard} of {all} voting managers are reachable: losing another stops all changes"
            );
            self.add(
                QUORUM_AT_RISK,
                ("cluster", &self.view.settings.cluster_name),
                &message,
            );
        }
    }

    fn nodes(&mut self, without_headroom: &[NodeId]) {
        let view = self.view;
        let limit = view
            .policy()
            .monitoring
            .disk_limit
            .unwrap_or(DISK_LIMIT_PERCENT);
        for node in view.cluster.nodes() {
            let name = node.name.as_str();
            let is_expected = node.maintained_until.is_some_and(|until| until > view.now);
            if let NodeStatus::Down { reason } = &node.status
                && !is_expected
            {
                self.add(
                    NODE_LOST,
                    ("node", name),
                    &format!("node {name} is down: {reason}"),
                );
            }
            let status = view.cluster.disks(node.id);
            let disk = status.and_then(|it| it.fullest());
            // A failed check does not show that the disk has room again.
            let is_active = || {
                view.cluster
                    .alerts()
                    .any(|(_, it)| it.key() == (DISK_FILLING.name, "node", name))
            };
            if let Some(status) = status.filter(|_| disk.is_none() && is_active()) {
                let message = format!(
                    "a disk of node {name} was filling up, and cannot be measured: {}",
                    status.problem
                );
                self.add(DISK_FILLING, ("node", name), &message);
            }
            if let Some(disk) =
                disk.filter(|it| it.percent() >= limit.saturating_sub(DISK_MARGIN_PERCENT))
            {
                self.add(
                    DISK_FILLING,
                    ("node", name),
                    &format!("a disk of node {name} is filling up: {disk}"),
                );
            }
        }
        if !without_headroom.is_empty() && view.cluster.nodes().nth(1).is_some() {
            let names = view.node_names(without_headroom.iter().copied());
            let message = format!(
                "the other nodes have no capacity for the containers of any of these: {names}"
            );
            self.add(
                NO_HEADROOM,
                ("cluster", &view.settings.cluster_name),
                &message,
            );
        }
    }

    fn memory(&mut self, node: NodeId, containers: &[(ContainerId, u64)]) {
        let view = self.view;
        let Some(node) = view.cluster.node(node).filter(|it| !it.is_down()) else {
            return;
        };
        let machine = node
            .engine
            .as_ref()
            .map_or(0, |it| it.capacity.memory_bytes);
        let limit = machine.saturating_sub(view.policy().reserve.memory_bytes);
        let used = (containers.iter()).fold(0, |sum, (_, bytes)| bytes.saturating_add(sum));
        if used == 0 || used < limit / 100 * MEMORY_LIMIT_PERCENT {
            return;
        }
        let mut largest = containers.to_vec();
        largest.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let largest = largest.iter().filter_map(|(id, bytes)| {
            Some(format!(
                "{} ({})",
                view.inventory.get(id)?.name(),
                Memory(*bytes)
            ))
        });
        let message = format!(
            "node {} is short of memory: its containers use {} of {}, above all {}",
            node.name,
            Memory(used),
            Memory(limit),
            Vec::from_iter(largest.take(LARGEST_USERS)).join(", ")
        );
        self.add(MEMORY_PRESSURE, ("node", node.name.as_str()), &message);
    }

    fn service(&mut self, service: &Service, pending: Option<&String>) {
        let name = &service.name;
        let now = self.view.now;
        let object = ("service", name.as_str());
        if let Some(why) = pending {
            self.add(
                TASK_PENDING,
                object,
                &format!("a task of {name} is pending: {why}"),
            );
        }
        if let Some(why) = self.view.why_failing(service) {
            self.add(
                CRASH_LOOP,
                object,
                &format!("service {name} is failing: {why}"),
            );
        }
        let Some(update) = &service.update else {
            return;
        };
        let is_recent = update
            .completed_at
            .is_none_or(|at| now.duration_since(at) < EVENT_PERIOD);
        let rule = match update.state {
            UpdateState::Paused | UpdateState::RollbackPaused => UPDATE_PAUSED,
            UpdateState::RollbackStarted | UpdateState::RollbackCompleted if is_recent => ROLLBACK,
            UpdateState::RollbackStarted
            | UpdateState::RollbackCompleted
            | UpdateState::Updating
            | UpdateState::Completed => return,
        };
        // Further lines are from a task's log, which is not for the webhook.
        let message = update.message.lines().next().unwrap_or_default();
        self.add(rule, object, &format!("service {name}: {message}"));
    }

    fn recovery(&mut self, service: &Service) {
        let view = self.view;
        let name = &service.name;
        let why = match service.recovery {
            None | Some(ServiceRecovery::Resuming) => return,
            Some(ServiceRecovery::Paused) => format!(
                "its tasks have changed since the backup: deploy its current version again, or return to the backup's with \
                 `docker service update --force {name}`"
            ),
            Some(ServiceRecovery::Unchecked) => {
                let mut nodes = view.unchecked_nodes();
                nodes.retain(|node| view.cluster.is_down(*node));
                if nodes.is_empty() {
                    return;
                }
                format!(
                    "newer tasks may be on {}: bring each node back, or confirm that it is off with `flotilla node confirm-lost`",
                    view.node_names(nodes)
                )
            }
        };
        let message = format!(
            "service {name} gets no new tasks, because the managers were restored and {why}"
        );
        self.add(SERVICE_PAUSED, ("service", name.as_str()), &message);
    }

    fn containers(&mut self, oom_kills: &[OomKill]) {
        let view = self.view;
        let restarting = view
            .inventory
            .containers()
            .filter(|it| it.state == RunState::Restarting);
        for container in restarting.filter(|it| view.is_up(it.host.id)) {
            let name = container.name();
            let message = format!(
                "container {name} keeps restarting on {}",
                container.host.name
            );
            self.add(CONTAINER_LOOP, ("container", &name), &message);
        }
        let unhealthy = view
            .inventory
            .containers()
            .filter(|container| !container.is_healthy());
        for placement in unhealthy.filter_map(|container| view.placement_of(container)) {
            if placement
                .health_restarts
                .as_ref()
                .is_some_and(|restarts| restarts.is_loop(view.now))
                && view.is_up(placement.node)
            {
                let name = &placement.name;
                let node = view.node_name(placement.node);
                let message = format!(
                    "container {name} stays unhealthy on {node}, although it was restarted"
                );
                self.add(CONTAINER_LOOP, ("container", name), &message);
            }
        }
        for kill in oom_kills
            .iter()
            .filter(|it| view.now.duration_since(it.at) < EVENT_PERIOD)
        {
            let kind = if kill.is_service {
                "service"
            } else {
                "container"
            };
            let message = format!(
                "{kind} {} ran out of memory on {}",
                kill.name,
                view.node_name(kill.node)
            );
            self.add(OOM_KILL, (kind, &kill.name), &message);
        }
    }

    fn originals(&mut self) {
        let view = self.view;
        let nodes = view.cluster.nodes();
        let records = nodes.flat_map(|node| view.cluster.replaced_on(node.id));
        let held = records.filter(|record| record.is_held);
        for container in held.filter_map(|record| view.inventory.get(&record.container)) {
            let name = container.name();
            let message = format!(
                "container {name} on {} has files that its replacement lacks: list them with `docker diff`, and save \
                 them with `docker cp`; `docker rm` then deletes them",
                container.host.name
            );
            self.add(FILES_LEFT_BEHIND, ("container", &name), &message);
        }
    }

    fn volume(&mut self, status: &VolumeStatus) {
        let name = &status.name;
        let now = self.view.now;
        let Some(volume) = self.view.cluster.volume(name) else {
            return;
        };
        if !status.problems.is_empty() {
            let message = format!("volume {name}: {}", status.problems.join("; "));
            self.add(VOLUME_PROBLEM, ("volume", name), &message);
        }
        // A volume that no container has used yet has no data.
        if status.node.is_none() {
            return;
        }
        let options = volume.options();
        let last = status.last_backup.unwrap_or(volume.created);
        let cause = status
            .problems
            .first()
            .map_or_else(String::new, |why| format!(": {why}"));
        let ago = |time: Duration| now.checked_sub(time).unwrap_or(Timestamp::MIN);
        let is_overdue = match &options.backup {
            None => false,
            Some(BackupSchedule::Every(interval)) => {
                last < ago(interval.saturating_mul(2).saturating_add(BACKUP_GRACE))
            }
            Some(BackupSchedule::Cron(cron)) => cron.has_passed(last, ago(CRON_GRACE)),
        };
        if is_overdue {
            let message = format!(
                "volume {name} has had no backup for {}{cause}",
                age(now.as_second() - last.as_second())
            );
            self.add(BACKUP_STALE, ("volume", name), &message);
        }
        let is_stale = |interval: Duration| {
            status
                .copy_age_seconds
                .is_none_or(|age| age > 3.0 * interval.as_secs_f64())
        };
        if options.replica.is_some_and(is_stale) {
            self.add(
                REPLICA_STALE,
                ("volume", name),
                &format!("volume {name} has no current standby copy{cause}"),
            );
        }
    }

    fn certificates(&mut self, of_services: &[(String, Expiry)]) {
        let view = self.view;
        let now = self.view.now;
        // A client that has renewed its certificate needs no reminder.
        let mut clients: BTreeMap<&str, Expiry> = BTreeMap::new();
        for certificate in view.cluster.certificates().filter(|it| it.is_valid(now)) {
            let period = Expiry {
                from: certificate.issued,
                until: certificate.expires,
            };
            let latest = clients.entry(certificate.name.as_str()).or_insert(period);
            if period.until > latest.until {
                *latest = period;
            }
        }
        // One that is meant to last for less than a day is meant to expire.
        let is_lasting =
            |it: &Expiry| it.until.duration_since(it.from) > SignedDuration::from_hours(24);
        // ACME renews a certificate before its last sixth.
        let is_expiring = |it: &Expiry| {
            it.until.duration_since(now) < EXPIRY_NOTICE.min(it.until.duration_since(it.from) / 7)
        };
        // Only admins may know the names of clients.
        let clients = clients
            .into_values()
            .filter(|it| is_lasting(it) && is_expiring(it));
        if let Some(until) = clients.map(|it| it.until).min() {
            let message = format!(
                "a client certificate is valid only until {until:.0}: see flotilla client-cert ls"
            );
            self.add(
                CERTIFICATE_EXPIRING,
                ("cluster", &view.settings.cluster_name),
                &message,
            );
        }
        for (name, Expiry { until, .. }) in of_services.iter().filter(|(_, it)| is_expiring(it)) {
            let message =
                format!("the certificate in secret {name} is valid only until {until:.0}");
            self.add(CERTIFICATE_EXPIRING, ("secret", name), &message);
        }
    }
}

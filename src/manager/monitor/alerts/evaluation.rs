//! Gathers the facts for [`conditions`], and commits the alerts that begin or end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::extensions::labels;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::ingress_spec::Tls;
use flotilla_control::{Error, Leader, Periodic};
use flotilla_model::{FileId, NodeId, ServiceFile, ServiceId, Task};
use flotilla_planner::acme;
use flotilla_planner::alerts::{Expiry, Facts, NO_LEADER, Tracker, conditions};
use flotilla_planner::scheduler::{Scheduler, Survival};
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use flotilla_state::monitoring::MonitoringStep;
use jiff::Timestamp;

use super::Alerter;

const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a round as a multiple of its work, so that a large cluster is checked less often.
const PAUSE_FACTOR: u32 = 200;
const LONGEST_PAUSE: Duration = Duration::from_secs(20);
/// The interval for the facts that are expensive to gather.
const SLOW_INTERVAL: Duration = Duration::from_secs(20);

/// What a leader remembers between rounds.
struct Memory {
    term: Instant,
    tracker: Tracker,
    survival: Survival,
    slow_facts_due: Instant,
    without_headroom: Vec<NodeId>,
    certificates: BTreeMap<FileId, (String, Expiry)>,
}

/// The background task that raises and ends alerts.
struct Evaluation<'a> {
    alerter: &'a Alerter,
    memory: Option<Memory>,
    /// The time that finding the conditions took in the last round.
    duration: Duration,
    /// When this manager last knew a leader.
    last_led: Instant,
}

impl Periodic for Evaluation<'_> {
    const NAME: &'static str = "alerts";
    type Error = Error;

    fn pause(&self) -> Duration {
        (self.duration * PAUSE_FACTOR).clamp(INTERVAL, LONGEST_PAUSE)
    }

    async fn run(&mut self) -> Result<(), Error> {
        let alerter = self.alerter;
        let core = &self.alerter.manager.core;
        alerter.watch_leader(&mut self.last_led);
        let Some(term) = core.monitoring_term() else {
            self.memory = None;
            self.duration = Duration::ZERO;
            return Ok(());
        };
        self.memory.take_if(|memory| memory.term != term.began());
        let memory = self.memory.get_or_insert_with(|| Memory::new(term.began()));
        let step;
        (step, self.duration) = alerter.decide(memory).await;
        let Some(step) = step else { return Ok(()) };
        let committed = core.step_monitoring(&term, step).await;
        committed.inspect_err(|error| tracing::debug!(%error, "failed to commit alerts"))
    }
}

impl Alerter {
    /// Runs until it is cancelled.
    pub(super) async fn evaluate(self: Arc<Self>) {
        let task = Evaluation {
            alerter: &self,
            memory: None,
            duration: Duration::ZERO,
            last_led: clock::instant(),
        };
        self.manager.core.background.repeat(task).await;
    }

    fn watch_leader(&self, last_led: &mut Instant) {
        let now = clock::instant();
        let mut leaderless = self.leaderless.lock();
        if self.manager.leader() != Leader::Nobody {
            *last_led = now;
            *leaderless = None;
        } else if leaderless.is_none() && now >= *last_led + NO_LEADER.delay {
            let address = self.managers.as_ref().and_then(|it| it.address());
            let name = address.map_or_else(|| self.manager.id().to_string(), str::to_owned);
            let message = format!(
                "manager {name} has no leader: it is cut off, or the cluster has lost its quorum"
            );
            *leaderless = Some(
                NO_LEADER
                    .about(("manager", &name), &message, clock::now())
                    .alert,
            );
        }
    }

    /// Returns the change of the alerts, and the time that finding the conditions has taken.
    async fn decide(&self, memory: &mut Memory) -> (Option<MonitoringStep>, Duration) {
        let cluster = self.manager.cluster();
        if clock::instant() >= memory.slow_facts_due {
            memory.slow_facts_due = clock::deadline(SLOW_INTERVAL);
            memory.without_headroom.clear();
            let checking = self.manager.core.view_in_batches(|view, nodes| {
                let found = Scheduler::without_headroom(view, nodes, &mut memory.survival);
                memory.without_headroom.extend(found);
            });
            checking.await;
            self.read_certificates(&cluster, &mut memory.certificates)
                .await;
        }
        let began = clock::instant();
        let managers = self.managers.iter().flat_map(|it| it.list());
        let facts = Facts {
            managers: managers.map(Into::into).collect(),
            without_headroom: memory.without_headroom.clone(),
            pending: self.pending(&cluster),
            memory: self.manager.estimates.latest(),
            oom_kills: self.fleet.inventory.oom_kills.all(),
            volumes: self.manager.protector.list(true),
            certificates: memory.certificates.values().cloned().collect(),
        };
        let found = self.manager.view(|view| conditions(view, &facts));
        let step = memory
            .tracker
            .update(&cluster, found, began.duration_since(memory.term));
        (step, clock::instant().duration_since(began))
    }

    fn pending(&self, cluster: &Cluster) -> BTreeMap<ServiceId, String> {
        let now = clock::now();
        let is_overdue = |task: &Task| {
            task.is_waiting()
                && now.duration_since(task.not_before.unwrap_or(task.created_at))
                    > flotilla_planner::alerts::PENDING_TIME
        };
        let overdue = cluster.tasks().filter(|task| is_overdue(task));
        let overdue: BTreeMap<_, _> = overdue.map(|task| (task.service, task)).collect();
        let why = |task: &Task| {
            let obstacle = self.manager.services.task_obstacle(task).map(|it| it.why);
            obstacle.or_else(|| self.manager.view(|view| view.why_pending(task)))
        };
        overdue
            .into_iter()
            .map(|(id, task)| (id, why(task).unwrap_or_default()))
            .collect()
    }

    /// Updates the validity of the certificates that services use. A secret's data never changes.
    async fn read_certificates(
        &self,
        cluster: &Cluster,
        known: &mut BTreeMap<FileId, (String, Expiry)>,
    ) {
        let secrets = certificate_secrets(cluster);
        known.retain(|id, _| secrets.iter().any(|it| it.id == *id));
        for secret in secrets {
            if !known.contains_key(&secret.id)
                && let Ok(pem) = self.manager.core.file_data(&secret).await
                && let Some((from, until)) = flotilla_ingress::certificate_validity(&pem)
                && let (Ok(from), Ok(until)) =
                    (Timestamp::from_second(from), Timestamp::from_second(until))
            {
                known.insert(secret.id, (secret.name.clone(), Expiry { from, until }));
            }
        }
    }
}

impl Memory {
    fn new(term: Instant) -> Self {
        Self {
            term,
            tracker: Tracker::default(),
            survival: Survival::default(),
            slow_facts_due: clock::instant(),
            without_headroom: Vec::new(),
            certificates: BTreeMap::new(),
        }
    }
}

fn certificate_secrets(cluster: &Cluster) -> Vec<Arc<ServiceFile>> {
    let mut secrets = Vec::new();
    let services = cluster
        .services()
        .filter(|service| service.spec.text.contains(labels::TLS));
    let of_containers = cluster
        .routed_containers()
        .map(|(_, ingress)| ingress.spec());
    for ingress in services
        .map(|service| service.spec.entry())
        .chain(of_containers)
    {
        match &ingress.tls {
            Some(Tls::Secret(name)) => {
                secrets.extend(cluster.file_named(Kind::Secret, name).cloned())
            }
            Some(Tls::Acme(directory)) => {
                let hosts = ingress.routes.iter().map(|route| &route.host);
                secrets
                    .extend(hosts.filter_map(|host| acme::secrets(cluster, directory, host).pop()));
            }
            None => {}
        }
    }
    secrets
}

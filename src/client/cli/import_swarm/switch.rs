//! Switches a stack between the swarm and the cluster, which may share their hosts.
//!
//! **Invariant**: no task starts on one side before all have stopped on the other, because they may share volumes and ports.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api_compat::swarm::service_spec::Mode;
use flotilla_model::admin_api::Node;
use flotilla_runtime::clock;
use serde_json::Value;

use super::source::Swarm;
use super::suspension::{pin, resume, start, suspend};
use super::translate::{id_of, mode_of, name_of, text};
use super::volumes::{Locations, bound_volumes, current_tasks, local_volumes};
use super::{Kind, differences};
use crate::client::{self, Client};
use crate::health::{Members, Problem, completed_slots, filtered, lines};
use crate::settle::Settle;

const STACK_LABEL: &str = "com.docker.stack.namespace";
/// How long the tasks must keep running for a switch to succeed, as in an update.
const MONITOR: Duration = Duration::from_secs(5);
/// A swarm changes the version of a service while it updates it.
const UPDATE_ATTEMPTS: usize = 5;

/// The switch of one stack.
pub(super) struct Switch<'a> {
    cluster: Side<'a>,
    old: Side<'a>,
    swarm: &'a Swarm,
    stack: &'a str,
    /// The swarm's services, without the jobs and those that have completed, which would run again.
    services: Vec<&'a Value>,
    timeout: Duration,
}

/// The swarm or the cluster.
#[derive(Clone, Copy)]
struct Side<'a> {
    name: &'static str,
    client: &'a Client,
}

impl<'a> Switch<'a> {
    pub(super) fn new(
        client: &'a Client,
        swarm: &'a Swarm,
        stack: &'a str,
        timeout: Duration,
    ) -> Result<Self> {
        let all = || swarm.all(Kind::Service).iter();
        let stack = stack.trim();
        let mut services: Vec<_> = all()
            .filter(|it| it["Spec"]["Labels"][STACK_LABEL] == stack)
            .collect();
        if services.is_empty() {
            services.extend(all().filter(|it| name_of(it) == stack));
        }
        ensure!(
            !services.is_empty(),
            "the swarm has no stack or service {stack}"
        );
        services.retain(|it| {
            !current_tasks(&swarm.tasks, it).is_empty() || completed_slots(it, &swarm.tasks) == 0
        });
        services.retain(|it| {
            !matches!(
                mode_of(it),
                Ok(Mode::ReplicatedJob { .. } | Mode::GlobalJob)
            )
        });
        Ok(Self {
            cluster: Side {
                name: "the cluster",
                client,
            },
            old: Side {
                name: "the swarm",
                client: &swarm.manager,
            },
            swarm,
            stack,
            services,
            timeout,
        })
    }

    /// Moves the stack to the cluster, or back if it does not start there.
    pub(super) async fn cut_over(&self, out: &mut dyn Write) -> Result<()> {
        self.check_import().await.context("nothing was switched")?;
        let Err(error) = self.switch_to_cluster(out).await else {
            return Ok(());
        };
        // An earlier run may have completed, and the stack may be serving.
        if self
            .services
            .iter()
            .all(|it| self.swarm.suspended.contains(name_of(it)))
        {
            bail!(
                "{error:#}\n{} stays in the cluster. To return it, use --revert",
                self.stack
            );
        }
        writeln!(
            out,
            "The cutover has failed, so {} returns to the swarm",
            self.stack
        )?;
        match self.revert(out).await {
            Ok(()) => bail!("{} was not switched: {error:#}", self.stack),
            Err(second) => {
                bail!("{error:#}\nThe return has failed too. Repeat it with --revert: {second:#}")
            }
        }
    }

    /// Moves the stack to the swarm.
    pub(super) async fn revert(&self, out: &mut dyn Write) -> Result<()> {
        let began = clock::instant();
        self.check_hosts().await?;
        let mut plans = Vec::new();
        for service in &self.services {
            let mut copy = self.cluster.service(name_of(service)).await?;
            resume(&mut copy["Spec"]);
            plans.push((
                name_of(service),
                copy,
                self.host_of_data(service, out).await?,
            ));
        }
        self.stop(self.cluster, out).await?;
        // The cluster ends the tasks of a node that is down, although they may still run.
        self.check_hosts().await?;
        for (name, copy, host) in &plans {
            let change = |current: &mut Value| {
                start(&mut current["Spec"], &copy["Spec"]);
                // A swarm would start the task on any host, with an empty or outdated volume.
                host.iter().for_each(|it| pin(&mut current["Spec"], it));
            };
            self.old.update(name, change).await?;
            if let Some(host) = host {
                writeln!(
                    out,
                    "{name} must run where its volumes are: node.hostname=={host}"
                )?;
            }
        }
        self.until_running(self.old, began, out).await
    }

    async fn switch_to_cluster(&self, out: &mut dyn Write) -> Result<()> {
        let began = clock::instant();
        self.stop(self.old, out).await?;
        for service in &self.services {
            let change = |current: &mut Value| start(&mut current["Spec"], &service["Spec"]);
            self.cluster.update(name_of(service), change).await?;
        }
        self.until_running(self.cluster, began, out).await
    }

    /// Fails unless the cluster would run the same containers with the same data.
    async fn check_import(&self) -> Result<()> {
        for service in &self.services {
            let name = name_of(service);
            let copy = self
                .cluster
                .service(name)
                .await
                .with_context(|| format!("{name} is not imported"))?;
            if let Some(part) = differences::changed_part(service, &copy) {
                bail!(
                    "{name} has other {part} in the swarm than in the cluster: update one of them, or remove the imported service"
                );
            }
        }
        self.check_hosts().await?;
        let client = self.cluster.client;
        let obstacles = Locations::read(client, self.swarm, &self.services)
            .await?
            .obstacles(client)
            .await?;
        ensure!(obstacles.is_empty(), "{}", obstacles.join("; "));
        Ok(())
    }

    /// Fails if a host is unreachable from either side, because a task there could not be stopped.
    async fn check_hosts(&self) -> Result<()> {
        let mut problems = Members::read(self.cluster.client).await?.problems();
        problems.retain(|it| it.object.starts_with("node "));
        let is_own = |task: &Value| {
            self.services
                .iter()
                .any(|it| task["ServiceID"] == id_of(it))
        };
        for node in self
            .swarm
            .nodes
            .iter()
            .filter(|it| it["Status"]["State"] != "ready")
        {
            let mut tasks = self
                .swarm
                .tasks
                .iter()
                .filter(|it| it["NodeID"] == id_of(node));
            if tasks.any(|it| is_own(it) && it["Status"]["State"] == "running") {
                problems.push(Problem::new(
                    format!("swarm node {}", text(&node["Description"]["Hostname"])),
                    "down",
                ));
            }
        }
        ensure!(
            problems.is_empty(),
            "bring these hosts back, or remove them:{}",
            lines(&problems)
        );
        Ok(())
    }

    /// Returns the name of the host that has a service's volumes now, if it is a single one.
    async fn host_of_data(&self, service: &Value, out: &mut dyn Write) -> Result<Option<String>> {
        let client = self.cluster.client;
        let name = name_of(service);
        let bound = bound_volumes(client).await?;
        let nodes: BTreeSet<_> = local_volumes(service)
            .filter_map(|it| bound.get(text(&it["Source"])))
            .collect();
        let [node] = Vec::from_iter(nodes)[..] else {
            if local_volumes(service).next().is_some() {
                writeln!(
                    out,
                    "WARNING: only the constraints of {name} keep its tasks near their volumes in the swarm"
                )?;
            }
            return Ok(None);
        };
        let node: Node = client.get(&crate::node::path(node)).await?;
        let hostname = node.description.map(|it| it.hostname).unwrap_or_default();
        let is_member = self
            .swarm
            .nodes
            .iter()
            .any(|it| it["Description"]["Hostname"] == *hostname);
        ensure!(
            is_member,
            "the data of {name} is on {hostname}, which is not in the swarm: use `flotilla volume move` first"
        );
        Ok(Some(hostname))
    }

    async fn stop(&self, side: Side<'_>, out: &mut dyn Write) -> Result<()> {
        writeln!(out, "Stopping {} in {}", self.stack, side.name)?;
        let mut ids = Vec::new();
        for service in &self.services {
            let stop = |current: &mut Value| {
                let ports = current["Endpoint"]["Ports"].clone();
                suspend(&mut current["Spec"], &ports);
            };
            ids.push(side.update(name_of(service), stop).await?);
        }
        let have_stopped = async || {
            for (id, service) in ids.iter().zip(&self.services) {
                let tasks: Vec<Value> = filtered(side.client, "/tasks", &[("service", id)]).await?;
                let states = [
                    "assigned",
                    "accepted",
                    "preparing",
                    "ready",
                    "starting",
                    "running",
                ];
                let may_run = tasks
                    .iter()
                    .any(|it| states.contains(&text(&it["Status"]["State"])));
                ensure!(!may_run, "{} still has tasks", name_of(service));
            }
            Ok(())
        };
        let settle = Settle {
            stable: Duration::ZERO,
            timeout: self.timeout,
        };
        settle
            .until(
                &format!("the tasks have stopped in {}", side.name),
                out,
                have_stopped,
            )
            .await
    }

    async fn until_running(
        &self,
        side: Side<'_>,
        began: std::time::Instant,
        out: &mut dyn Write,
    ) -> Result<()> {
        writeln!(out, "Starting {} in {}", self.stack, side.name)?;
        let mut incomplete_until = clock::instant();
        let are_running = async || {
            let outcome = self.check_running(side).await;
            if outcome.is_err() {
                incomplete_until = clock::instant();
            }
            outcome
        };
        let settle = Settle {
            stable: MONITOR,
            timeout: self.timeout,
        };
        settle
            .until(&format!("the tasks run in {}", side.name), out, are_running)
            .await?;
        let seconds = (incomplete_until - began).as_secs() + 1;
        Ok(writeln!(
            out,
            "{} runs in {}. The switch took about {seconds}s",
            self.stack, side.name
        )?)
    }

    async fn check_running(&self, side: Side<'_>) -> Result<()> {
        let all: Vec<Value> = side.client.get("/services?status=true").await?;
        for (name, original) in self.services.iter().map(|it| (name_of(it), *it)) {
            let service = all.iter().find(|it| name_of(it) == name);
            let status = &service.with_context(|| format!("{name} was removed"))?["ServiceStatus"];
            let [running, desired] =
                ["RunningTasks", "DesiredTasks"].map(|it| status[it].as_u64().unwrap_or_default());
            // A global service may match no node on this side.
            let desired =
                desired.max(current_tasks(&self.swarm.tasks, original).len().min(1) as u64);
            if status.is_null() || running < desired {
                let tasks: Vec<Value> =
                    filtered(side.client, "/tasks", &[("service", name)]).await?;
                let why = tasks
                    .iter()
                    .map(|it| text(&it["Status"]["Err"]))
                    .find(|it| !it.is_empty());
                bail!(
                    "{name} has {running} of {desired} tasks. {}",
                    why.unwrap_or_default()
                );
            }
        }
        Ok(())
    }
}

impl Side<'_> {
    async fn service(self, name: &str) -> Result<Value> {
        let service: Value = self.client.get(&format!("/services/{name}")).await?;
        // An ID's prefix would match too. The suspension relies on these types.
        ensure!(
            name_of(&service) == name && mode_of(&service).is_ok(),
            "{} has no service {name}",
            self.name
        );
        Ok(service)
    }

    /// Changes the spec of a service, and returns its ID.
    async fn update(self, name: &str, change: impl Fn(&mut Value)) -> Result<String> {
        let mut attempt = 1;
        loop {
            let before = self.service(name).await?;
            let mut after = before.clone();
            change(&mut after);
            let id = id_of(&before).to_owned();
            let version = &before["Version"]["Index"];
            if after["Spec"] == before["Spec"] {
                return Ok(id);
            }
            let path = format!("/services/{id}/update?version={version}&registryAuthFrom=spec");
            match self.client.post::<Value>(&path, &after["Spec"]).await {
                // A concurrent update has no status of its own, but it changes the version.
                Err(client::Error::Refused { .. })
                    if attempt < UPDATE_ATTEMPTS
                        && self.service(name).await?["Version"]["Index"] != *version =>
                {
                    attempt += 1
                }
                outcome => {
                    return outcome
                        .map(|_| id)
                        .with_context(|| format!("cannot update {name} in {}", self.name));
                }
            }
        }
    }
}

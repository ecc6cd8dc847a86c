//! The commands of scripts that deploy a stack, roll a project back, and show the result.

use api_compat::swarm::file_spec::Kind;
use flotilla_model::admin_api::{
    PROJECTS, ReplacedContainer, RollbackRequest, RolloutPlan, RolloutStatus,
};
use flotilla_state::Cluster;
use http::Method;
use raft_store::Machine as _;
use serde_json::Value;

use super::{Runner, services};
use crate::client::{DATA_LABEL, Reply, Stack};
use crate::snapshot::releases;
use crate::world::World;

/// The key under which a runner remembers the ID of the latest rollout. No container has this name.
const LATEST_ROLLOUT: &str = "latest rollout";

impl Runner {
    /// Performs `stack deploy NAME RELEASE OPTIONS + SERVICE OPTIONS + …`.
    pub(super) async fn deploy_stack(&self, words: &[&str]) -> Result<(), String> {
        let [name, release, rest @ ..] = words else {
            return Err("stack deploy: no name or no release".to_owned());
        };
        let stack = read_stack(name, release, rest)?;
        let plan = self.client.deploy_stack(&stack).await;
        let command = format!("stack deploy {name} {release}");
        self.conclude(&command, name, plan, rest).await;
        Ok(())
    }

    /// Performs `rollback NAME OPTIONS`.
    pub(super) async fn roll_back(&self, name: &str, options: &[&str]) -> Result<(), String> {
        let mut request = RollbackRequest::default();
        for option in options {
            let invalid = |_| format!("bad option: {option}");
            match option.split_once('=').unwrap_or((option, "")) {
                ("detach", "") => {}
                ("dry-run", "") => request.dry_run = true,
                ("timeout", text) => request.timeout_seconds = Some(text.parse().map_err(invalid)?),
                _ => request.revision = Some(option.parse().map_err(invalid)?),
            }
        }
        let plan = self.client.roll_back(name, &request).await;
        self.conclude(&format!("rollback {name}"), name, plan, options)
            .await;
        Ok(())
    }

    /// Performs `rollout NAME`: prints the progress and the outcome of the latest rollout.
    pub(super) async fn follow(&self, name: &str) {
        let id = self.id_of(LATEST_ROLLOUT);
        let mut shown = RolloutStatus::default();
        let report = |status: &RolloutStatus| {
            if let Some(error) = status.error.as_ref().filter(|_| shown.error.is_none()) {
                let reason = error.lines().next().unwrap_or_default();
                self.print(&format!("rolling back: {reason}"));
            }
            for (service, state) in &status.services {
                if shown.services.get(service) != Some(state) {
                    let state = state.lines().next().unwrap_or_default();
                    self.print(&format!("    {service}: {state}"));
                }
            }
            shown = status.clone();
        };
        let outcome = match self.client.follow_rollout(name, &id, report).await {
            Ok(status) => status.error.unwrap_or_else(|| "done".to_owned()),
            Err(response) => format!("WRONG: it has not ended: {}", response.summary()),
        };
        self.print(&format!("{}: rollout {name}: {outcome}", self.client.name));
    }

    /// Performs `rollout-status NAME`: requests the state of the latest rollout once.
    pub(super) async fn show_status(&self, name: &str) {
        let id = self.id_of(LATEST_ROLLOUT);
        let response = self.get(&format!("{name}/rollouts/{id}")).await;
        let body = String::from_utf8_lossy(response.body().unwrap_or_default());
        let client = &self.client.name;
        let summary = response.summary();
        self.print(&format!(
            "{client}: rollout-status {name}: {summary} {body}"
        ));
    }

    /// Performs `kept-logs NAME`.
    pub(super) async fn show_kept_logs(&self, name: &str) {
        let response = self.get(&format!("{name}/logs")).await;
        let client = &self.client.name;
        let summary = response.summary();
        self.print(&format!("{client}: kept-logs {name}: {summary}"));
        let replaced: Vec<ReplacedContainer> =
            serde_json::from_slice(response.body().unwrap_or_default()).unwrap_or_default();
        for container in replaced {
            let log = self.get(&format!("{name}/logs/{}", container.id)).await;
            let lines: Vec<String> =
                serde_json::from_slice(log.body().unwrap_or_default()).unwrap_or_default();
            let texts = lines
                .iter()
                .filter_map(|line| Some(line.split_once(' ')?.1));
            self.print(&format!(
                "    {}: {:?}",
                container.service,
                Vec::from_iter(texts)
            ));
        }
    }

    /// Prints a plan, and follows its rollout unless the options have `detach`.
    async fn conclude(
        &self,
        command: &str,
        name: &str,
        plan: Result<RolloutPlan, Reply>,
        options: &[&str],
    ) {
        let head = format!("{}: {command}", self.client.name);
        let plan = match plan {
            Ok(plan) => plan,
            Err(response) => return self.print(&format!("{head}: {}", response.summary())),
        };
        let state = plan.id.as_ref().map_or("planned", |_| "begun");
        let target = plan
            .restores
            .map(|number| format!(", to revision {number}"));
        self.print(&format!("{head}: {state}{}", target.unwrap_or_default()));
        for change in plan.changes {
            let parts = [
                format!("    {} {}", change.action, change.object),
                change.detail,
            ];
            let parts = parts.into_iter().chain(change.obstacle);
            self.print(&Vec::from_iter(parts.filter(|part| !part.is_empty())).join(": "));
        }
        for warning in plan.warnings {
            self.print(&format!("    warning: {warning}"));
        }
        if let Some(id) = plan.id {
            self.remember(LATEST_ROLLOUT, &id);
            if !options.contains(&"detach") {
                self.follow(name).await;
            }
        }
    }

    async fn get(&self, path: &str) -> Reply {
        let target = format!("{PROJECTS}/{path}");
        self.client.send(Method::GET, &target, Value::Null).await
    }

    /// An empty line would end the script's block.
    fn print(&self, text: &str) {
        for line in text.lines().map(str::trim_end).filter(|it| !it.is_empty()) {
            self.client.world.steps.print(line.to_owned());
        }
    }
}

/// Performs `releases`.
pub(super) fn show_releases(world: &World) {
    let seen = world.seen();
    for service in seen.services_by_name_prefix(String::new()) {
        let release = releases::release_in(&service.spec.text).unwrap_or_default();
        let files = seen.files_used_by(service).map(|file| {
            let data = file.labels.get(DATA_LABEL).map_or("", String::as_str);
            format!(", {} {} is {data}", file.kind, file.name)
        });
        world.steps.print(format!(
            "{}: release {release}, runs {:?}{}",
            service.name,
            releases::running(world, service),
            String::from_iter(files)
        ));
    }
}

/// Performs `timeline`.
pub(super) fn show_timeline(world: &World) {
    let mut events = Vec::new();
    for run in releases::runs(world) {
        let what = format!("{} of release {}", run.service, run.release);
        events.push((run.started, format!("{what} starts")));
        events.extend(run.succeeded.map(|at| (at, format!("{what} succeeds"))));
    }
    events.sort_by_key(|(at, _)| *at);
    for (_, event) in events {
        world.steps.print(event);
    }
}

/// Performs `snapshot`.
pub(super) fn check_snapshot(world: &World) {
    let mut state = Cluster::clone(&world.seen());
    // They wait for the store, and are no part of a snapshot.
    drop(state.released());
    let mut restored = state.clone();
    let outcome = match restored.restore(&Cluster::snapshot(&state)) {
        Ok(()) if restored == state => "a snapshot restores the same state".to_owned(),
        Ok(()) => "WRONG: a snapshot restores another state".to_owned(),
        Err(error) => format!("WRONG: a snapshot cannot be restored: {error}"),
    };
    world.steps.print(outcome);
}

fn read_stack(name: &str, release: &str, words: &[&str]) -> Result<Stack, String> {
    let mut stack = Stack {
        name: name.to_owned(),
        ..Stack::default()
    };
    let mut parts = words.split(|word| *word == "+");
    for option in parts.next().unwrap_or_default() {
        read_option(&mut stack, option).ok_or_else(|| format!("bad option: {option}"))?;
    }
    for part in parts {
        let (name, options) = part.split_first().ok_or("a service has no name")?;
        let mut service = services::parse_options(name, options)?;
        service.release = service.release.or(release.parse().ok());
        stack.services.push(service);
    }
    Ok(stack)
}

/// Reads an option of `stack deploy`. Returns `None` if there is no such option.
fn read_option(stack: &mut Stack, option: &str) -> Option<()> {
    let file = |kind, text: &str| {
        let (name, data) = text.split_once(':')?;
        Some((kind, name.to_owned(), data.to_owned()))
    };
    match option.split_once('=').unwrap_or((option, "")) {
        ("detach", "") => {}
        ("dry-run", "") => stack.is_dry_run = true,
        ("prune", "") => stack.prunes = true,
        ("timeout", text) => stack.timeout_seconds = Some(text.parse().ok()?),
        ("secret", text) => stack.files.push(file(Kind::Secret, text)?),
        ("config", text) => stack.files.push(file(Kind::Config, text)?),
        _ => return None,
    }
    Some(())
}

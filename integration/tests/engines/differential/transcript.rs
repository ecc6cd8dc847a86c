//! Runs a script of swarm operations against one endpoint, and records what a user can observe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::client::{Docker, Output};
use integration::cluster::words;
use integration::{http, wait};
use serde_json::{Value, json};

use crate::differential::reads::encode;

/// Timeout for a request, and for the tasks of a service to match its spec.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The length of the shortest IDs, which are swarm mode's.
const ID_LENGTH: usize = 25;

/// An operation of a script.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// Runs a CLI command that must succeed. Its output is not compared.
    Do(&'static str),
    /// Runs a CLI command with this standard input. It must succeed; its output is compared.
    Pipe(&'static str, &'static str),
    /// Runs a CLI command. Its exit code and output are compared.
    Run(&'static str),
    /// Runs a CLI command that must fail with this text.
    Refused(&'static str, &'static str),
    /// Creates a service from this body, as an SDK does.
    Create(&'static str),
    /// Updates a service with the spec that inspect returns for this query.
    SendBack(&'static str, &'static str),
    /// Records a service's spec, its previous spec and its endpoint's spec.
    Inspect(&'static str),
    /// Waits until a service has converged. Records how many tasks are new, and their specs.
    Tasks(&'static str),
    /// Runs a shell script in the first task of a service that has converged.
    Exec(&'static str, &'static str),
}

/// A swarm, or a cluster that acts as one.
pub(crate) struct Side<'a> {
    docker: &'a Docker,
    /// The IDs of all tasks that were seen running.
    seen: BTreeSet<String>,
    /// The container of each service's first task.
    containers: BTreeMap<&'static str, String>,
}

impl<'a> Side<'a> {
    /// Runs the steps in order, and returns one observation for each.
    pub(crate) fn record(docker: &'a Docker, steps: &[Step]) -> Result<Vec<String>> {
        let mut side = Self {
            docker,
            seen: BTreeSet::new(),
            containers: BTreeMap::new(),
        };
        let observe = |step: &Step| {
            let observed = side.observe(*step).with_context(|| format!("{step:?}"))?;
            Ok(without_ids(&observed))
        };
        steps.iter().map(observe).collect()
    }

    fn observe(&mut self, step: Step) -> Result<String> {
        match step {
            Step::Do(line) => self.cli(line, "")?.ok().map(|_| String::new()),
            Step::Pipe(line, input) => {
                // The CLI handles the objects of a stack in random order.
                let output = self.cli(line, input)?.ok()?;
                let mut lines: Vec<_> = output.lines().collect();
                lines.sort_unstable();
                Ok(lines.join("\n"))
            }
            Step::Run(line) => {
                let output = self.cli(line, "")?;
                let errors = without_rpc_prefix(&output.stderr);
                Ok(format!("{}\n{}{errors}", output.code, output.stdout))
            }
            Step::Refused(line, text) => {
                let error_text = self.cli(line, "")?.error_text()?;
                ensure!(error_text.contains(text), "{error_text}");
                Ok(String::new())
            }
            Step::Create(body) => self.post("/services/create", body),
            Step::SendBack(name, query) => {
                let service = self.get(&format!("/services/{name}?{query}"))?;
                let version = &service["Version"]["Index"];
                let path = format!("/services/{name}/update?version={version}&rollback=none");
                self.post(&path, &service["Spec"].to_string())
            }
            Step::Inspect(name) => {
                let service = self.get(&format!("/services/{name}"))?;
                let full = self.get(&format!("/services/{name}?insertDefaults=true"))?;
                // Swarm mode fills in `Endpoint.Spec` only once it allocates a port or an address; a cluster always does.
                let has_ports = service["Spec"]["EndpointSpec"]["Ports"].is_array();
                let specs = json!({
                    "Endpoint.Spec": has_ports.then(|| &service["Endpoint"]["Spec"]),
                    "Spec": service["Spec"],
                    "PreviousSpec": service["PreviousSpec"],
                    "insertDefaults": full["Spec"],
                });
                Ok(format!("{specs:#}"))
            }
            Step::Tasks(name) => self.tasks(name),
            Step::Exec(name, script) => {
                let container = self.containers.get(name).context("no task was seen")?;
                self.docker
                    .run(&["exec", container, "sh", "-c", script])?
                    .ok()
            }
        }
    }

    fn tasks(&mut self, name: &'static str) -> Result<String> {
        let service = self.get(&format!("/services/{name}"))?;
        let replicas = &service["Spec"]["Mode"]["Replicated"]["Replicas"];
        // With this filter the orchestrator's own comparison tells whether a task stays, so there is no need to watch for a while.
        let filters =
            json!({"service": [name], "desired-state": ["running"], "_up-to-date": ["true"]});
        let path = format!("/tasks?filters={}", encode(&filters.to_string()));
        let mut tasks = wait::until(&format!("{name} to converge"), TIMEOUT, || {
            let tasks: Vec<Value> = serde_json::from_value(self.get(&path)?)?;
            let is_running = |task: &Value| task["Status"]["State"] == "running";
            ensure!(
                *replicas == tasks.len() && tasks.iter().all(is_running),
                "{}",
                json!(tasks)
            );
            Ok(Some(tasks))
        })?;
        tasks.sort_by_key(|task| task["Slot"].as_u64());
        let ids = tasks.iter().map(|task| task["ID"].to_string());
        let new = ids.filter(|id| self.seen.insert(id.clone())).count();
        let Some(first) = tasks.first() else {
            return Ok("no replicas".to_owned());
        };
        let container = first["Status"]["ContainerStatus"]["ContainerID"].as_str();
        let container = container.context("the task has no container")?;
        self.containers.insert(name, container.to_owned());
        // In a cluster, a task that stays shows the service's current placement.
        let shown = match new == tasks.len() {
            true => &first["Spec"],
            false => &first["Spec"]["ContainerSpec"],
        };
        Ok(format!("{new} of {replicas} tasks are new\n{shown:#}"))
    }

    fn cli(&self, line: &str, input: &str) -> Result<Output> {
        let words = words(line);
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        self.docker.run_with(&words, input.as_bytes())
    }

    fn get(&self, path: &str) -> Result<Value> {
        let response = http::get(self.docker.endpoint(), path, TIMEOUT)?;
        ensure!(response.status == 200, "GET {path}: {}", response.text());
        response.json()
    }

    fn post(&self, path: &str, body: &str) -> Result<String> {
        let response = http::request(
            self.docker.endpoint(),
            "POST",
            path,
            body.as_bytes(),
            TIMEOUT,
        )?;
        ensure!(response.status < 300, "POST {path}: {}", response.text());
        Ok(response.status.to_string())
    }
}

fn without_ids(text: &str) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
    let chunks = text.split_inclusive(is_separator).map(|chunk| {
        let word = chunk.trim_end_matches(is_separator);
        match word.len() >= ID_LENGTH {
            true => chunk.replace(word, "ID"),
            false => chunk.to_owned(),
        }
    });
    chunks.collect()
}

/// Removes `rpc error: code = … desc = `, which only swarm mode puts before its messages.
fn without_rpc_prefix(text: &str) -> String {
    let parts = text
        .split_once("rpc error: code = ")
        .and_then(|(before, rest)| Some([before, rest.split_once(" desc = ")?.1]));
    parts.map_or_else(|| text.to_owned(), |parts| parts.concat())
}

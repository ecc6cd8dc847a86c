//! `flotilla import-swarm`: copies a swarm's objects into the cluster.
//!
//! **Invariant**: an import is idempotent. It starts no tasks, and modifies neither the swarm nor existing objects.

mod differences;
mod nodes;
mod source;
mod suspension;
mod switch;
mod translate;
mod volumes;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use clap::Args;
use flotilla_model::Endpoint;
use flotilla_model::parse::read_duration;
use http::StatusCode;
use serde_json::Value;

use crate::address::Target;
use crate::client::{self, Client};
use crate::command::{Error, with_client};
use source::Swarm;
use switch::Switch;
use translate::{Ids, id_of, items, name_of, text};

/// The arguments of `flotilla import-swarm`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ImportSwarm {
    /// Engine of a swarm manager: ssh://USER@HOST, tcp://HOST:PORT[?tls=DIR] or unix:///PATH
    manager: Endpoint,

    /// Other engines of the swarm. Secrets are read with `cat` in tasks that run on the listed engines
    #[arg(value_name = "ENGINE")]
    others: Vec<Endpoint>,

    /// Only list what would be imported, and what will differ
    #[arg(long, group = "action")]
    check: bool,

    /// Import, then stop this stack or service in the swarm and start it in the cluster. If it does not start, it returns
    /// to the swarm
    #[arg(long, group = "action", value_name = "STACK")]
    cutover: Option<String>,

    /// Stop this stack or service in the cluster, and start it in the swarm again
    #[arg(long, group = "action", value_name = "STACK")]
    revert: Option<String>,

    /// How long the tasks of a stack may take to stop, and to start
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = read_duration)]
    timeout: Duration,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Only --cutover and --revert change the swarm.

Examples:
  See what will differ, and import:
    flotilla import-swarm ssh://root@manager1 ssh://root@worker1 ssh://root@worker2 --check
    flotilla import-swarm ssh://root@manager1 ssh://root@worker1 ssh://root@worker2

  Switch a stack over, and back:
    flotilla import-swarm ssh://root@manager1 --cutover shop
    flotilla import-swarm ssh://root@manager1 --revert shop";

impl ImportSwarm {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            let has_services = match client.get::<Value>("/swarm").await {
                Err(client::Error::Refused {
                    status: StatusCode::SERVICE_UNAVAILABLE,
                    ..
                }) if self.check => false,
                // Fail before creating anything if services are disabled.
                outcome => outcome.map(|_| true)?,
            };
            let swarm = Swarm::read(&self.manager, &self.others).await?;
            let mut import = Import {
                client,
                swarm: &swarm,
                ids: Ids::new(),
                notes: Vec::new(),
                failures: 0,
                is_check: self.check,
                has_services,
            };
            let switch =
                |stack| Switch::new(client, &swarm, stack, self.timeout).map_err(Error::Failed);
            if let Some(stack) = &self.revert {
                return Box::pin(switch(stack)?.revert(out))
                    .await
                    .map_err(Error::Failed);
            }
            let cutover = self.cutover.as_deref().map(switch).transpose()?;
            Box::pin(import.copy_everything(out)).await?;
            match cutover {
                Some(switch) => {
                    section(out, "What differs:", &import.notes)?;
                    Box::pin(switch.cut_over(out)).await.map_err(Error::Failed)
                }
                None => import.finish(&self.manager, out),
            }
        })
    }
}

/// The kinds of objects that are copied.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Network,
    Config,
    Secret,
    Service,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Config => "config",
            Self::Secret => "secret",
            Self::Service => "service",
        }
    }
}

/// Why an object was not imported.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error("it is not an overlay network; create it manually with `docker network create`")]
    NotOverlay,
    #[error("{why}; create it manually with `docker secret create {name} FILE`")]
    SecretUnavailable { name: String, why: &'static str },
    #[error(transparent)]
    InvalidSpec(ApiError),
    #[error("it needs {0}, which was not imported")]
    MissingReference(String),
    #[error(transparent)]
    Create(#[from] client::Error),
}

struct Import<'a> {
    client: &'a Client,
    swarm: &'a Swarm,
    ids: Ids,
    /// Differences to report to the user.
    notes: Vec<String>,
    failures: usize,
    /// True if nothing is changed.
    is_check: bool,
    /// False if services are disabled in the cluster.
    has_services: bool,
}

impl Import<'_> {
    async fn copy_everything(&mut self, out: &mut dyn Write) -> Result<(), Error> {
        self.copy_labels(out).await?;
        self.bind_volumes(out).await?;
        for kind in [Kind::Network, Kind::Config, Kind::Secret, Kind::Service] {
            self.copy_all(kind, out).await?;
        }
        Ok(())
    }

    /// Describes a change as done, or as planned.
    fn done(&self, change: &str) -> String {
        match self.is_check {
            true => format!("would be {change}"),
            false => change.to_owned(),
        }
    }

    async fn copy_all(&mut self, kind: Kind, out: &mut dyn Write) -> Result<(), Error> {
        let existing: Vec<Value> = match self.has_services || matches!(kind, Kind::Network) {
            true => self.client.get(&format!("/{}s", kind.name())).await?,
            false => Vec::new(),
        };
        let created = self.done("created");
        let mut existing: BTreeMap<_, _> = existing
            .iter()
            .map(|one| (name_of(one), id_of(one)))
            .collect();
        if matches!(kind, Kind::Network) {
            // Each node has these.
            existing.extend(["host", "bridge"].map(|name| (name, name)));
        }
        for object in self.swarm.all(kind) {
            let object = &self.with_free_name(object, &existing);
            let copied = match existing.get(name_of(object)) {
                Some(id) => Ok(((*id).to_owned(), "exists, and stays as it is")),
                None => self.create(kind, object).await.map(|id| (id, &*created)),
            };
            let outcome = self.record(object, copied);
            writeln!(out, "{} {}: {outcome}", kind.name(), name_of(object))?;
        }
        Ok(())
    }

    /// Renames a network if the original is visible in the cluster, which happens when a node is also in the swarm.
    fn with_free_name(&mut self, object: &Value, existing: &BTreeMap<&str, &str>) -> Value {
        let name = name_of(object);
        let mut copy = object.clone();
        if object["Scope"] == "swarm" && existing.get(name) == Some(&id_of(object)) {
            copy["Name"] = format!("{name}-imported").into();
            self.notes.push(format!(
                "Network {name} is called {name}-imported, because the original exists on a node"
            ));
        }
        copy
    }

    /// Records the outcome and returns its description.
    fn record(&mut self, object: &Value, copied: Result<(String, &str), ImportError>) -> String {
        match copied {
            Ok((id, words)) => {
                self.ids.insert(id_of(object).to_owned(), id);
                words.to_owned()
            }
            Err(why) => {
                self.failures += 1;
                format!("NOT imported: {why}")
            }
        }
    }

    /// Creates the copy and returns its ID.
    async fn create(&mut self, kind: Kind, object: &Value) -> Result<String, ImportError> {
        let body = match kind {
            Kind::Network => translate::network(object)?,
            Kind::Config => object["Spec"].clone(),
            Kind::Secret => translate::secret(object, self.swarm.secret_data(object).await)?,
            Kind::Service => translate::service(object, &self.ids)?,
        };
        if self.is_check {
            return Ok(String::new());
        }
        let path = format!("/{}s/create", kind.name());
        let created: Value = self.client.post(&path, &body).await?;
        for warning in items(&created["Warnings"]) {
            self.notes
                .push(format!("{}: {}", name_of(object), text(warning)));
        }
        Ok(id_of(&created).to_owned())
    }

    fn finish(mut self, from: &Endpoint, out: &mut dyn Write) -> Result<(), Error> {
        let mut commands = Vec::new();
        for service in self.swarm.all(Kind::Service) {
            self.notes.extend(differences::of_service(service));
            if self.ids.contains_key(id_of(service)) {
                commands.extend(translate::switch_over(service, &translate::docker_at(from)));
            }
        }
        self.notes.extend(
            (!self.has_services).then(|| {
                "Services are disabled: run `docker swarm init` in the cluster".to_owned()
            }),
        );
        self.notes.extend(differences::ALWAYS.map(str::to_owned));
        section(out, "What differs:", &self.notes)?;
        if !self.is_check {
            let title = "To switch over, use --cutover STACK, or run these with `docker` pointed at the cluster:";
            section(out, title, &commands)?;
        }
        match self.failures {
            0 => Ok(()),
            some => Err(Error::NotImported(some)),
        }
    }
}

fn section(out: &mut dyn Write, title: &str, lines: &[String]) -> io::Result<()> {
    if !lines.is_empty() {
        writeln!(out, "\n{title}")?;
    }
    lines.iter().try_for_each(|line| writeln!(out, "  {line}"))
}

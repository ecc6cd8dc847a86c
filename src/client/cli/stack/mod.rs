//! `flotilla stack deploy`: has the docker CLI read the stack's files, and deploys the result as a whole.

mod capture;

use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, anyhow};
use clap::{Args, Subcommand};
use flotilla_model::admin_api::{PlannedChange, RolloutPlan, StackDeploy};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use serde_json::json;

use crate::client::Client;
use crate::command::with_client;
use crate::connect::Managers;
use crate::connect::uploads::send_with_files;
use crate::files::upload::successful_body;
use crate::rollout::{self, Options};
use crate::{Error, Target};

/// The arguments of `flotilla stack`.
#[derive(Debug, Args)]
// As in the docker CLI, `-c` names the Compose file.
#[command(after_help = EXAMPLES, arg_required_else_help = true, mut_arg("context", |context| context.short(None)))]
pub struct Stack {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show what changes, update all services, and roll them all back if one fails
    ///
    /// This takes the arguments of `docker stack deploy`, and needs the docker CLI to read the files.
    #[command(visible_alias = "up")]
    Deploy(Deploy),
}

#[derive(Debug, Args)]
struct Deploy {
    /// Name of the stack
    stack: String,
    /// Compose file, or - for standard input. Can be repeated
    #[arg(short, long, value_name = "FILE", required = true)]
    compose_file: Vec<PathBuf>,
    /// Remove the services that the files no longer have
    #[arg(long)]
    prune: bool,
    /// When to ask the registry for an image's digest: always, changed or never [default: always]
    #[arg(long, value_name = "WHEN")]
    resolve_image: Option<String>,
    /// Store your registry credentials with the services
    #[arg(long)]
    with_registry_auth: bool,
    #[command(flatten)]
    options: Options,
}

const EXAMPLES: &str = "\
Examples:
  See what a deploy would change, restart or not fit:
    flotilla stack deploy -c stack.yaml shop --dry-run";

impl Stack {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let Command::Deploy(deploy) = &self.command;
        with_client(&self.target, async |client| {
            Box::pin(deploy.run(client, out))
                .await
                .map_err(Error::Failed)
        })
    }
}

impl Deploy {
    async fn run(&self, client: &Client, out: &mut dyn Write) -> Result<()> {
        let managers = client.managers().await?;
        let capture::Changes { new, deploy } = capture::changes(self.docker(), &managers).await?;
        let mut request = StackDeploy {
            dry_run: true,
            timeout_seconds: self.options.timeout,
            ..deploy
        };
        let mut plan = self.send(&managers, &request).await?;
        plan.changes.splice(
            ..0,
            new.iter().map(|object| {
                PlannedChange::new(object.kind, object.name(), "create", String::new())
            }),
        );
        self.options.review(&plan, out)?;
        if self.options.dry_run {
            return Ok(());
        }
        for object in &new {
            let created = client
                .send(Method::POST, &object.path, object.spec.to_string().into())
                .await;
            created
                .with_context(|| format!("cannot create the {} {}", object.kind, object.name()))?;
        }
        request.dry_run = false;
        let begun = self.send(&managers, &request).await?;
        rollout::warn(
            begun
                .warnings
                .iter()
                .filter(|warning| !plan.warnings.contains(warning)),
        );
        self.options
            .follow(&managers, &format!("stack/{}", self.stack), &begun, out)
            .await
    }

    /// Returns the stock command. Its standard output would announce changes that have not happened.
    fn docker(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new("docker");
        command
            .args(["stack", "deploy", "--detach=true"])
            .stdout(Stdio::null());
        for file in &self.compose_file {
            command.arg("--compose-file").arg(file);
        }
        command
            .args(self.prune.then_some("--prune"))
            .args(self.with_registry_auth.then_some("--with-registry-auth"));
        command
            .args(
                self.resolve_image
                    .iter()
                    .flat_map(|when| ["--resolve-image", when]),
            )
            .args(["--", &self.stack]);
        command
    }

    /// Sends the request, and the files that its services bind.
    async fn send(&self, managers: &Managers, deploy: &StackDeploy) -> Result<RolloutPlan> {
        let mounts = deploy.services.iter().filter_map(|service| {
            service.spec["TaskTemplate"]["ContainerSpec"]["Mounts"].as_array()
        });
        let binds = json!({"HostConfig": {"Mounts": Vec::from_iter(mounts.flatten())}}).to_string();
        let request = Request::post(rollout::path(&self.stack, "deploy"))
            .header(CONTENT_TYPE, "application/json");
        let response = send_with_files(
            request.body(serde_json::to_vec(deploy)?.into())?,
            binds.as_bytes(),
            managers,
        )
        .await;
        Ok(serde_json::from_slice(
            &successful_body(response.map_err(|error| anyhow!(error.message))?).await?,
        )?)
    }
}

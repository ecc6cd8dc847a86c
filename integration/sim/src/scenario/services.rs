//! The `service` commands of scripts. Each behaves like the Docker CLI command of the same name.

use std::time::Duration;

use api_compat::swarm::file_spec::Kind;
use fake_engine::checker::services::Task;

use super::duration;
use crate::client::{Client, ServiceMode, ServiceOptions};

/// Performs `service VERB …`.
pub(super) async fn execute(client: &Client, words: &[&str]) -> Result<(), String> {
    match words {
        ["create", name, options @ ..] => {
            drop(client.create_service(&parse_options(name, options)?).await);
        }
        ["update", name, options @ ..] => {
            drop(client.update_service(&parse_options(name, options)?).await);
        }
        ["scale", name, replicas] => {
            let replicas = replicas.parse().map_err(|_| "scale: not a number")?;
            drop(client.scale_service(name, replicas).await);
        }
        ["rollback", name] => drop(client.roll_back_service(name).await),
        ["rm", name] => drop(client.remove_service(name).await),
        ["ps", name] => ps(client, name).await,
        _ => return Err(format!("no such command: service {}", words.join(" "))),
    }
    Ok(())
}

/// Prints the service's update state and its tasks.
async fn ps(client: &Client, name: &str) {
    let listed = client.services().await.unwrap_or_default();
    let steps = &client.world.steps;
    let mut services = listed.services.iter();
    let Some(service) = services.find(|service| service.spec.name == name) else {
        return steps.print(format!("client: service ps {name}: there is none"));
    };
    steps.print(format!("client: service ps {name}: {}", service.update));
    let tasks = listed.tasks.iter();
    let mut tasks: Vec<_> = tasks.filter(|task| task.service == service.id).collect();
    tasks.sort_by_key(|task| &task.slot);
    for task in tasks {
        steps.print(format!("    {}", render_text(name, task)));
    }
}

fn render_text(name: &str, task: &Task) -> String {
    let slot = match task.slot.parse::<u64>() {
        Ok(number) => format!("{name}.{number}"),
        Err(_) => name.to_owned(),
    };
    let on = match task.node.is_empty() {
        true => String::new(),
        false => format!(" on {}", task.node),
    };
    let reason = match task.error.is_empty() {
        true => String::new(),
        false => format!(": {}", task.error),
    };
    format!("{slot}{on} {}, to be {}{reason}", task.state, task.desired)
}

pub(super) fn parse_options(name: &str, options: &[&str]) -> Result<ServiceOptions, String> {
    let mut parsed = ServiceOptions::new(name);
    for option in options {
        let read = read_option(&mut parsed, option);
        read.ok_or_else(|| format!("bad option: {option}"))?;
    }
    Ok(parsed)
}

/// Reads an option of `service create`. Returns `None` if there is no such option.
fn read_option(options: &mut ServiceOptions, option: &str) -> Option<()> {
    let time = |text: &str| -> Option<Duration> { duration(text).ok() };
    match option.split_once('=') {
        Some(("replicas", text)) => options.kind = ServiceMode::Replicas(text.parse().ok()?),
        Some(("job", text)) => {
            let (at_once, total) = text.split_once('/')?;
            options.kind = ServiceMode::Job(at_once.parse().ok()?, total.parse().ok()?);
        }
        None if option == "healthy" => options.healthy = Some(true),
        None if option == "sick" => options.healthy = Some(false),
        None if option == "exclusive" => options.exclusive = true,
        None if option == "global" => options.kind = ServiceMode::Global,
        None if option == "global-job" => options.kind = ServiceMode::GlobalJob,
        Some(("every", text)) => options.every = Some(text.parse().ok()?),
        Some(("image", text)) => text.clone_into(&mut options.image),
        Some((ends @ ("sleep" | "fail"), text)) => {
            options.seconds = text.parse().ok()?;
            options.fails = ends == "fail";
        }
        Some(("cpus", text)) => options.cpus = text.parse().ok()?,
        Some(("port", text)) => options.port = Some(text.parse().ok()?),
        Some(("net", text)) => options.networks.push(text.to_owned()),
        Some(("restart", text)) => text.clone_into(&mut options.restart),
        Some(("pause", text)) => options.restart_delay = time(text)?,
        Some(("attempts", text)) => options.attempts = text.parse().ok()?,
        Some(("order", text)) => text.clone_into(&mut options.order),
        Some(("at-once", text)) => options.parallelism = text.parse().ok()?,
        Some(("delay", text)) => options.delay = time(text)?,
        Some(("on-failure", text)) => text.clone_into(&mut options.on_failure),
        Some(("ingress", text)) => options.ingress = Some(text.parse().ok()?),
        Some(("stack", text)) => options.stack = Some(text.to_owned()),
        Some(("release", text)) => options.release = Some(text.parse().ok()?),
        Some(("secret", text)) => options.files.push((Kind::Secret, text.to_owned())),
        Some(("config", text)) => options.files.push((Kind::Config, text.to_owned())),
        Some(("pre-deploy", text)) => {
            let (program, seconds) = text.split_once(':')?;
            options.set_pre_deploy(program, seconds);
        }
        Some(("label", text)) => {
            let (name, value) = text.split_once('=')?;
            options.labels.push((name.to_owned(), value.to_owned()));
        }
        _ => return None,
    }
    Some(())
}

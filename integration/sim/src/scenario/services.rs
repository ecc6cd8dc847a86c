//! The `service` commands of scripts. Each behaves like the Docker CLI command of the same name.

use std::time::Duration;

use fake_engine::checker::services::Task;

use super::duration;
use crate::client::{Client, Kind, ServiceWanted};

/// Performs `service VERB …`.
pub(super) async fn perform(client: &Client, words: &[&str]) -> Result<(), String> {
    match words {
        ["create", name, options @ ..] => {
            drop(client.create_service(&wanted(name, options)?).await);
        }
        ["update", name, options @ ..] => {
            drop(client.update_service(&wanted(name, options)?).await);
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
        return steps.tell(format!("client: service ps {name}: there is none"));
    };
    steps.tell(format!("client: service ps {name}: {}", service.update));
    let tasks = listed.tasks.iter();
    let mut tasks: Vec<_> = tasks.filter(|task| task.service == service.id).collect();
    tasks.sort_by_key(|task| &task.place);
    for task in tasks {
        steps.tell(format!("    {}", shown(name, task)));
    }
}

fn shown(name: &str, task: &Task) -> String {
    let place = match task.place.parse::<u64>() {
        Ok(number) => format!("{name}.{number}"),
        Err(_) => name.to_owned(),
    };
    let on = match task.node.is_empty() {
        true => String::new(),
        false => format!(" on {}", task.node),
    };
    let why = match task.error.is_empty() {
        true => String::new(),
        false => format!(": {}", task.error),
    };
    format!("{place}{on} {}, to be {}{why}", task.state, task.desired)
}

fn wanted(name: &str, options: &[&str]) -> Result<ServiceWanted, String> {
    let mut wanted = ServiceWanted::new(name);
    for option in options {
        let read = read_option(&mut wanted, option);
        read.ok_or_else(|| format!("bad option: {option}"))?;
    }
    Ok(wanted)
}

/// Reads an option of `service create`. Returns `None` if there is no such option.
fn read_option(wanted: &mut ServiceWanted, option: &str) -> Option<()> {
    let time = |text: &str| -> Option<Duration> { duration(text).ok() };
    match option.split_once('=') {
        Some(("replicas", text)) => wanted.kind = Kind::Replicas(text.parse().ok()?),
        Some(("job", text)) => {
            let (at_once, total) = text.split_once('/')?;
            wanted.kind = Kind::Job(at_once.parse().ok()?, total.parse().ok()?);
        }
        None if option == "healthy" => wanted.healthy = Some(true),
        None if option == "sick" => wanted.healthy = Some(false),
        None if option == "exclusive" => wanted.exclusive = true,
        None if option == "global" => wanted.kind = Kind::Global,
        None if option == "global-job" => wanted.kind = Kind::GlobalJob,
        Some(("every", text)) => wanted.every = Some(text.parse().ok()?),
        Some(("image", text)) => text.clone_into(&mut wanted.image),
        Some((ends @ ("sleep" | "fail"), text)) => {
            wanted.seconds = text.parse().ok()?;
            wanted.fails = ends == "fail";
        }
        Some(("cpus", text)) => wanted.cpus = text.parse().ok()?,
        Some(("port", text)) => wanted.port = Some(text.parse().ok()?),
        Some(("net", text)) => wanted.networks.push(text.to_owned()),
        Some(("restart", text)) => text.clone_into(&mut wanted.restart),
        Some(("pause", text)) => wanted.restart_delay = time(text)?,
        Some(("attempts", text)) => wanted.attempts = text.parse().ok()?,
        Some(("order", text)) => text.clone_into(&mut wanted.order),
        Some(("at-once", text)) => wanted.parallelism = text.parse().ok()?,
        Some(("delay", text)) => wanted.delay = time(text)?,
        Some(("on-failure", text)) => text.clone_into(&mut wanted.on_failure),
        _ => return None,
    }
    Some(())
}

//! The `compose` commands of a script.

use std::time::Duration;

use crate::client::{Behaviour, Client, Compose, Interruption, Release};
use crate::snapshot::deploys::{replicas, routed};

const STALL: Duration = Duration::from_secs(20);

pub(super) async fn execute(client: &Client, words: &[&str]) -> Result<(), String> {
    let command = format!("compose {}", words.join(" "));
    let invalid = || format!("no such command: {command}");
    let outcome = match words {
        ["up", version, options @ ..] => {
            let (release, interruption) = read_options(version, options).ok_or_else(invalid)?;
            Compose::new(client, interruption).up(release).await
        }
        ["down"] => Compose::new(client, None).down().await,
        ["show"] => {
            show(client);
            return Ok(());
        }
        _ => return Err(invalid()),
    };
    let outcome = outcome.map_or_else(|error| error, |_| "done".to_owned());
    client
        .world
        .steps
        .print(format!("{}: {command}: {outcome}", client.name));
    Ok(())
}

fn show(client: &Client) {
    let routed = routed(&client.world);
    for replica in replicas(&client.world) {
        let state = if replica.is_running {
            "running"
        } else {
            "stopped"
        };
        let ingresses = routed
            .iter()
            .filter(|backends| backends.contains(&replica.id))
            .count();
        client.world.steps.print(format!(
            "{}: version {}, {state}, behind {ingresses} of {} ingresses",
            replica.name,
            replica.version,
            routed.len()
        ));
    }
    let seen = client.world.seen();
    let overlays = seen.networks().filter_map(|it| it.overlay.as_ref());
    for (service, address) in overlays.flat_map(|it| &it.compose_addresses) {
        client.world.steps.print(format!("{service} has {address}"));
    }
}

fn read_options(version: &str, options: &[&str]) -> Option<(Release, Option<Interruption>)> {
    let mut release = Release::new(version.parse().ok()?);
    let mut interruption = None;
    for option in options {
        match option.split_once('=').unwrap_or((option, "")) {
            ("replicas", count) => release.replicas = count.parse().ok()?,
            ("cpus", count) => release.cpus = count.parse().ok()?,
            ("prints", "") => release.prints = true,
            ("renamed", "") => release.site = "front",
            ("network", "") => release.has_network = true,
            ("mixed", "") => release.is_mixed = true,
            ("slow", "") => release.is_slow = true,
            ("worker", "") => release.worker = Some(Behaviour::Healthy),
            ("worker", "sick") => release.worker = Some(Behaviour::Unhealthy),
            ("volume", "") => release.has_volume = true,
            ("unchecked", "") => release.behaviour = Behaviour::Unchecked,
            ("sick", "") => release.behaviour = Behaviour::Unhealthy,
            ("exits", "") => release.behaviour = Behaviour::Exits,
            ("killed", after) => interruption = Some(Interruption::Killed(after.parse().ok()?)),
            ("stalled", after) => {
                interruption = Some(Interruption::Stalled(after.parse().ok()?, STALL))
            }
            _ => return None,
        }
    }
    Some((release, interruption))
}

//! The script commands for network and power faults. A command without host names applies to all hosts.

use std::sync::Arc;

use super::duration;
use crate::host::Host;
use crate::link::Condition;
use crate::world::World;

/// Performs `network CONDITION [HOST …]`.
pub(super) fn network(world: &World, words: &[&str]) -> Result<(), String> {
    let (condition, names) = match words {
        ["cut", names @ ..] => (Condition::Cut, names),
        ["drops-requests", names @ ..] => (Condition::DropsRequests, names),
        ["drops-responses", names @ ..] => (Condition::DropsResponses, names),
        ["works", names @ ..] => (Condition::Clear, names),
        ["latency", time, names @ ..] => (Condition::Slow(duration(time)?), names),
        ["loss", share, names @ ..] => {
            let percent = share.trim_end_matches('%').parse();
            let percent = percent.map_err(|_| format!("invalid percentage: {share}"))?;
            (Condition::Lossy(percent), names)
        }
        _ => return Err(format!("no such command: network {}", words.join(" "))),
    };
    world.set_links(&world.all_managers(), &hosts(world, names)?, condition);
    Ok(())
}

/// Performs `boot managers`, `boot manager NUMBER` and `boot [HOST …]`.
pub(super) fn boot(world: &World, names: &[&str]) -> Result<(), String> {
    if names == ["managers"] {
        (0..world.managers()).for_each(|number| world.boot_manager(number));
    } else if let ["manager", name] = names {
        let number = (0..world.managers()).find(|number| (number + 1).to_string() == *name);
        world.boot_manager(number.ok_or_else(|| format!("no such manager: {name}"))?);
    } else {
        hosts(world, names)?.iter().for_each(|host| host.boot());
    }
    Ok(())
}

/// Performs `partition-first-manager`.
pub(super) fn partition_first_manager(world: &World) {
    let first = world.member(0);
    for other in (1..world.managers()).map(|number| world.member(number)) {
        world.peer_links.cut(first, other);
        world.peer_links.cut(other, first);
    }
}

fn hosts(world: &World, names: &[&str]) -> Result<Vec<Arc<Host>>, String> {
    if names.is_empty() {
        return Ok(world.hosts.clone());
    }
    let find = |name: &&str| {
        let host = world.host(name).cloned();
        host.ok_or_else(|| format!("no such host: {name}"))
    };
    names.iter().map(find).collect()
}

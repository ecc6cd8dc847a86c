//! Writes that the leader applied, but whose responses never reach the forwarding manager, which retries them at the
//! next leader.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use integration::http::{self, Reply};
use integration::lab::Lab;
use integration::managers::{Managers, SETTLE_TIMEOUT};
use serde_json::json;

use crate::managers::MANAGERS;

/// Time allowed for a manager to forward requests, which cannot be observed from outside.
const FORWARDING_DELAY: Duration = Duration::from_millis(1500);

/// Each change has an object of its own.
const OBJECTS: &str = "\
swarm init
network create front
run -d --name runs busybox sleep 600
run -d --name paused busybox sleep 600
run -d --name stays busybox sleep 600
pause paused stays
run -d --name inside --network front -e constraint:node==host1 busybox sleep 600
run -d --name outside -e constraint:node==host1 busybox sleep 600
run -d --name bridged busybox sleep 600
tag busybox old
secret create old -
secret create kept -
config create old -
config create kept -
service create -d --no-resolve-image --replicas 0 --name old busybox
service create -d --no-resolve-image --replicas 0 --name kept busybox
service create -d --no-resolve-image --replicas 0 --name back busybox
service update -d --env-add A=1 back";

/// One request per line: expected status, method, path and body. The last ones fail even without a retry.
const CHANGES: &str = r#"204 POST /containers/runs/pause
204 POST /containers/paused/unpause
200 POST /networks/front/connect {"Container":"outside"}
200 POST /networks/front/disconnect {"Container":"inside"}
200 POST /networks/bridge/disconnect {"Container":"bridged"}
200 DELETE /images/old
204 DELETE /secrets/old
204 DELETE /configs/old
200 DELETE /services/old
404 DELETE /secrets/never
409 POST /containers/stays/pause
500 POST /networks/front/disconnect {"Container":"stays"}
500 POST /services/back/update?version=0&rollback=previous {}"#;

pub(crate) fn answers_are_lost(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, MANAGERS)?;
    for line in OBJECTS.lines() {
        let words: Vec<_> = line.split(' ').collect();
        managers.docker(0).run_with(&words, b"data")?.ok()?;
    }
    managers.until_settled()?;
    let mut changes: Vec<_> = CHANGES.lines().map(str::to_owned).collect();
    for path in [
        "/swarm",
        "/nodes/host2",
        "/secrets/kept",
        "/configs/kept",
        "/services/kept",
    ] {
        changes.push(update(&managers, path, "")?);
    }
    changes.push(update(&managers, "/services/back", "&rollback=previous")?);
    check_repeated(&managers, &changes)?;
    managers.until_settled()?;
    check_repeated(&managers, &["200 POST /swarm/leave?force=1".to_owned()])
}

/// Returns the request that adds a label to an object.
fn update(managers: &Managers<'_>, path: &str, query: &str) -> Result<String> {
    let mut object = http::get(&managers.unix(0), path, SETTLE_TIMEOUT)?.json()?;
    object["Spec"]["Labels"] = json!({"new": "yes"});
    let version = &object["Version"]["Index"];
    let spec = &object["Spec"];
    Ok(format!(
        "200 POST {path}/update?version={version}{query} {spec}"
    ))
}

fn check_repeated(managers: &Managers<'_>, changes: &[String]) -> Result<()> {
    let leader = managers.leader()?;
    let follower = (leader + 1) % MANAGERS;
    let target = managers.unix(follower);
    let _cut = managers.drop_responses(follower, leader)?;
    let replies = thread::scope(|scope| {
        let waiting = scope.spawn(|| send_all(&target, changes));
        thread::sleep(FORWARDING_DELAY);
        // Only requests that found an open connection got through. Send all directly, so that each has been applied.
        send_all(&managers.unix(leader), changes)?;
        managers.flotilla(leader, "manager step-down")?.ok()?;
        waiting.join().map_err(|_| anyhow!("a client panicked"))?
    })?;
    let all = changes.iter().zip(replies);
    let wrong = all.filter(|(change, reply)| !change.starts_with(&reply.status.to_string()));
    let wrong: Vec<_> = wrong
        .map(|(change, reply)| format!("{change}: {} {}", reply.status, reply.text()))
        .collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// Sends all changes at once.
fn send_all(endpoint: &str, changes: &[String]) -> Result<Vec<Reply>> {
    let send = |change: &str| {
        let words: Vec<_> = change.splitn(4, ' ').chain([""]).collect();
        http::request(
            endpoint,
            words[1],
            words[2],
            words[3].as_bytes(),
            SETTLE_TIMEOUT,
        )
    };
    thread::scope(|scope| {
        let clients: Vec<_> = changes
            .iter()
            .map(|change| scope.spawn(move || send(change)))
            .collect();
        let replies = clients
            .into_iter()
            .map(|client| client.join().map_err(|_| anyhow!("a client panicked"))?);
        replies.collect()
    })
}

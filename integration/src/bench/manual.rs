//! The baseline without a cluster: creates the same containers directly on the engines.

use std::thread::scope;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};

use super::Client;
use crate::lab::Host;

/// Number of concurrent creates per engine.
pub const AT_ONCE: usize = 4;

/// Returns the seconds that the engines need to create and start `count` containers, which are then removed.
pub fn manual(hosts: &[Host], count: usize) -> Result<f64> {
    let workers = hosts.len() * AT_ONCE;
    let started = Instant::now();
    let created = (0..workers).map(|worker| {
        let host = &hosts[worker % hosts.len()];
        move || {
            let mut client = Client::connect(&host.unix())?;
            for number in (worker..count).step_by(workers) {
                make(&mut client, &format!("hand{number}"), None)?;
            }
            Ok(())
        }
    });
    at_once(created.collect())?;
    let took = started.elapsed().as_secs_f64();
    for host in hosts {
        let all = host.docker(&["ps", "-q", "--filter", "name=hand"])?;
        let removal = ["rm", "-f"].into_iter().chain(all.split_whitespace());
        host.docker(&removal.collect::<Vec<_>>())?;
    }
    Ok(took)
}

/// Runs all closures concurrently.
pub fn at_once(work: Vec<impl FnOnce() -> Result<()> + Send>) -> Result<()> {
    scope(|scope| {
        let threads: Vec<_> = work.into_iter().map(|work| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
    })
}

/// Creates and starts a container. `node` is a soft constraint, so the container can be rescheduled.
pub fn make(client: &mut Client, name: &str, node: Option<&str>) -> Result<String> {
    let preference =
        node.map(|node| format!(r#""com.docker.swarm.constraints":"[\"node==~{node}\"]""#));
    let body = format!(
        r#"{{"Image":"busybox","Cmd":["sleep","100000"],"Labels":{{{}}},
            "HostConfig":{{"Memory":8388608,"RestartPolicy":{{"Name":"always"}}}}}}"#,
        preference.unwrap_or_default()
    );
    let path = format!("/containers/create?name={name}");
    let response = client.request("POST", &path, body.as_bytes(), 201)?;
    let response: serde_json::Value = serde_json::from_slice(response)?;
    let id = response["Id"].as_str().context("no id")?.to_owned();
    client.request("POST", &format!("/containers/{id}/start"), b"", 204)?;
    Ok(id)
}

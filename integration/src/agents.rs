//! The ingress and tunnel containers on the nodes, as their engines show them.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::lab::{Host, Lab, tail};
use crate::wait;

/// The filter for all of the cluster's own containers and images, including switches.
pub const ALL: &str = "label=com.flotilla.switch";
/// The filter for a node's ingress.
pub const INGRESS: &str = "label=com.flotilla.switch=ingress";
/// The filter for a node's tunnel.
pub const TUNNEL: &str = "label=com.flotilla.switch=tunnel";
/// Selects the switches of overlay networks.
pub const SWITCH: &str = "name=^flotilla-switch-[0-9a-f]{12}$";

const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the names of the matching containers, including stopped ones.
pub fn names(host: &Host, filter: &str) -> Result<Vec<String>> {
    let listed = host.ps(&["-a", "-f", filter, "--format", "{{.Names}}"])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

/// Waits until exactly one container matches, and returns its name.
pub fn only(host: &Host, filter: &str) -> Result<String> {
    wait::until(&format!("one {filter} on {}", host.name()), TIMEOUT, || {
        let mut names = names(host, filter)?;
        ensure!(names.len() == 1, "found {names:?}");
        Ok(names.pop())
    })
}

/// Returns the status in the tunnel's latest report.
pub fn tunnel_status(host: &Host) -> Result<Value> {
    let log = host.docker(&["logs", "--tail", "20", &only(host, TUNNEL)?])?;
    let report: Value = serde_json::from_str(log.lines().last().context("no report")?)?;
    Ok(report["status"].clone())
}

/// Restarts the manager with a different node program: that of the host's ingress, with a byte appended.
pub fn start_upgrade(cluster: &mut Cluster, host: &Host) -> Result<()> {
    let agent = only(host, INGRESS)?;
    let program = host.docker(&["inspect", "-f", "{{.Path}}", &agent])?;
    let file = cluster
        .manager
        .data()
        .with_file_name("next-switch")
        .display()
        .to_string();
    host.docker(&["cp", &format!("{agent}:{program}"), &file])?;
    fs::write(&file, [fs::read(&file)?, vec![0]].concat())?;
    cluster.manager.stop()?;
    cluster.manager.add_arguments(&["--switch-image", &file]);
    cluster.manager.start_again()
}

/// Waits until the container `old` is gone and has exactly one successor.
pub fn wait_until_replaced(host: &Host, filter: &str, old: &str) -> Result<()> {
    wait::until_true(
        &format!("{old} on {} to be replaced", host.name()),
        TIMEOUT,
        || Ok(matches!(&names(host, filter)?[..], [name] if name != old)),
    )
}

/// Waits until the host has none of the cluster's own containers and images, except those of disk checks.
pub fn wait_until_removed(host: &Host) -> Result<()> {
    wait::until_true(&format!("{} to be clean", host.name()), TIMEOUT, || {
        let containers = names(host, ALL)?;
        let images = host.images(&["-f", ALL])?;
        ensure!(
            containers.is_empty() && images.is_empty(),
            "found {containers:?} {images:?}"
        );
        Ok(true)
    })
}

/// Returns the agents' logs and the output of `network check`, for the report of a failure.
#[must_use]
pub fn diagnostics(lab: &Lab, cluster: &Cluster) -> String {
    let mut parts = vec![
        (
            "network check".to_owned(),
            cluster.flotilla("network check"),
        ),
        ("warnings".to_owned(), cluster.run("info -f {{.Warnings}}")),
    ];
    for host in lab.hosts().iter().filter(|host| host.answers()) {
        parts.push((host.name().to_owned(), host.client().run(&["ps", "-a"])));
        for name in names(host, ALL).unwrap_or_default() {
            let log = host.client().run(&["logs", "--tail", "10", &name]);
            parts.push((format!("{name} on {}", host.name()), log));
        }
    }
    let parts = parts.into_iter().map(|(title, output)| match output {
        Ok(output) => format!(
            "--- {title}\n{}\n{}",
            tail(&output.stdout),
            tail(&output.stderr)
        ),
        Err(error) => format!("--- {title}\n{error:#}"),
    });
    parts.collect::<Vec<_>>().join("\n")
}

//! How the dashboard and the metrics report a lost host.

use anyhow::{Context as _, Result};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;

use super::{MOVE_TIMEOUT, host_of};

const WRITER: &str = "busybox sh -c 'echo hello | tee /greeting; exec sleep 600'";

pub(super) fn loss_is_reported(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let shows = |page: &str, words: &str| {
        assert_output(&cluster, &format!("/flotilla/dashboard/{page}"), words)
    };
    cluster.ok(&format!("run -dt --name web --restart always {WRITER}"))?;
    let host = host_of(lab, &cluster, "web")?;
    let lost = host.name();
    cluster.ok("swarm init")?;
    cluster.ok(&format!(
        "service create -d --name api --replicas 3 {WRITER}"
    ))?;
    cluster.wait_for_output("service ls --format {{.Replicas}}", "3/3", MOVE_TIMEOUT)?;
    shows("files?container=web", ">etc/</a>")?;
    shows("files?container=web&path=/greeting", "<pre>hello")?;
    shows(
        "logs?container=web",
        &format!("{lost}</span> <b>web</b> hello"),
    )?;
    shows("logs?service=api", &format!("{lost}</span> <b>api."))?;
    host.power_off()?;
    shows("logs?service=api", &format!("[{lost}] "))?;
    shows("container?name=web", &format!("<td>{lost} was lost: "))?;
    shows("service?name=api", &format!("<td>{lost} was lost: "))?;
    let now = cluster.node_of("web")?;
    shows("history", &format!("web moved from {lost} to {now}"))?;
    shows(
        "logs?container=web",
        &format!("{now}</span> <b>web</b> hello"),
    )?;
    assert_output(
        &cluster,
        "/metrics",
        r#"flotilla_moves_total{reason="lost"} 1"#,
    )?;
    assert_output(
        &cluster,
        "/metrics",
        r#"flotilla_service_tasks{service="api",kind="running"} 3"#,
    )
}

/// Waits until the response for `path` contains this text.
fn assert_output(cluster: &Cluster, path: &str, words: &str) -> Result<()> {
    let mut output = String::new();
    let waited = wait::until_true(&format!("{path} to say {words}"), MOVE_TIMEOUT, || {
        output = cluster.call("GET", path, b"")?.text();
        Ok(output.contains(words))
    });
    waited.context(output)
}

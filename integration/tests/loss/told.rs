//! What the dashboard and the metrics say of a lost host.

use anyhow::{Context as _, Result};
use integration::lab::Lab;
use integration::pool::Pool;
use integration::wait;

use super::{MOVED, host_of};

const WRITER: &str = "busybox sh -c 'echo hello | tee /greeting; exec sleep 600'";

pub(super) fn told(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let shows =
        |page: &str, words: &str| says(&pool, &format!("/flotilla/dashboard/{page}"), words);
    pool.ok(&format!("run -dt --name web --restart always {WRITER}"))?;
    let host = host_of(lab, &pool, "web")?;
    let lost = host.name();
    pool.ok("swarm init")?;
    pool.ok(&format!(
        "service create -d --name api --replicas 3 {WRITER}"
    ))?;
    pool.comes_to_say("service ls --format {{.Replicas}}", "3/3", MOVED)?;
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
    let now = pool.node_of("web")?;
    shows("history", &format!("web moved from {lost} to {now}"))?;
    shows(
        "logs?container=web",
        &format!("{now}</span> <b>web</b> hello"),
    )?;
    says(
        &pool,
        "/metrics",
        r#"flotilla_moves_total{reason="lost"} 1"#,
    )?;
    says(
        &pool,
        "/metrics",
        r#"flotilla_service_tasks{service="api",kind="running"} 3"#,
    )
}

/// Waits until the answer at `path` has these words.
fn says(pool: &Pool, path: &str, words: &str) -> Result<()> {
    let mut said = String::new();
    let waited = wait::until_true(&format!("{path} to say {words}"), MOVED, || {
        said = pool.ask("GET", path, b"")?.text();
        Ok(said.contains(words))
    });
    waited.context(said)
}

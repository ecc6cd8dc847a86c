//! The owner of a port that all managers forward.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::{Host, Lab};
use integration::managers::{Managers, SETTLE_TIMEOUT};
use integration::{http, wait};

use super::MANAGERS;

const SERVER: &str = "--stop-signal KILL -p 8080:80 busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

pub(super) fn owner(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, MANAGERS)?;
    let run = |name: &str, node: &str| {
        let options = format!("--name {name} --hostname {name} -e constraint:node=={node}");
        managers.run(1, &format!("run -d --restart always {options} {SERVER}"))
    };
    run("production", "host1")?.ok()?;
    let refusal = run("staging", "host2")?.error_text()?;
    ensure!(
        refusal.contains("keeps for container production"),
        "{refusal}"
    );
    serves_everywhere(lab)?;

    managers.run(1, "stop production")?.ok()?;
    wait::until_true("the port to close", SETTLE_TIMEOUT, || {
        Ok(lab.hosts().iter().all(|host| page(host).is_err()))
    })?;
    run("staging", "host2")?.error_text()?;
    managers.run(1, "start production")?.ok()?;
    serves_everywhere(lab)?;

    managers.kill_all()?;
    for host in lab.hosts() {
        host.power_off()?;
        host.power_on()?;
    }
    managers.start_all()?;
    serves_everywhere(lab)
}

fn serves_everywhere(lab: &Lab) -> Result<()> {
    lab.hosts().iter().try_for_each(|host| {
        let page = wait::until("a page", SETTLE_TIMEOUT, || page(host).map(Some))?;
        ensure!(page.trim() == "production", "{}: {page}", host.name());
        Ok(())
    })
}

fn page(host: &Host) -> Result<String> {
    let endpoint = format!("tcp://{}:8080", host.address());
    Ok(http::get(&endpoint, "/", Duration::from_secs(2))?.text())
}

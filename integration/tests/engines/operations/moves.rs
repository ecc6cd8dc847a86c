//! What a plan shows is what happens when a host goes away.

use std::collections::BTreeSet;
use std::net::TcpListener;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::Lab;
use integration::managers::Managers;
use integration::wait;
use integration::web::curl;

use super::{TIMEOUT, mentions};

/// The steps of the getting-started guide.
pub(super) fn shared_port(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = TcpListener::bind("[::]:0")?.local_addr()?.port();
    let file = format!(
        r#"
services:
  web:
    image: busybox
    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -h /tmp'
    network_mode: bridge
    restart: always
    stop_signal: KILL
    ports: ["{port}:80"]
"#
    );
    let site = Project::new(&cluster, "site", &file)?;
    site.ok("up -d --scale web=3")?;
    let all_respond = || {
        wait::until_true("three replicas to respond", TIMEOUT, || {
            let pages = (0..6).map(|_| curl(&format!("127.0.0.1:{port}")));
            Ok(pages.collect::<Result<BTreeSet<_>>>()?.len() == 3)
        })
    };
    all_respond()?;
    mentions("1 of its 1 containers could run elsewhere", || {
        cluster.flotilla("plan --lose host2")?.ok()
    })?;
    cluster.flotilla("node drain host2 --wait")?.ok()?;
    all_respond()?;
    lab.host(2).power_off()?;
    wait::until_true("all replicas to run on the last node", TIMEOUT, || {
        Ok(lab
            .host(0)
            .ps(&["-q", "-f", "name=site-web"])?
            .lines()
            .count()
            == 3)
    })?;
    all_respond()
}

pub(super) fn only_manager(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 1)?;
    for host in ["host1", "host2"] {
        let run = format!("run -d --restart always -e constraint:node==~{host} busybox sleep 600");
        managers.run(0, &run)?.ok()?;
    }
    let plan = |host: &str| managers.flotilla(0, &format!("plan --lose {host}"))?.ok();
    mentions("1 of its 1 containers could run elsewhere", || {
        plan("host2")
    })?;
    mentions("The only voting manager runs on host1", || plan("host1"))?;
    let plan = plan("host1")?;
    ensure!(
        plan.contains("0 of its 1 containers could run elsewhere"),
        "{plan}"
    );
    Ok(())
}

//! Three managers on three hosts serve an application whose front end calls its back end for each request.

use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::clock::Clock;
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::{http, wait};

use super::{CREATE, TIMEOUT, mentions};
use crate::data_plane::traffic::under_load;

/// One replica on each host. The long interval keeps a restarted engine from seeing a passed check for a while.
const REPLICAS: &str = "--replicas 3 --replicas-max-per-node 1 --network ov \
                        --health-cmd 'wget -qO- 127.0.0.1/alive' --health-interval 5s";
/// It crashes soon after its start unless `RELEASE` is `good`.
const BACK: &str = "busybox sh -c 'cd /tmp; echo back >index.html; touch alive; [ $RELEASE = good ] && exec httpd -f; sleep 1'";
/// Calls the service address that it is given. An engine answers no DNS query while it restarts.
const FRONT: &str = r##"busybox sh -c 'cd /tmp; mkdir cgi-bin; touch alive;
    printf "#!/bin/sh\necho \r; timeout 2 wget -qO- $BACK 2>&1\n" >cgi-bin/call; chmod +x cgi-bin/call; exec httpd -f'"##;

pub(super) fn everyday_operations(lab: &Lab) -> Result<()> {
    let mut managers = deploy(lab)?;
    let clocks = [Clock::new()?, Clock::new()?, Clock::new()?];
    for (index, clock) in clocks.iter().enumerate() {
        managers.stop(index)?;
        managers.manager_mut(index).follow(clock.clone());
        managers.start_all()?;
        until_complete(&managers)?;
    }
    // The host that a load balancer avoids, as its health URL tells it to.
    let avoided = Mutex::new(None);
    let avoid = |index| *avoided.lock().unwrap_or_else(PoisonError::into_inner) = index;
    let requests = || {
        let avoided = avoided.lock().unwrap_or_else(PoisonError::into_inner);
        let hosts = lab.hosts().iter().enumerate();
        hosts
            .filter(|(index, _)| Some(*index) != *avoided)
            .try_for_each(|(_, host)| call(host))
    };
    under_load(requests, || {
        lab.each(|host| host.docker(&["system", "prune", "-af"]).map(drop))?;
        for host in lab.hosts() {
            host.stop_engine()?;
            host.start_engine()?;
            until_complete(&managers)?;
        }
        Ok(())
    })
    .context("during prunes and engine restarts")?;
    under_load(requests, || {
        // The clock stays wrong, so the manager follows it during the later steps.
        let leader = managers.leader()?;
        clocks[leader].set(2 * 3600)?;
        mentions("clock has jumped", || Ok(managers.manager(leader).log()))?;
        for _ in 0..2 {
            managers
                .run(
                    0,
                    "service update -d --no-resolve-image --env-add RELEASE=bad back",
                )?
                .ok()?;
            let state = "service inspect -f {{.UpdateStatus.State}} back";
            mentions("paused", || managers.run(0, state)?.ok())?;
        }
        managers.run(0, "service rollback -d back")?.ok()?;
        until_complete(&managers)
    })
    .context("during a clock jump and a broken release")?;
    under_load(requests, || {
        for (index, host) in lab.hosts().iter().enumerate() {
            managers
                .flotilla(
                    index,
                    &format!("node maintenance {} --for 10m", host.name()),
                )?
                .ok()?;
            avoid(Some(index));
            managers.stop(index)?;
            host.power_off()?;
            let other = (index + 1) % managers.count();
            let replicas = || {
                managers
                    .run(other, "service ls --format {{.Replicas}}")?
                    .ok()
            };
            mentions("2/3", replicas)?;
            host.power_on()?;
            managers.start_all()?;
            until_complete(&managers)?;
            until_serving(host)?;
        }
        Ok(())
    })
    .context("during a rolling reboot")
}

pub(super) fn survivor(lab: &Lab) -> Result<()> {
    let mut managers = deploy(lab)?;
    for index in [1, 2] {
        managers.kill(index)?;
        lab.host(index).power_off()?;
    }
    sleep(Duration::from_secs(5));
    (0..40).try_for_each(|_| call(lab.host(0)))?;
    mentions("1/3", || {
        managers
            .run(0, "service ls -f name=back --format {{.Replicas}}")?
            .ok()
    })?;
    let health = http::get(
        &format!("tcp://{}:4795", lab.host(0).address()),
        "/healthz",
        TIMEOUT,
    )?;
    ensure!(
        health.status == 200,
        "the health URL gives {}",
        health.status
    );
    Ok(())
}

fn deploy(lab: &Lab) -> Result<Managers<'_>> {
    let managers = Managers::start(lab, 3)?;
    let docker = |line: &str| managers.run(0, line)?.ok();
    docker("swarm init")?;
    docker("network create -d overlay ov")?;
    docker(&format!(
        "{CREATE} --name back -e RELEASE=good {REPLICAS} {BACK}"
    ))?;
    let address = wait::until("a service address", TIMEOUT, || {
        let address = docker("service inspect -f '{{(index .Endpoint.VirtualIPs 0).Addr}}' back")?;
        Ok(address
            .split_once('/')
            .map(|(address, _)| address.to_owned()))
    })?;
    docker(&format!(
        "{CREATE} --name front -p 8080:80 -e BACK={address} {REPLICAS} {FRONT}"
    ))?;
    until_complete(&managers)?;
    lab.each(until_serving)?;
    Ok(managers)
}

/// Waits until all managers and nodes are back, and all six containers have passed a health check.
fn until_complete(managers: &Managers<'_>) -> Result<()> {
    managers.until_settled()?;
    wait::until_true("six healthy tasks", TIMEOUT, || {
        let healthy = managers.run(0, "ps -q -f health=healthy")?.ok()?;
        let replicas = managers.run(0, "service ls --format {{.Replicas}}")?.ok()?;
        Ok(healthy.lines().count() == 6 && replicas.lines().all(|it| it.starts_with("3/3")))
    })
}

fn until_serving(host: &Host) -> Result<()> {
    wait::until_true("a host to serve", TIMEOUT, || {
        (0..10).try_for_each(|_| call(host)).map(|()| true)
    })
}

fn call(host: &Host) -> Result<()> {
    let address = format!("tcp://{}:8080", host.address());
    let text = http::get(&address, "/cgi-bin/call", Duration::from_secs(10))?.text();
    ensure!(text.trim() == "back", "{} gives {text:?}", host.name());
    Ok(())
}

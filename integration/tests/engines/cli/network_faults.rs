//! Networks whose node is lost, and changes to networks during which managers or engines are killed.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::counter::Moment;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::{wait, wire};

use crate::cli::image_faults::{is_back, killed_at};
use crate::cli::networks::{comes_to_nothing, holders, wait_for_holders};
use crate::cli::{WAIT_TIMEOUT, contains};

/// Timeout for a response that needs no engine.
const NO_WAIT: Duration = Duration::from_secs(3);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("network_removal_on_a_lost_node_is_deferred", lost),
        case("disconnect_on_a_lost_node_is_deferred", cut_off_later),
        case("an_interrupted_disconnect_is_retried", killed_in_disconnect),
        case("a_late_connect_on_a_hung_node_is_handled", connected_late),
        case(
            "an_unmanaged_container_on_a_hung_node_keeps_its_network",
            unmanaged_member,
        ),
        case(
            "a_network_recreated_after_a_hang_stays_managed",
            created_again,
        ),
        case(
            "a_node_that_hangs_during_network_create_is_replaced",
            hung_at_network,
        ),
        case(
            "a_bad_subnet_disconnects_at_most_one_node",
            silenced_by_subnet,
        ),
        case(
            "a_node_killed_during_network_create_is_replaced",
            killed_at_network,
        ),
        case("a_network_stays_bound_to_an_unreachable_node", unheard_of),
        case(
            "a_manager_killed_during_network_create_leaks_nothing",
            killed,
        ),
    ]
}

fn lost(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    cluster.ok("network create front")?;
    cluster.ok("run -d --name=web --network front -e constraint:node==host2 busybox sleep 600")?;
    host.cut()?;
    wait::until_true("the loss to be noticed", WAIT_TIMEOUT, || {
        let status = cluster.ok("ps -a --filter name=web --format {{.Status}}")?;
        Ok(status.starts_with("Host Down"))
    })?;
    cluster.assert_error(
        "run -d --network front busybox true",
        "network front, which is on host2",
    )?;
    cluster.assert_error("network inspect front", "host2")?;
    cluster.assert_error("network rm front", "network front has active endpoints")?;
    cluster.ok("rm -f web")?;
    // It can be recreated elsewhere, and removed, before the node is back.
    cluster.ok("run -d --name=web --network front busybox sleep 600")?;
    ensure!(cluster.node_of("web")? != "host2", "it is on a lost node");
    cluster.ok("rm -f web")?;
    cluster.ok("network rm front")?;
    cluster.ok("network create front")?;
    host.heal()?;
    cluster.wait_until_ready(3)?;
    comes_to_nothing(lab)?;
    cluster.assert_output(
        "network ls --filter type=custom --format {{.Name}}",
        "front",
    )?;
    cluster.ok("run -d --name=web --network front -e constraint:node==host2 busybox sleep 600")?;
    ensure!(
        holders(lab, "front")? == ["host2"],
        "{:?}",
        holders(lab, "front")?
    );
    cluster.ok("rm -f web")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn until_lost(cluster: &Cluster, container: &str) -> Result<()> {
    wait::until_true("the loss to be noticed", WAIT_TIMEOUT, || {
        let status = cluster.ok(&format!(
            "ps -a --filter name={container} --format {{{{.Status}}}}"
        ))?;
        Ok(status.starts_with("Host Down"))
    })
}

fn cut_off_later(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let networks_of = |name: &str| {
        let format = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
        host.docker(&["inspect", "-f", format, name])
    };
    for name in ["front", "back", "kept"] {
        cluster.ok(&format!("network create {name}"))?;
    }
    cluster.ok("run -d --name=web --restart=always --network kept -e constraint:node==host2 busybox sleep 600")?;
    for network in ["front", "back"] {
        cluster.ok(&format!("network connect {network} web"))?;
    }
    cluster.ok("create --name=made --network front busybox true")?;
    host.power_off()?;
    until_lost(&cluster, "web")?;
    let output = cluster.error_text("network disconnect front web")?;
    contains(&output, "node host2 is not reachable")?;
    contains(
        &output,
        "with force (-f) it is disconnected when the node is back",
    )?;
    contains(
        &cluster.error_text("network disconnect -f bridge web")?,
        "only cluster networks support a deferred disconnect",
    )?;
    for name in ["web", "made"] {
        let done = cluster.run(&format!("network disconnect -f front {name}"))?;
        ensure!(done.code == 0 && done.took < NO_WAIT, "{done:?}");
        let again = format!("network disconnect -f front {name}");
        cluster.assert_error(&again, "is not connected to network front")?;
    }
    cluster.assert_output("ps -aq --filter network=front", "")?;
    cluster.assert_output("ps -a --filter network=kept --format {{.Names}}", "web")?;
    cluster.assert_output("network inspect -f {{.Containers}} front", "map[]")?;
    cluster.assert_output(
        "network ls --filter dangling=true --filter name=front --format {{.Name}}",
        "front",
    )?;
    // The network can be used by others, and be removed.
    cluster.ok("run -d --name=next --network front -e constraint:node==host1 busybox sleep 600")?;
    cluster.ok("rm -f next")?;
    cluster.ok("network rm front")?;
    cluster.assert_error("network rm back", "network back has active endpoints")?;
    // A restarted manager, which has never seen the container, still knows the deferred job.
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.ok("network disconnect -f back web")?;
    cluster.ok("run -d --name=next --network back -e constraint:node==host1 busybox sleep 600")?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    host.power_on()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("the node to take work", WAIT_TIMEOUT, || {
        let created = cluster.run("create --name=more -e constraint:node==host2 busybox true")?;
        Ok(created.code == 0)
    })?;
    // The deferred jobs are done before the node takes containers.
    ensure!(networks_of("web")? == "kept", "{}", networks_of("web")?);
    ensure!(networks_of("made")?.is_empty(), "{}", networks_of("made")?);
    cluster.assert_output("ps -a --filter network=back --format {{.Names}}", "next")?;
    cluster.assert_output("ps -a --filter network=kept --format {{.Names}}", "web")?;
    wait::until_true("what is left over to go", WAIT_TIMEOUT, || {
        let front = holders(lab, "front")?;
        Ok(front.is_empty() && holders(lab, "back")? == ["host1"])
    })?;
    cluster.ok("rm -f next")?;
    cluster.ok("network connect back web")?;
    ensure!(
        networks_of("web")? == "back kept",
        "{}",
        networks_of("web")?
    );
    cluster.ok("rm -f web made more")?;
    cluster.ok("network rm back kept")?;
    comes_to_nothing(lab)
}

fn connected_late(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    cluster.ok("network create front")?;
    cluster.ok("run -d --name=web --network front -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok("run -d --name=db -e constraint:node==host2 busybox sleep 600")?;
    host.hang()?;
    // The engine has received the request and carries it out once it resumes.
    cluster.assert_error("network connect front db", "node host2 is not reachable")?;
    cluster.ok("network disconnect -f front web")?;
    cluster.assert_error("network rm front", "network front has active endpoints")?;
    cluster.assert_output("network prune -f", "")?;
    cluster.ok("network disconnect -f front db")?;
    cluster.ok("network rm front")?;
    host.resume()?;
    cluster.wait_until_ready(3)?;
    comes_to_nothing(lab)?;
    cluster.assert_output("ps --filter name=db --format {{.Networks}}", "bridge")?;
    cluster.ok("network create front")?;
    cluster.ok("run -d --name=next --network front -e constraint:node==host2 busybox sleep 600")?;
    ensure!(
        holders(lab, "front")? == ["host2"],
        "{:?}",
        holders(lab, "front")?
    );
    cluster.ok("rm -f next web db")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn unmanaged_member(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    host.docker(&["run", "-d", "--name=own", "busybox", "sleep", "600"])?;
    wait::until_true("the container to be listed", WAIT_TIMEOUT, || {
        Ok(!cluster.ok("ps -q --filter name=own")?.is_empty())
    })?;
    cluster.ok("network create front")?;
    cluster.ok("network connect front own")?;
    host.hang()?;
    // After its restart, the manager has never seen the container.
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.assert_error(
        "network rm front",
        "network front may have active endpoints on node host2",
    )?;
    host.resume()?;
    cluster.wait_until_ready(3)?;
    cluster.assert_error("network rm front", "network front has active endpoints")?;
    cluster.ok("rm -f own")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn created_again(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    let there = "-e constraint:node==host2 --network front busybox";
    // The suspended engine carries out the removal once it resumes, and takes its time.
    let removed_in_hang = || {
        cluster.ok("network create front")?;
        cluster.ok(&format!(
            "run -d --name=web --stop-timeout 0 {there} sleep 600"
        ))?;
        host.hang()?;
        cluster.ok("rm -f web").map(drop)
    };
    let is_used_and_goes = || {
        wait::until_true("the node to take work", WAIT_TIMEOUT, || {
            let created = cluster.run(&format!("run -d --name=web {there} sleep 600"))?;
            let not_yet = ["host2 is down", "host2 is still syncing"];
            let is_early = not_yet.iter().any(|why| created.stderr.contains(why));
            ensure!(created.code == 0 || is_early, "{created:?}");
            Ok(created.code == 0)
        })?;
        ensure!(
            holders(lab, "front")? == ["host2"],
            "{:?}",
            holders(lab, "front")?
        );
        cluster.ok("rm -f web")?;
        cluster.ok("network rm front")?;
        comes_to_nothing(lab)
    };
    for _ in 0..3 {
        removed_in_hang()?;
        host.resume()?;
        cluster.wait_until_ready(3)?;
        cluster.ok("network rm front")?;
        cluster.ok("network create front")?;
        is_used_and_goes()?;
    }
    // The same applies if the network is created again before the node is ready.
    removed_in_hang()?;
    cluster.ok("network rm front")?;
    host.resume()?;
    wait::until_true("the node to be reachable", WAIT_TIMEOUT, || {
        let created = cluster.run("network create host2/front")?;
        ensure!(
            created.code == 0 || created.stderr.contains("node host2 is not reachable"),
            "{created:?}"
        );
        Ok(created.code == 0)
    })?;
    cluster.wait_until_ready(3)?;
    is_used_and_goes()
}

/// A container that prefers host2.
const PREFERS_HOST2: &str =
    "run -d --name=web --network front -e constraint:node==~host2 busybox sleep 600";

fn hung_at_network(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    cluster.ok("run -d --name=db -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok("network create front")?;
    host.hang()?;
    cluster.ok(PREFERS_HOST2)?;
    let node = cluster.node_of("web")?;
    ensure!(node != "host2", "it is on a hung node");
    host.resume()?;
    // The resumed engine also creates the network, too late. The manager removes it.
    cluster.wait_until_ready(3)?;
    wait_for_holders(lab, "front", &[&node])?;
    cluster.ok("rm -f web")?;
    comes_to_nothing(lab)?;
    cluster.ok("run -d --name=web --network front -e constraint:node==host2 busybox sleep 600")?;
    wait_for_holders(lab, "front", &["host2"])?;
    cluster.ok("rm -f web db")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn silenced_by_subnet(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    cluster.ok("run -d --name=db -e constraint:node==host2 busybox sleep 600")?;
    cluster.ok("network create --subnet 10.184.0.0/24 front")?;
    let back = || {
        host.resume()?;
        cluster.wait_until_ready(3)?;
        comes_to_nothing(lab)
    };
    host.hang()?;
    let output = cluster.error_text(PREFERS_HOST2)?;
    contains(&output, "node host2 is not reachable (last seen ")?;
    contains(
        &output,
        "; it was creating network front, and no other node is tried, because subnet 10.184.0.0/24 may hold an address that \
         nodes need: if so choose another subnet, else try again",
    )?;
    for other in [lab.host(0), lab.host(2)] {
        let all = other.docker(&["network", "ls", "--format", "{{.Name}}"])?;
        ensure!(!all.contains("front"), "{} was asked too", other.name());
    }
    back()?;
    // Only this node was eligible, so the error must not mention others.
    for line in [
        "network connect front db",
        "network create --subnet 10.185.0.0/24 host2/back",
    ] {
        host.hang()?;
        let output = cluster.error_text(line)?;
        contains(&output, "node host2 is not reachable (last seen ")?;
        ensure!(!output.contains("other node"), "{output}");
        back()?;
    }
    cluster.assert_output("network ls -q --filter name=back", "")?;
    cluster.ok(PREFERS_HOST2)?;
    cluster.ok("rm -f web db")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn killed_at_network(lab: &Lab) -> Result<()> {
    let request = "POST /networks/create";
    let (cluster, output, dead) = killed_at(lab, Moment::Passed, &[0, 1, 2], request, |cluster| {
        cluster.ok("network create --subnet 10.184.0.0/24 front")?;
        cluster.run("run -d --name=web --network front busybox sleep 600")
    })?;
    output.ok()?;
    let node = cluster.node_of("web")?;
    ensure!(node != lab.host(dead).name(), "it is on a dead node");
    is_back(lab, &cluster, dead)?;
    wait_for_holders(lab, "front", &[&node])?;
    cluster.ok("rm -f web")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn killed_in_disconnect(lab: &Lab) -> Result<()> {
    let request = "POST /networks/*/disconnect";
    let (cluster, output, dead) =
        killed_at(lab, Moment::Arrived, &[0, 1, 2], request, |cluster| {
            cluster.ok("network create front")?;
            cluster.ok("run -d --name=web --network front busybox sleep 600")?;
            cluster.run("network disconnect -f front web")
        })?;
    ensure!(output.took < WAIT_TIMEOUT, "{output:?}");
    output.ok()?;
    cluster.assert_output("ps -aq --filter network=front", "")?;
    is_back(lab, &cluster, dead)?;
    wait::until_true("the container to be cut off", WAIT_TIMEOUT, || {
        Ok(lab
            .host(dead)
            .docker(&["inspect", "-f", "{{len .NetworkSettings.Networks}}", "web"])?
            == "0")
    })?;
    cluster.ok("rm -f web")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn unheard_of(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let host = lab.host(1);
    cluster.ok("network create front")?;
    cluster.ok("tag busybox other:1")?;
    cluster.ok(
        "run -d --name=web --network front -v data:/d -e constraint:node==host2 busybox sleep 600",
    )?;
    host.cut()?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    until_lost(&cluster, "web")?;
    cluster.assert_error("stop -t 0 web", "host2")?;
    // Reservations there are known, even if nothing else is.
    cluster.assert_error("network inspect front", "node host2 is not reachable")?;
    for filter in ["network=front", "volume=data"] {
        cluster.assert_output(
            &format!("ps -a --filter {filter} --format {{{{.Names}}}}"),
            "web",
        )?;
    }
    cluster.assert_output("rmi other:1", "Untagged: other:1")?;
    cluster.assert_error(
        "run -d --network front busybox true",
        "network front, which is on host2",
    )?;
    host.heal()?;
    cluster.wait_until_ready(3)?;
    cluster.ok("rm -f web")?;
    cluster.ok("network rm front")?;
    comes_to_nothing(lab)
}

fn killed(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    for round in 0..4 {
        cluster.ok("network create front")?;
        let endpoint = cluster.manager.tcp();
        let body =
            br#"{"Image":"busybox","Cmd":["sleep","600"],"HostConfig":{"NetworkMode":"front"}}"#;
        let created = std::thread::scope(|scope| {
            let create =
                scope.spawn(|| wire::call(&endpoint, "POST", "/containers/create?name=web", body));
            // Kill the manager as soon as an engine has the network, before the manager can record it; then later and
            // later.
            let seen = wait::until_true("an engine to have it", WAIT_TIMEOUT, || {
                Ok(!holders(lab, "front")?.is_empty())
            });
            std::thread::sleep(Duration::from_millis(round * 40));
            let killed = cluster.manager.kill();
            let created = create.join().expect("no panic");
            seen.and(killed).map(|()| created)
        })?;
        cluster.manager.start_again()?;
        cluster.wait_until_ready(3)?;
        if created.is_ok_and(|response| response.status == 201) {
            cluster.assert_output("ps -a --format {{.Names}}", "web")?;
        }
        let there = cluster.ok("ps -aq")?;
        if there.is_empty() {
            comes_to_nothing(lab)?;
        } else {
            cluster.ok("start web")?;
            ensure!(
                holders(lab, "front")?.len() == 1,
                "{:?}",
                holders(lab, "front")?
            );
            cluster.ok("rm -f web")?;
            comes_to_nothing(lab)?;
        }
        // Whatever happened, the network can be used and removed.
        cluster.ok("run -d --name=next --network front busybox sleep 600")?;
        ensure!(
            holders(lab, "front")?.len() == 1,
            "{:?}",
            holders(lab, "front")?
        );
        cluster.ok("rm -f next")?;
        cluster.ok("network rm front")?;
        comes_to_nothing(lab)?;
    }
    Ok(())
}

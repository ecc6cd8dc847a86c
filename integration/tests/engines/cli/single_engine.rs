//! A cluster of one engine supports everything that the engine does.

use anyhow::Result;
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_single_engine_creates_volumes", volumes),
        case("a_single_engine_creates_networks", networks),
    ]
}

fn one(lab: &Lab) -> Result<Cluster> {
    Cluster::of(&lab.endpoints()[..1], &[])
}

fn volumes(lab: &Lab) -> Result<()> {
    let cluster = one(lab)?;
    cluster.assert_output("volume create --label a=b data", "data")?;
    cluster.assert_output("volume create data", "data")?;
    cluster.assert_output("volume ls -q --filter label=a=b", "data")?;
    cluster.assert_output(
        "run --rm -v data:/data busybox sh -c 'echo kept >/data/it'",
        "",
    )?;
    cluster.assert_output("run --rm -v data:/data busybox cat /data/it", "kept")?;
    cluster.assert_output("volume rm data", "data")?;
    cluster.assert_error("volume rm data", "no such volume")
}

fn networks(lab: &Lab) -> Result<()> {
    let cluster = one(lab)?;
    let id = cluster.ok("network create net")?;
    cluster.assert_error("network create net", "network with name net already exists")?;
    cluster.assert_output("network ls -q --no-trunc --filter name=net", &id)?;
    cluster.ok("run -d --name=peer --network=net busybox sleep 600")?;
    cluster.ok("run --rm --network=net busybox ping -c1 -W5 peer")?;
    cluster.ok("run -d --name=late busybox sleep 600")?;
    cluster.ok("network connect --alias second net late")?;
    cluster.ok("exec peer ping -c1 -W5 second")?;
    cluster.assert_output("ps --filter network=net --format {{.Names}}", "late\npeer")?;
    cluster.ok("network disconnect net late")?;
    cluster.assert_output("ps --filter network=net --format {{.Names}}", "peer")?;
    cluster.assert_error("network rm net", "has active endpoints")?;
    cluster.ok("rm -f peer")?;
    cluster.assert_output("network rm net", "net")?;
    cluster.assert_error("network inspect net", "network net not found")
}

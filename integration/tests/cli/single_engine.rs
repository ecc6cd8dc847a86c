//! A cluster of one engine supports everything that the engine does.

use anyhow::Result;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::pool::Pool;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_single_engine_creates_volumes", volumes),
        case("a_single_engine_creates_networks", networks),
    ]
}

fn one(lab: &Lab) -> Result<Pool> {
    Pool::of(&lab.endpoints()[..1], &[])
}

fn volumes(lab: &Lab) -> Result<()> {
    let pool = one(lab)?;
    pool.assert_output("volume create --label a=b data", "data")?;
    pool.assert_output("volume create data", "data")?;
    pool.assert_output("volume ls -q --filter label=a=b", "data")?;
    pool.assert_output(
        "run --rm -v data:/data busybox sh -c 'echo kept >/data/it'",
        "",
    )?;
    pool.assert_output("run --rm -v data:/data busybox cat /data/it", "kept")?;
    pool.assert_output("volume rm data", "data")?;
    pool.assert_error("volume rm data", "no such volume")
}

fn networks(lab: &Lab) -> Result<()> {
    let pool = one(lab)?;
    let id = pool.ok("network create net")?;
    pool.assert_error("network create net", "network with name net already exists")?;
    pool.assert_output("network ls -q --no-trunc --filter name=net", &id)?;
    pool.ok("run -d --name=peer --network=net busybox sleep 600")?;
    pool.ok("run --rm --network=net busybox ping -c1 -W5 peer")?;
    pool.ok("run -d --name=late busybox sleep 600")?;
    pool.ok("network connect --alias second net late")?;
    pool.ok("exec peer ping -c1 -W5 second")?;
    pool.assert_output("ps --filter network=net --format {{.Names}}", "late\npeer")?;
    pool.ok("network disconnect net late")?;
    pool.assert_output("ps --filter network=net --format {{.Names}}", "peer")?;
    pool.assert_error("network rm net", "has active endpoints")?;
    pool.ok("rm -f peer")?;
    pool.assert_output("network rm net", "net")?;
    pool.assert_error("network inspect net", "network net not found")
}

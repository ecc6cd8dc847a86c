//! Aliases that a container gets after its create.

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::pool::Pool;

use crate::cluster::{HOSTNAME_SERVER, assert_no_leftovers, reaches, run};

/// An engine lets a container that is not running connect to a network that it is already in, to change its aliases.
pub(crate) fn connected_again(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("network create -d overlay --attachable ov")?;
    run(lab, &pool, 0, "client", "")?;
    let node = lab.host(1).name();
    pool.ok(&format!(
        "create --name web --hostname web --network ov --network-alias first -e constraint:node=={node} {HOSTNAME_SERVER}"
    ))?;
    pool.ok("network connect --alias www ov web")?;
    pool.ok("start web")?;
    reaches(&pool, "client", "www", "web")?;
    let aliases = &pool.inspect("web")?["NetworkSettings"]["Networks"]["ov"]["Aliases"];
    ensure!(
        aliases[0] == "www" && !aliases.to_string().contains("first"),
        "{aliases}"
    );
    pool.ok("rm -f client web")?;
    pool.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

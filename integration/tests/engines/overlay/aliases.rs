//! Aliases that a container gets after its create, or keeps after a rename.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;

use crate::overlay::cluster::{HOSTNAME_SERVER, assert_no_leftovers, reaches, run};

/// An engine lets a container that is not running connect to a network that it is already in, to change its aliases.
pub(crate) fn connected_again(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    run(lab, &cluster, 0, "client", "")?;
    let node = lab.host(1).name();
    cluster.ok(&format!(
        "create --name web --hostname web --network ov --network-alias first -e constraint:node=={node} {HOSTNAME_SERVER}"
    ))?;
    cluster.ok("network connect --alias www ov web")?;
    cluster.ok("start web")?;
    reaches(&cluster, "client", "www", "web")?;
    let aliases = &cluster.inspect("web")?["NetworkSettings"]["Networks"]["ov"]["Aliases"];
    ensure!(
        aliases[0] == "www" && !aliases.to_string().contains("first"),
        "{aliases}"
    );
    cluster.ok("rm -f client web")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

/// The switches learn of a rename at different times. The one that learns last must not take the container for another.
pub(crate) fn renamed(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    run(lab, &cluster, 0, "client", "")?;
    run(lab, &cluster, 1, "web0", "--network-alias www")?;
    reaches(&cluster, "client", "www", "web0")?;
    cluster.ok("exec -d client sh -c 'until test -e /stop; do wget -qO- www 2>&1; done >/log; touch /done'")?;
    for number in 0..30 {
        cluster.ok(&format!("rename web{number} web{}", number + 1))?;
        reaches(&cluster, "client", &format!("web{}", number + 1), "web0")?;
    }
    let responses = cluster.ok(
        "exec client sh -c 'touch /stop; until test -e /done; do sleep 0.1; done; sort -u /log'",
    )?;
    ensure!(responses == "web0", "{responses}");
    Ok(())
}

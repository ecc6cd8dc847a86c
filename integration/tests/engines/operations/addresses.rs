//! A service address behaves like a container's own.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Lab};
use integration::{http, wait, web};

use super::{CREATE, TIMEOUT, mentions, runs, swarm};

/// Serves a page, and on port 7 responds 75 seconds after the end of a request. Connection tracking would wait for 60.
const SERVER: &str = r#"busybox sh -c 'echo here >/tmp/index.html; httpd -h /tmp; exec nc -ll -p 7 -e sh -c "cat >/dev/null; sleep 75; echo late"'"#;

/// Starts the service `web` on host 2 and the container `client` on host 1. Returns the service's address.
fn start(lab: &Lab) -> Result<(Cluster, String)> {
    let cluster = swarm(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    cluster.ok(&format!(
        "{CREATE} --name web --network ov --constraint node.hostname==host2 {SERVER}"
    ))?;
    runs(&cluster, "web", "1/1")?;
    cluster.ok("run -d --name client --network ov -e constraint:node==host1 busybox sleep 600")?;
    mentions("here", || cluster.ok("exec client timeout 2 wget -qO- web"))?;
    let address = cluster.ok("service inspect -f '{{(index .Endpoint.VirtualIPs 0).Addr}}' web")?;
    let (address, _) = address.split_once('/').context("no address")?;
    Ok((cluster, address.to_owned()))
}

pub(super) fn half_close(lab: &Lab) -> Result<()> {
    let (_cluster, address) = start(lab)?;
    let client = ClientNetwork::of_container(lab.host(0), "client")?;
    let mut stream = client.run(|| web::connect(&format!("{address}:7")))?;
    stream.set_read_timeout(Some(Duration::from_secs(100)))?;
    stream.write_all(b"request\n")?;
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .context("the response was lost")?;
    ensure!(response == "late\n", "the response is {response:?}");
    Ok(())
}

pub(super) fn lookups(lab: &Lab) -> Result<()> {
    let (cluster, address) = start(lab)?;
    let name = cluster.ok(&format!("exec client nslookup {address}"))?;
    ensure!(name.contains("name = web.ov"), "{name}");
    let (block, _) = address.rsplit_once('.').context("no address")?;
    let unused = cluster.ok(&format!(
        "exec client sh -c 'nslookup {block}.100 2>&1; true'"
    ))?;
    ensure!(unused.contains("NXDOMAIN"), "{unused}");
    let again = cluster.call("POST", "/networks/ov/connect", br#"{"Container":"client"}"#)?;
    ensure!(
        again.status == 409,
        "a second connect gives {}: {}",
        again.status,
        again.text()
    );
    Ok(())
}

/// The client's engine hangs, so its switch keeps the address of a task that is gone.
pub(super) fn reused(lab: &Lab) -> Result<()> {
    let (cluster, address) = start(lab)?;
    let client = ClientNetwork::of_container(lab.host(0), "client")?;
    let page = || {
        let get = || http::get(&format!("tcp://{address}:80"), "/", Duration::from_secs(2));
        client.run(get).map(|it| it.text())
    };
    let address_of = |name: &str| {
        let task = lab.host(1).ps(&["-q", "-f", &format!("name={name}.")])?;
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        lab.host(1).docker(&["inspect", "-f", format, &task])
    };
    let before = address_of("web")?;
    // Otherwise the second host may get a new tunnel, whose key the first one cannot learn while it hangs.
    cluster.ok("run -d --name idle --network ov -e constraint:node==host2 busybox sleep 600")?;
    lab.host(0).hang()?;
    mentions("is down", || Ok(cluster.run("info")?.stderr))?;
    ensure!(page()?.trim() == "here");
    cluster.ok("service scale -d web=0")?;
    wait::until_true("the task to end", TIMEOUT, || {
        Ok(lab.host(1).ps(&["-q", "-f", "name=web."])?.is_empty())
    })?;
    let server = SERVER.replace("here", "admin");
    cluster.ok(&format!(
        "{CREATE} --name admin --network ov --constraint node.hostname==host2 {server}"
    ))?;
    runs(&cluster, "admin", "1/1")?;
    ensure!(address_of("admin")? == before, "the address was not reused");
    let direct = || http::get(&format!("tcp://{before}:80"), "/", Duration::from_secs(2));
    mentions("admin", || Ok(client.run(direct)?.text()))?;
    let wrong = page();
    ensure!(wrong.is_err(), "the service address gives {wrong:?}");
    lab.host(0).resume()?;
    cluster.ok("service scale -d web=1")?;
    mentions("here", page)
}

//! A scoped socket, which the leader serves.

use anyhow::{Context, Result};
use integration::lab::Lab;
use integration::managers::Managers;

use crate::managers::operator::has;
use crate::managers::{MANAGERS, others};

/// A request that is sent while there is no leader is answered by the next one, with the same rights.
pub(crate) fn failover(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, MANAGERS)?;
    let cli =
        "-v /run/lab/engine/usr/bin/docker:/usr/bin/docker:ro -v /lib:/lib:ro -v /lib64:/lib64:ro";
    let socket = "-l com.flotilla.socket=discovery -v /var/run/docker.sock:/var/run/docker.sock";
    let run = format!("run -d --name proxy --stop-timeout 0 {cli} {socket} busybox sleep 600");
    managers.run(0, &run)?.ok()?;
    managers.flotilla(0, "rotate-keys")?.ok()?;
    let leader = managers.leader()?;
    let survivor = others(leader)[0];
    let node = managers
        .run(survivor, "inspect -f {{.Node.Name}} proxy")?
        .ok()?;
    managers.kill(leader)?;
    let host = lab
        .hosts()
        .iter()
        .find(|host| host.name() == node)
        .context("no such host")?;
    let id = host.ps(&["-q", "--filter=name=proxy"])?;
    has(&host.docker(&["exec", &id, "docker", "ps"])?, "proxy")?;
    managers.leader_among(&others(leader))?;
    has(
        &managers.run(survivor, "exec proxy docker ps")?.ok()?,
        "proxy",
    )?;
    let refused = managers
        .run(survivor, "exec proxy docker kill proxy")?
        .error_text()?;
    has(&refused, "not allowed for the role discovery")?;
    managers.revive(leader)?;
    managers.run(survivor, "rm -f proxy")?.ok().map(drop)
}

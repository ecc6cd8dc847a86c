//! What a service's spec refers to is in use, even without a container.

use anyhow::Result;
use integration::lab::Lab;

use super::{CREATE, runs, swarm};

pub(super) fn of_services(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    cluster.ok("run --name source -v data:/data -v slot-1:/slot -v unused:/unused busybox sh -c 'echo kept | tee /data/a /slot/b /c'")?;
    cluster.ok("commit source local:1")?;
    cluster.ok("rm source")?;
    cluster.ok(&format!(
        "{CREATE} --name db --replicas 0 --mount source=data,target=/data --mount source=slot-{{{{.Task.Slot}}}},target=/slot \
         local:1 sleep 600"
    ))?;
    // Keeps the lab's image on its hosts.
    cluster.ok(&format!(
        "{CREATE} --name other --replicas 0 busybox sleep 600"
    ))?;
    cluster.ok("system prune -af")?;
    cluster.ok("volume prune -af")?;
    cluster.assert_output("volume ls -q", "data\nslot-1")?;
    cluster.ok("service scale -d db=1")?;
    runs(&cluster, "db", "1/1")?;
    let task = cluster.ok("ps -q")?;
    cluster.assert_output(
        &format!("exec {task} cat /data/a /slot/b /c"),
        "kept\nkept\nkept",
    )
}

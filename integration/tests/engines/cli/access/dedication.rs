//! Nodes that are set aside for a team.

use anyhow::{Result, ensure};
use integration::harness::{Case, case};
use integration::lab::Lab;

use super::{User, cluster};

pub(super) fn cases() -> Vec<Case> {
    vec![case("a_dedicated_node_gets_no_image_of_others", images)]
}

fn images(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 3)?;
    let create = "team create shop --constraint node==/host[23]/";
    cluster.flotilla(create)?.ok()?;
    // Each client gets a builder of its own.
    for name in ["one", "two", "three"] {
        User::of(&cluster, &format!("{name} --role admin"))?.ok(&format!(
            "printf 'FROM busybox\\nENV OWNER={name}\\n' | docker build -q -t private:{name} -
             docker save private:{name} >image.tar; docker load <image.tar
             tar -c image.tar | docker import - private:{name}-imported"
        ))?;
    }
    let images = |host: usize| lab.host(host).docker(&["images", "-q", "private"]);
    ensure!(images(0)?.lines().count() == 6, "{}", images(0)?);
    for dedicated in [1, 2] {
        ensure!(images(dedicated)?.is_empty(), "{}", images(dedicated)?);
    }
    cluster.ok("rmi private:one private:two private:three")?;
    cluster
        .ok("rmi private:one-imported private:two-imported private:three-imported")
        .map(drop)
}

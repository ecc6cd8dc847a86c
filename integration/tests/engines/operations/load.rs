//! Client load starves neither consensus nor probes.

use anyhow::{Result, ensure};
use integration::bench::Client;
use integration::lab::Lab;
use integration::managers::Managers;

const CLIENTS: usize = 4096;

pub(super) fn inspects(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 3)?;
    let leader = managers.leader()?;
    let run = "run -d --name web --stop-signal KILL busybox sleep 600";
    managers.run(leader, run)?.ok()?;
    integration::fake_engine::allow_descriptors()?;
    let connect = |_| {
        let mut client = Client::connect_lightweight(&managers.unix(leader))?;
        client.get("/_ping", 200)?;
        Ok(client)
    };
    let mut clients = (0..CLIENTS).map(connect).collect::<Result<Vec<_>>>()?;
    let before = managers.manager(leader).log().len();
    for path in [
        "/containers/web/json",
        "/containers/json",
        "/images/busybox/json",
    ] {
        (clients.iter_mut()).try_for_each(|it| it.begin("GET", path, b""))?;
        (clients.iter_mut()).try_for_each(|it| it.finish("GET", path, 200).map(drop))?;
    }
    let log = managers.manager(leader).log().split_off(before);
    ensure!(
        !log.contains("leads no more") && !log.contains("node is down"),
        "{log}"
    );
    Ok(())
}

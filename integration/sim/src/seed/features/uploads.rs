//! A client edits its files and deploys them again and again. The container is rescheduled if its node is lost.
//!
//! **Invariant**: a container that runs has exactly the files that it was deployed with, and no upload outlives its users.

use std::cell::Cell;
use std::time::Duration;

use api_compat::extensions::client_files::COPY_PREFIX;
use raft_store::sim::SeededRng;
use serde_json::json;
use tokio::time::sleep;

use super::{Phase, Workload};
use crate::agents::require;
use crate::client::{Client, PATHS};
use crate::faults::Effect;
use crate::seed::{eventually, millis};

const NAME: &str = "ops-site";
/// The label with the version of a container's files.
const VERSION: &str = "files";
/// The time within which unused uploads are removed.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Uploads {
    client: Client,
    version: Cell<u32>,
}

impl Uploads {
    pub(super) const fn new(client: Client) -> Self {
        Self {
            client,
            version: Cell::new(0),
        }
    }

    /// Edits the files and replaces the container. Returns true on success.
    async fn deploy_edit(&self) -> bool {
        self.version.update(|version| version + 1);
        let version = self.version.get().to_string();
        let body = json!({
            "Image": "busybox",
            "Cmd": ["sleep", "100000"],
            "Labels": {VERSION: version},
            "HostConfig": {"Binds": [format!("{}:/conf:ro", PATHS[0])], "RestartPolicy": {"Name": "unless-stopped"}},
        });
        self.client
            .deploy_with_files(NAME, &body, &version)
            .await
            .is_some()
    }

    /// Checks the files of the running containers, and returns their number.
    fn check_files(&self) -> Result<usize, String> {
        let mut running = 0;
        for host in &self.client.world.hosts {
            let containers = host.engine.containers().into_iter();
            for container in containers.filter(|container| container.phase.is_up()) {
                let Some((_, version)) = container.labels.iter().find(|(key, _)| key == VERSION)
                else {
                    continue;
                };
                let mounts = container.mounts.iter();
                let files: Vec<_> = mounts
                    .flat_map(|mount| host.engine.files(&mount.volume, "content"))
                    .collect();
                let violation = format!(
                    "version {version} runs on {} with the files {files:?}",
                    host.name
                );
                require(files == [format!("{version}={version}")], &violation)?;
                running += 1;
            }
        }
        Ok(running)
    }
}

impl Workload for Uploads {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async { require(self.deploy_edit().await, "the first deploy failed") })
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            for _ in 0..2 + rng.below(5) {
                sleep(millis(&mut rng, 8000)).await;
                self.check_files()?;
                if self.deploy_edit().await {
                    self.client.world.steps.faults.count(Effect::UploadedEdit);
                }
                self.check_files()?;
            }
            Ok(())
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            self.check_files()?;
            require(self.deploy_edit().await, "a deploy fails without faults")?;
            let running = self.check_files()?;
            require(running == 1, &format!("{running} containers run"))
        })
    }

    fn check_removed(&self) -> Phase<'_> {
        Box::pin(async {
            let world = &self.client.world;
            let check_copies = || {
                let volumes = world.hosts.iter().flat_map(|host| host.engine.volumes());
                let copies: Vec<_> = volumes
                    .map(|volume| volume.name)
                    .filter(|name| name.starts_with(COPY_PREFIX))
                    .collect();
                require(copies.is_empty(), &format!("{copies:?} remain"))
            };
            eventually(COLLECTION_TIMEOUT, check_copies).await
        })
    }
}

//! A database on a volume with a standby copy, beside the clients and faults of an ordinary seed. Those clients may stop,
//! start or remove its container too. [`crate::keepers`] checks each of its writes.
//!
//! **Invariant**: once the faults have ended, the volume has every write that no promotion has given up, and a good copy.

use std::sync::Arc;
use std::time::Duration;

use flotilla_protocol::lease::{LEASE, MARGIN};
use futures_util::future::join3;
use http::Method;
use raft_store::sim::SeededRng;
use serde_json::json;
use tokio::time::sleep;

use super::features::{assign_addresses, enable_services};
use super::{CLEANUP_TIME, STARTUP_TIMEOUT, expect, millis, serving, until, until_complete};
use crate::client::{Client, ContainerOptions};
use crate::focus::one_of;
use crate::keepers::{Fault, Shared, VOLUME, writers};
use crate::state_diff::node_name;
use crate::world::World;

/// The name of the container or the service.
const DATABASE: &str = "store";
const MAX_LOSS: Duration = Duration::from_secs(15);
/// How long the database writes once the faults have ended.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
const FAULTS: [Fault; 6] = [
    Fault::Crash,
    Fault::Hang,
    Fault::FailingDisk,
    Fault::UnreadableRecord,
    Fault::DamagedCopy,
    Fault::UnmountedVolume,
];

/// How the database runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    /// A container that the cluster restarts.
    Restarted,
    /// A container without a restart policy.
    Plain,
    /// A container that its engine restarts. Nothing fences it, so its copy is never promoted.
    Unfenced,
}

/// The protected volume of a seed.
pub(super) struct Protection {
    client: Client,
    keepers: Shared,
    kind: Kind,
}

impl Protection {
    /// Starts the database, and waits for its first copy before any fault is injected.
    pub(super) async fn deploy(client: Client, rng: &mut SeededRng) -> Result<Self, String> {
        let world = Arc::clone(&client.world);
        until_complete(&world).await?;
        assign_addresses(&client).await?;
        let keepers = Shared::start(&world, SeededRng::new(rng.next_u64()));
        // The writer continues until its lease ends.
        keepers.lock().max_loss = Some(MAX_LOSS + LEASE + MARGIN);
        let kind = one_of(
            rng,
            &[
                Kind::Service,
                Kind::Restarted,
                Kind::Restarted,
                Kind::Plain,
                Kind::Unfenced,
                Kind::Unfenced,
            ],
        );
        let failover = match kind {
            Kind::Unfenced => "wait".to_owned(),
            _ => format!("auto,max-loss={}s", MAX_LOSS.as_secs()),
        };
        let labels = json!({
            "com.flotilla.replica": "2s",
            "com.flotilla.failover": failover,
            "com.flotilla.consistency": one_of(rng, &["pause", "stop"]),
            "com.flotilla.backup.verify": "20s",
        });
        expect(
            &client.create_labelled_volume(VOLUME, Some(labels)).await,
            201,
        )?;
        let protection = Self {
            client,
            keepers,
            kind,
        };
        protection.start_database().await?;
        match until(STARTUP_TIMEOUT, || protection.keepers.lock().has_copy()).await {
            true => Ok(protection),
            false => Err("the volume gets no copy".to_owned()),
        }
    }

    /// Injects faults, and moves the volume.
    pub(super) async fn disturb(&self, rng: &mut SeededRng) {
        self.keepers.lock().fault_rate = one_of(rng, &[0, 20, 60]);
        let [mut keepers, mut hosts, mut operator] =
            [(); 3].map(|()| SeededRng::new(rng.next_u64()));
        join3(
            self.keeper_faults(&mut keepers),
            self.host_faults(&mut hosts),
            self.operate(&mut operator),
        )
        .await;
        self.keepers.lock().fault_rate = 0;
        self.storage_faults(rng).await;
    }

    /// Checks that the volume gets a good copy again, and then turns that off. Polling its keepers is most of the cost of
    /// a settled cluster.
    pub(super) async fn settle(&self) -> Result<(), String> {
        if !serving(self.world()).await || self.world().fatal_error().is_some() {
            return Ok(());
        }
        sleep(RECOVERY_TIME).await;
        self.keepers.lock().is_quiet = true;
        let violations = || {
            let mut violations = self.violations();
            violations.extend(self.keepers.lock().check_copy());
            violations
        };
        if !until(STARTUP_TIMEOUT, || violations().is_empty()).await {
            return Err(violations().join("; "));
        }
        let path = format!("/flotilla/v1/volumes/{VOLUME}/protect");
        let off = json!({"replica": "off"});
        expect(&self.client.send(Method::POST, &path, off).await, 200)
    }

    /// Returns the violations of a settled cluster.
    pub(super) fn violations(&self) -> Vec<String> {
        let [Some(primary), _] = self.hosts() else {
            return vec!["the protected volume has no node".to_owned()];
        };
        let host = &self.world().hosts[primary];
        let mut violations = self.keepers.lock().check_settled(&host.name);
        if self.kind == Kind::Service && writers(host).len() != 1 {
            violations.push("the database does not have one task".to_owned());
        }
        violations
    }

    pub(super) async fn remove_service(&self) {
        if self.kind == Kind::Service {
            self.client.remove_service(DATABASE).await;
            sleep(CLEANUP_TIME).await;
        }
    }

    async fn start_database(&self) -> Result<(), String> {
        let client = &self.client;
        if self.kind == Kind::Service {
            enable_services(client).await?;
            let mounts = json!([{"Type": "volume", "Source": VOLUME, "Target": "/v"}]);
            let container =
                json!({"Image": "busybox", "Args": ["sleep", "100000"], "Mounts": mounts});
            let service = json!({"Name": DATABASE, "TaskTemplate": {"ContainerSpec": container}});
            return expect(
                &client.send(Method::POST, "/services/create", service).await,
                201,
            );
        }
        let options = ContainerOptions {
            name: Some(DATABASE.to_owned()),
            seconds: 100_000.0,
            restarts: self.kind != Kind::Plain,
            volumes: vec![VOLUME.to_owned()],
            ..ContainerOptions::default()
        };
        let (response, id) = client.create(&options).await;
        let id = id.ok_or_else(|| response.summary())?;
        expect(&client.verb("start", &id, &id).await, 204)
    }

    async fn keeper_faults(&self, rng: &mut SeededRng) {
        for _ in 0..rng.below(6) {
            sleep(millis(rng, 8000)).await;
            let number = self.some_host(rng);
            match rng.below(5) {
                0 => {
                    let host = &self.world().hosts[number];
                    host.note("is cut off from other hosts");
                    self.keepers.lock().isolated.insert(host.name.clone());
                }
                _ => self.keepers.lock().inject(number, one_of(rng, &FAULTS)),
            }
            let longest = one_of(rng, &[5000, 30_000]);
            sleep(millis(rng, longest)).await;
            self.keepers.lock().heal();
        }
    }

    /// Damages the copy and unmounts the volume. Each of these faults takes effect only on one host, and only while its
    /// keeper works, so few of those that [`Self::keeper_faults`] draws do.
    async fn storage_faults(&self, rng: &mut SeededRng) {
        let [primary, standby] = self.hosts();
        for (host, fault) in [
            (standby, Fault::DamagedCopy),
            (primary, Fault::UnmountedVolume),
        ] {
            if let Some(host) = host {
                self.keepers.lock().inject(host, fault);
            }
        }
        sleep(Duration::from_secs(5) + millis(rng, 15_000)).await;
        self.keepers.lock().heal();
    }

    /// Takes hosts away for long enough that the volume may fail over.
    async fn host_faults(&self, rng: &mut SeededRng) {
        for _ in 0..rng.below(4) {
            self.wait(rng).await;
            let host = &self.world().hosts[self.some_host(rng)];
            match rng.below(2) {
                0 => host.power_off(),
                _ => host.cut(true),
            }
            sleep(Duration::from_secs(5) + millis(rng, 25_000)).await;
            host.boot();
        }
    }

    /// Moves the volume, often to its standby, or promotes its copy.
    async fn operate(&self, rng: &mut SeededRng) {
        for _ in 0..2 + rng.below(5) {
            self.wait(rng).await;
            let any = self.any_host(rng);
            let standby = self.hosts()[1].unwrap_or(any);
            let node = &self.world().hosts[one_of(rng, &[standby, any])].name;
            let (verb, body) = match rng.below(4) {
                0 if self.kind != Kind::Unfenced => ("promote", json!({})),
                _ => ("move", json!({ "Node": node })),
            };
            if verb == "promote" {
                // An operator accepts any loss.
                self.keepers.lock().max_loss = None;
            }
            let path = format!("/flotilla/v1/volumes/{VOLUME}/{verb}");
            let response = self.client.send(Method::POST, &path, body.clone()).await;
            let what = format!("operator: {verb} {VOLUME} {body}: {}", response.summary());
            self.world().steps.print(what);
        }
    }

    /// Waits for a while. Half of the waits then last until a moment at which the volume is most at risk.
    async fn wait(&self, rng: &mut SeededRng) {
        sleep(millis(rng, 8000)).await;
        if rng.below(2) == 0 {
            until(Duration::from_secs(10), || {
                self.keepers.lock().is_vulnerable()
            })
            .await;
            sleep(millis(rng, 800)).await;
        }
    }

    /// Returns the number of a host: mostly the volume's, or its standby.
    fn some_host(&self, rng: &mut SeededRng) -> usize {
        let any = self.any_host(rng);
        let [primary, standby] = self.hosts().map(|it| it.unwrap_or(any));
        one_of(rng, &[primary, primary, primary, standby, any])
    }

    fn any_host(&self, rng: &mut SeededRng) -> usize {
        one_of(rng, &Vec::from_iter(0..self.world().hosts.len()))
    }

    /// Returns the numbers of the volume's host and of its standby.
    fn hosts(&self) -> [Option<usize>; 2] {
        let seen = self.world().seen();
        let volume = seen.volume(VOLUME);
        let standby = volume.and_then(|it| Some(it.protection.standby?.node));
        [volume.and_then(|it| it.location.bound()), standby].map(|node| {
            let name = node_name(&seen, node?);
            self.world().hosts.iter().position(|it| it.name == name)
        })
    }

    fn world(&self) -> &World {
        &self.client.world
    }
}

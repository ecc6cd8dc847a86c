//! A user that performs random operations.
//!
//! **Invariant**: every choice derives from the seed.

mod services;

use std::time::Duration;

use futures_util::future::join;
use raft_store::sim::SeededRng;

use crate::client::{Client, ContainerOptions};
use crate::focus::{self, Focus, Subject};
use crate::isolation::names::is_reserved;
use crate::seed::millis;

/// The names that clients give to containers: few, so that they collide.
pub(super) const NAMES: [&str; 4] = ["web", "db", "cache", "job"];
/// The names of networks.
pub(super) const NETWORKS: [&str; 2] = ["front", "back"];
/// The names of volumes.
pub(super) const VOLUMES: [&str; 2] = ["data", "logs"];
/// The host ports that containers publish.
pub(super) const PORTS: [u16; 2] = [8080, 8081];
/// Images that some engines have initially. These tags never move.
pub(super) const IMAGES: [&str; 2] = ["app:1", "app:2"];
/// The tag that users move between those images, or remove.
const TAG: &str = "app:now";
/// The actions with a lower number are about containers.
const CONTAINER_ACTIONS: u64 = 16;

/// A generator of random operations.
pub(super) struct User {
    client: Client,
    rng: SeededRng,
    /// The IDs of this user's acknowledged containers.
    containers: Vec<String>,
    /// True if the user also works with services.
    has_services: bool,
    /// True if every container joins a network.
    has_networks: bool,
    /// The focus of the seed.
    focus: Option<Focus>,
}

impl User {
    pub(super) fn new(
        client: Client,
        rng: SeededRng,
        has_services: bool,
        has_networks: bool,
    ) -> Self {
        Self {
            client,
            rng,
            containers: Vec::new(),
            has_services,
            has_networks,
            focus: None,
        }
    }

    /// Restricts the user to the subject and names of a focus.
    pub(super) fn with_focus(self, focus: Option<Focus>) -> Self {
        Self { focus, ..self }
    }

    fn is_about(&self, subject: Subject) -> bool {
        self.focus.is_some_and(|focus| focus.subject == subject)
    }

    /// Carries out between 4 and 13 actions for each round.
    pub(super) async fn run(mut self, rounds: u64) {
        // Services cause background work, so fewer actions take the same time.
        let most = if self.has_services { 6 } else { 10 };
        for _ in 0..rounds * (4 + self.rng.below(most)) {
            self.until_served().await;
            self.act().await;
            if self.rng.below(2) == 0 {
                let name = self.name();
                self.client.look_up(&name).await;
            }
            tokio::time::sleep(millis(&mut self.rng, 800)).await;
        }
    }

    /// Competes with other users for the memory of one node, which fits two or three such containers.
    pub(super) async fn compete(mut self) {
        for _ in 0..5 {
            self.until_served().await;
            let options = ContainerOptions {
                memory_gib: self.one_of(&[3, 6, 9]),
                seconds: 1000.0,
                ..ContainerOptions::default()
            };
            let (_, created) = self.client.create(&options).await;
            tokio::time::sleep(millis(&mut self.rng, 4000)).await;
            if let Some(id) = created {
                self.until_served().await;
                self.client.remove(&id, &id, true).await;
            }
        }
    }

    async fn until_served(&self) {
        // Without a manager there is nothing to do.
        while !self.client.world.serves() && self.client.world.fatal_error().is_none() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn act(&mut self) {
        let Some(focus) = self.focus else {
            let kinds = if self.has_services { 40 } else { 26 };
            let kind = self.rng.below(kinds);
            return self.act_on(kind).await;
        };
        let is_for_subject = self.rng.below(5) < 2;
        match focus.subject {
            Subject::Networks if is_for_subject => self.use_a_network().await,
            Subject::Volumes if is_for_subject => self.use_a_volume().await,
            Subject::Images if is_for_subject => self.use_an_image().await,
            Subject::Services if self.rng.below(5) > 0 => self.use_a_service().await,
            _ => {
                let kind = self.rng.below(CONTAINER_ACTIONS);
                self.act_on(kind).await;
            }
        }
    }

    async fn act_on(&mut self, kind: u64) {
        match kind {
            0..5 => self.create().await,
            5 => self.run_once().await,
            6..8 => {
                if let Some(id) = self.pick().await {
                    self.client.verb("start", &id, &id).await;
                }
            }
            8..10 => {
                if let Some(id) = self.pick().await {
                    self.client.verb("stop", &id, &id).await;
                }
            }
            10..13 => {
                if let Some(id) = self.pick().await {
                    let force = self.rng.below(3) > 0;
                    self.client.remove(&id, &id, force).await;
                }
            }
            13 => {
                if let Some(id) = self.pick().await {
                    let name = self.name();
                    self.client.rename(&id, &id, &name).await;
                }
            }
            14 => {
                if let Some(id) = self.pick().await {
                    let cpus = self.cpus();
                    self.client.update(&id, cpus).await;
                }
            }
            15 => {
                if let Some(id) = self.pick().await {
                    self.client.inspect(&id).await;
                }
            }
            CONTAINER_ACTIONS..21 => self.use_a_network().await,
            21..24 => self.use_a_volume().await,
            24..26 => self.use_an_image().await,
            _ => self.use_a_service().await,
        }
    }

    async fn use_a_network(&mut self) {
        let network = self.one_name(&NETWORKS);
        match self.rng.below(6) {
            0..2 => drop(self.client.create_network(network).await),
            2 => drop(self.client.remove_network(network).await),
            3..5 => {
                if let Some(id) = self.pick().await {
                    self.client.connect(network, &id).await;
                }
            }
            _ => {
                if let Some(id) = self.pick().await {
                    let force = self.rng.below(2) == 0;
                    self.client.disconnect(network, &id, &id, force).await;
                }
            }
        }
    }

    async fn use_a_volume(&mut self) {
        let volume = self.one_name(&VOLUMES);
        if self.rng.below(2) == 0 {
            self.client.create_volume(volume).await;
        } else {
            let force = self.rng.below(2) == 0;
            self.client.remove_volume(volume, force).await;
        }
    }

    async fn use_an_image(&mut self) {
        if self.rng.below(4) == 0 {
            let force = self.rng.below(2) == 0;
            self.client.remove_image(TAG, force).await;
            return;
        }
        let source = self.one_of(&IMAGES);
        if let Some(image) = self.client.find_image(source).await {
            self.client.tag(source, &image, TAG).await;
        }
    }

    async fn create(&mut self) {
        let restarts = self.rng.below(if self.focus.is_some() { 2 } else { 3 }) == 0;
        let long = restarts || self.rng.below(4) > 0;
        let mut networks = self.some_of(&NETWORKS, Subject::Networks);
        if self.has_networks && networks.is_empty() {
            networks = vec![self.one_name(&NETWORKS).to_owned()];
        }
        let mut ports = match self.rng.below(6) {
            0 => vec![0],
            1 => vec![self.one_of(&PORTS)],
            _ => Vec::new(),
        };
        if self.rng.below(8) == 0
            && let Some(other) = self.pick().await
        {
            networks = vec![format!("container:{other}")];
            ports.clear();
        }
        let options = ContainerOptions {
            name: (self.rng.below(8) > 0).then(|| self.name()),
            seconds: if long { 1000.0 } else { 0.5 },
            auto_remove: !restarts && self.rng.below(6) == 0,
            restarts,
            exclusive: restarts && self.rng.below(3) == 0,
            leaves_data: restarts && self.rng.below(3) == 0,
            cpus: self.cpus(),
            memory_gib: 0,
            gpus: self.one_of(&[0, 0, 0, 1, 2]),
            networks,
            volumes: self.some_of(&VOLUMES, Subject::Volumes),
            ports,
            image: match self.rng.below(8) {
                0 => Some(self.one_of(&IMAGES).to_owned()),
                1 => Some(TAG.to_owned()),
                2..7 if self.is_about(Subject::Images) => Some(TAG.to_owned()),
                _ => None,
            },
            ..ContainerOptions::default()
        };
        let (_, created) = self.client.create(&options).await;
        if let Some(id) = created {
            self.check_listed(&id).await;
            if self.rng.below(5) > 0 {
                self.client.verb("start", &id, &id).await;
            }
            self.containers.push(id);
        }
    }

    /// Checks that an acknowledged container is listed, unless its node is lost or it is already removed.
    async fn check_listed(&self, id: &str) {
        let world = &self.client.world;
        let Some(listed) = self.client.list().await else {
            return;
        };
        let mut is_listed = listed
            .iter()
            .any(|(listed, _)| world.first_id(listed) == world.first_id(id));
        if !is_listed && world.managers() > 1 {
            // Another manager's list may lag, but an inspect must find the container immediately.
            is_listed = !self.client.inspect(id).await.is(404);
        }
        let exists = world.contents().into_iter().find_map(|engine| {
            let has_it = engine.containers.iter().any(|container| container.id == id);
            has_it.then_some(engine.node)
        });
        if let Some(node) = exists.filter(|node| !is_listed && world.is_ready(node)) {
            let what = format!("{id} was created on {node}, which is ready, and is not listed");
            world.steps.record_violation(what);
        }
    }

    /// `docker run --rm`, twice in a row under one name.
    async fn run_once(&mut self) {
        let options = ContainerOptions {
            name: Some(self.name()),
            seconds: 0.2,
            auto_remove: true,
            ..ContainerOptions::default()
        };
        for _ in 0..2 {
            let (_, Some(id)) = self.client.create(&options).await else {
                return;
            };
            let waiting = self.client.wait_removed(&id);
            let starting = self.client.verb("start", &id, &id);
            let waiting = tokio::time::timeout(Duration::from_secs(20), waiting);
            let (_gone_or_not, _started_or_not) = join(waiting, starting).await;
        }
    }

    /// Picks a container: usually one of the user's own, otherwise any listed one.
    async fn pick(&mut self) -> Option<String> {
        if self.rng.below(3) > 0 && !self.containers.is_empty() {
            let number = self.rng.below(self.containers.len() as u64);
            let id = self.containers.get(usize::try_from(number).ok()?)?;
            return Some(id.clone());
        }
        let mut listed = self.client.list().await?;
        // Skip task containers: the cluster removes them without an entry in the history.
        listed.retain(|(_, name)| !name.contains('.') && !is_reserved(name));
        let number = self.rng.below(listed.len().max(1) as u64);
        let (id, _) = listed.get(usize::try_from(number).ok()?)?;
        Some(id.clone())
    }

    fn name(&mut self) -> String {
        self.one_name(&NAMES).to_owned()
    }

    fn cpus(&mut self) -> f64 {
        self.one_of(&[0.0, 0.5, 1.0])
    }

    /// Picks zero (most likely), one or both names. For the focused subject, usually picks the focused name.
    fn some_of(&mut self, names: &[&'static str; 2], subject: Subject) -> Vec<String> {
        let some = match self.rng.below(8) {
            0..6 if self.is_about(subject) => &[self.one_name(names)],
            0..4 => &names[..0],
            4..6 => &names[..1],
            6 => &names[1..],
            _ => &names[..],
        };
        some.iter().map(|name| (*name).to_owned()).collect()
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        focus::one_of(&mut self.rng, all)
    }

    /// Picks a name, from a smaller subset if there is a focus.
    fn one_name(&mut self, all: &[&'static str]) -> &'static str {
        match self.focus {
            Some(focus) => self.one_of(&all[focus.names(all.len())]),
            None => self.one_of(all),
        }
    }
}

//! Random service operations.
//!
//! **Invariant**: no task requests more than a node can provide, so each can eventually run.

use std::time::Duration;

use super::{IMAGES, PORTS, User};
use crate::client::{ServiceMode, ServiceOptions};

/// The service names: few, so that they collide. The name determines the mode, which updates cannot change.
const SERVICES: [&str; 7] = ["api", "api", "web", "db", "log", "batch", "tidy"];

impl User {
    pub(super) async fn use_a_service(&mut self) {
        let name = self.one_name(&SERVICES);
        if self.client.find_service(name).await.is_none() {
            return self.create_service(name).await;
        }
        match self.rng.below(12) {
            0..4 => {
                let options = self.service(name);
                self.client.update_service(&options).await;
            }
            4..7 => {
                let replicas = self.rng.below(4);
                self.client.scale_service(name, replicas).await;
            }
            7 => drop(self.client.roll_back_service(name).await),
            8..10 => drop(self.client.remove_service(name).await),
            10 => self.disrupt_task().await,
            _ if self.rng.below(4) == 0 => drop(self.client.leave_swarm().await),
            _ => {}
        }
    }

    async fn create_service(&mut self, name: &str) {
        let options = self.service(name);
        if self.client.create_service(&options).await.is(503) {
            let history = self.one_of(&[0, 1, 5]);
            self.client.init_swarm(history).await;
            self.client.create_service(&options).await;
        }
    }

    /// Stops or removes a task's container, bypassing the service API.
    async fn disrupt_task(&mut self) {
        let listed = self.client.list().await.unwrap_or_default();
        let is_task =
            |name: &str| name.contains('.') && !name.contains(crate::client::COMPOSE_PROJECT);
        let Some((id, _)) = listed.into_iter().find(|(_, name)| is_task(name)) else {
            return;
        };
        match self.rng.below(2) {
            0 => drop(self.client.verb("stop", &id, &id).await),
            _ => drop(self.client.remove(&id, &id, true).await),
        }
    }

    fn service(&mut self, name: &str) -> ServiceOptions {
        let kind = match name {
            "log" => ServiceMode::Global,
            "tidy" => ServiceMode::GlobalJob,
            "batch" => ServiceMode::Job(1 + self.rng.below(2), 1 + self.rng.below(3)),
            _ => ServiceMode::Replicas(1 + self.rng.below(3)),
        };
        let is_job = matches!(kind, ServiceMode::Job(..) | ServiceMode::GlobalJob);
        let ends = is_job || self.rng.below(6) == 0;
        // One service is always exclusive. Updates add the label to the others and remove it again.
        let exclusive = name == "db" || self.rng.below(8) == 0;
        ServiceOptions {
            kind,
            exclusive,
            image: match self.rng.below(6) {
                0 => self.one_of(&IMAGES).to_owned(),
                _ => "busybox".to_owned(),
            },
            seconds: if ends {
                self.one_of(&[0.5, 4.0])
            } else {
                1000.0
            },
            fails: ends && self.rng.below(3) == 0,
            healthy: self.one_of(&[None, None, None, Some(true), Some(true), Some(false)]),
            cpus: self.cpus(),
            port: (self.rng.below(8) == 0).then(|| self.one_of(&PORTS)),
            restart: self
                .one_of(&["any", "any", "on-failure", "none"])
                .to_owned(),
            restart_delay: Duration::from_secs(self.rng.below(4)),
            attempts: self.one_of(&[0, 0, 1, 3]),
            order: match exclusive {
                true => "stop-first".to_owned(),
                false => self.one_of(&["stop-first", "start-first"]).to_owned(),
            },
            parallelism: self.rng.below(3),
            delay: Duration::from_secs(self.rng.below(2)),
            on_failure: self.one_of(&["pause", "continue", "rollback"]).to_owned(),
            ..ServiceOptions::new(name)
        }
    }
}

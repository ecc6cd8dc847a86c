//! Compose deploys good and broken releases of a site with a route, and of a worker. It may be killed or stall after any request.
//! Between its runs, an operator sometimes rolls the project back.
//!
//! **Invariant**: in the end, all containers run one good version: the last one that `up` or a rollback confirmed, or one that
//! was tried since.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_model::admin_api::RollbackRequest;
use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::rollouts::{self, Outcome};
use super::{Phase, Workload};
use crate::agents::require;
use crate::client::{Behaviour, COMPOSE_PROJECT, Client, Compose, Interruption, Release};
use crate::faults::Effect;
use crate::focus::one_of;
use crate::seed::{eventually, millis, serving};
use crate::snapshot::deploys::{replicas, routed};

/// The number of requests in an `up` that replaces all containers.
const REQUESTS: u64 = 17;
/// The time within which every ingress has the routes of a deploy, without faults.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(5);
/// The time within which the old containers are gone after an `up` that mixes creates and starts. They stay for 3 seconds.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time within which a rollback has ended whose response was lost.
const ROLLBACK_TIMEOUT: Duration = Duration::from_mins(15);
const LAST_VERSION: u64 = 100;

pub(super) struct Deploys {
    client: Client,
    /// The versions that may run in the end.
    acceptable: RefCell<BTreeSet<u64>>,
    /// The good versions so far.
    good: RefCell<BTreeSet<u64>>,
    /// True if the site gets a volume. Its new version then stays once it is healthy, whatever becomes of the worker's.
    has_data: Cell<bool>,
}

impl Deploys {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            acceptable: RefCell::default(),
            good: RefCell::default(),
            has_data: Cell::new(false),
        }
    }

    async fn up(&self, release: Release, interruption: Option<Interruption>) -> Result<(), String> {
        let steps = &self.client.world.steps;
        let release = Release {
            prints: true,
            worker: release.worker.or(Some(Behaviour::Healthy)),
            ..release
        };
        steps.note(format!("compose: up {release:?} {interruption:?}"));
        let outcome = Compose::new(&self.client, interruption).up(release).await;
        let mut acceptable = self.acceptable.borrow_mut();
        if outcome.is_ok() {
            acceptable.clear();
        }
        let is_good = |it| matches!(it, Behaviour::Healthy | Behaviour::Unchecked);
        let has_good_worker = release.worker.is_none_or(is_good);
        if outcome.is_ok() && !(is_good(release.behaviour) && has_good_worker) {
            steps.record_violation(format!("up has confirmed {release:?}"));
        }
        if is_good(release.behaviour) && (has_good_worker || release.has_volume) {
            acceptable.insert(release.version);
            self.good.borrow_mut().insert(release.version);
        }
        outcome
    }

    /// Rolls the project back, and waits until that has ended. Returns `None` if the dry run has failed.
    async fn roll_back(&self, request: RollbackRequest) -> Result<Option<Outcome>, String> {
        let client = &self.client;
        let world = &self.client.world;
        let Some((request, version)) =
            rollouts::plan_rollback(client, COMPOSE_PROJECT, request).await
        else {
            return Ok(None);
        };
        let plan = client.roll_back(COMPOSE_PROJECT, &request).await;
        let outcome = rollouts::outcome(client, COMPOSE_PROJECT, plan).await?;
        match outcome {
            Outcome::Succeeded => drop(self.acceptable.replace([version].into())),
            // As in an `up`, a request that has failed may have completed the update.
            Outcome::Failed(_) | Outcome::Unknown(_) => {
                self.acceptable.borrow_mut().insert(version);
            }
            Outcome::Refused(_) => {}
        }
        let has_ended = || {
            world.fatal_error().is_some()
                || (world.serves() && world.seen().rollouts().all(|(project, _)| project.is_stack))
        };
        eventually(ROLLBACK_TIMEOUT, || {
            require(has_ended(), "a rollback does not end")
        })
        .await?;
        Ok(Some(outcome))
    }

    fn check_saved_replicas(&self) -> Result<(), String> {
        let seen = self.client.world.seen();
        let histories = seen.histories_named(COMPOSE_PROJECT);
        for revision in histories.flat_map(|(_, history)| &history.revisions) {
            let services = revision.services.values();
            let names = Vec::from_iter(services.flat_map(|service| &service.containers));
            let violation = format!("revision {} has {names:?}", revision.number);
            require(names.len() == 3, &violation)?;
        }
        Ok(())
    }

    fn check_whole(&self) -> Result<(), String> {
        let found = replicas(&self.client.world);
        let acceptable = self.acceptable.borrow();
        let bound = found.iter().take(if self.has_data.get() { 2 } else { 3 });
        let versions: BTreeSet<_> = bound.map(|replica| replica.version).collect();
        let names = ["site-1", "site-2", "worker-1"].map(|it| format!("{COMPOSE_PROJECT}-{it}"));
        let is_whole = found.iter().map(|replica| &replica.name).eq(&names)
            && found.iter().all(|replica| replica.is_running)
            && versions.len() == 1
            && versions.is_subset(&acceptable);
        require(
            is_whole,
            &format!("{found:?} is not one of the versions {acceptable:?}"),
        )?;
        let ids: BTreeSet<_> = found
            .into_iter()
            .take(2)
            .map(|replica| replica.id)
            .collect();
        let routed = routed(&self.client.world);
        require(
            routed.iter().all(|backends| *backends == ids),
            &format!("{routed:?} get the clients of {ids:?}"),
        )?;
        require(
            !self.client.world.seen().has_deploys(),
            "a deploy has not ended",
        )
    }
}

impl Workload for Deploys {
    /// Few deploys succeed during faults, and a rollback needs two revisions.
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async {
            self.up(Release::new(0), None).await?;
            self.up(Release::new(1), None).await
        })
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        use Behaviour::{Exits, Healthy, Unchecked, Unhealthy};
        Box::pin(async move {
            let has_volume = rng.below(3) == 0;
            self.has_data.set(has_volume);
            let faults = &self.client.world.steps.faults;
            for version in 2..4 + rng.below(4) {
                sleep(millis(&mut rng, 4000)).await;
                serving(&self.client.world).await;
                let behaviour = one_of(&mut rng, &[Healthy, Healthy, Unchecked, Unhealthy, Exits]);
                let worker = one_of(&mut rng, &[Healthy, Healthy, Healthy, Unchecked, Unhealthy]);
                let interruption = match rng.below(8) {
                    0 | 1 => Some(Interruption::Killed(rng.below(REQUESTS))),
                    2 => Some(Interruption::Stalled(
                        rng.below(REQUESTS),
                        millis(&mut rng, 30_000),
                    )),
                    _ => None,
                };
                match self
                    .up(
                        Release {
                            behaviour,
                            has_volume,
                            worker: Some(worker),
                            ..Release::new(version)
                        },
                        interruption,
                    )
                    .await
                {
                    Ok(()) => faults.count(Effect::Deployed),
                    Err(error) if error.contains("rolled back") => faults.count(Effect::RolledBack),
                    Err(_) => {}
                }
                if rng.below(3) == 0 {
                    sleep(millis(&mut rng, 8000)).await;
                    serving(&self.client.world).await;
                    let outcome = self.roll_back(rollouts::draw_rollback(&mut rng)).await?;
                    if outcome == Some(Outcome::Succeeded) {
                        faults.count(Effect::RestoredProject);
                    }
                }
            }
            Ok(())
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            self.check_whole()?;
            self.up(Release::new(LAST_VERSION), None).await?;
            eventually(ROUTING_TIMEOUT, || self.check_whole()).await?;
            let last = Release {
                is_mixed: true,
                ..Release::new(LAST_VERSION + 1)
            };
            self.up(last, None).await?;
            eventually(CLEANUP_TIMEOUT, || self.check_whole()).await?;
            self.check_saved_replicas()?;
            let good = self.good.borrow().clone();
            rollouts::check_revisions(&self.client, COMPOSE_PROJECT, &good).await
        })
    }
}

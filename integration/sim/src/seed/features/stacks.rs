//! An operator deploys good and broken releases of a stack with a pre-deploy command, and rolls it back.
//!
//! **Invariant**: in the end, all services run one good release, which agrees with the reported outcomes. No task of a release
//! starts before its command has succeeded, except in a new service without a command.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fake_engine::checker::Action;
use fake_engine::checker::services::ServiceAction;
use flotilla_model::admin_api::{RollbackRequest, RolloutPlan};
use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::rollouts::{self, Outcome};
use super::{Phase, Workload, enable_services};
use crate::agents::require;
use crate::client::{Client, Reply, ServiceMode, ServiceOptions, Stack};
use crate::faults::Effect;
use crate::focus::one_of;
use crate::seed::{eventually, millis, serving};
use crate::snapshot::releases;

const STACK: &str = "ops-stack";
/// The service with the command.
const SITE: &str = "site";
const LAST_RELEASE: u64 = 100;
/// The time within which the replaced tasks have stopped after a rollout, without faults.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What is wrong with a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    FailingCommand,
    UnhealthySite,
    CrashingWorker,
}

/// One version of the stack's file.
#[derive(Debug, Clone, Copy)]
struct Release {
    number: u64,
    defect: Option<Defect>,
    order: &'static str,
    on_failure: &'static str,
    timeout_seconds: Option<u32>,
}

pub(super) struct Stacks {
    client: Client,
    /// The releases that may run in the end.
    acceptable: RefCell<BTreeSet<u64>>,
    /// The releases that may have been deployed at any time.
    deployed: RefCell<BTreeSet<u64>>,
}

impl Stacks {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            acceptable: RefCell::default(),
            deployed: RefCell::default(),
        }
    }

    async fn begin(&self, release: Release) -> Result<RolloutPlan, Reply> {
        let steps = &self.client.world.steps;
        steps.note(format!("{STACK}: deploy {release:?}"));
        self.client.deploy_stack(&release.stack()).await
    }

    async fn deploy_and_wait(&self, release: Release) -> Result<Outcome, String> {
        let plan = self.begin(release).await;
        let outcome = rollouts::outcome(&self.client, STACK, plan).await?;
        if release.defect.is_none() {
            self.note(release.number, &outcome);
        } else if outcome == Outcome::Succeeded {
            return Err(format!("the deploy of {release:?} has succeeded"));
        }
        Ok(outcome)
    }

    /// Returns `None` if the dry run has failed.
    async fn roll_back(&self, request: RollbackRequest) -> Result<Option<Outcome>, String> {
        let client = &self.client;
        let Some((request, release)) = rollouts::plan_rollback(client, STACK, request).await else {
            return Ok(None);
        };
        let is_known = self.deployed.borrow().contains(&release);
        require(is_known, &format!("release {release} has a revision"))?;
        let plan = client.roll_back(STACK, &request).await;
        let outcome = rollouts::outcome(client, STACK, plan).await?;
        self.note(release, &outcome);
        Ok(Some(outcome))
    }

    /// Notes the outcome of a rollout to a good release.
    fn note(&self, release: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Succeeded => self.acceptable.borrow_mut().clear(),
            Outcome::Unknown(_) => {}
            Outcome::Failed(_) | Outcome::Refused(_) => return,
        }
        self.acceptable.borrow_mut().insert(release);
        self.deployed.borrow_mut().insert(release);
    }

    /// Deploys a good release while there are no faults.
    async fn deploy_good(&self, number: u64) -> Result<(), String> {
        enable_services(&self.client).await?;
        let outcome = self.deploy_and_wait(Release::good(number)).await?;
        require(
            outcome == Outcome::Succeeded,
            &format!("release {number}: {outcome:?}"),
        )?;
        eventually(STOP_TIMEOUT, || self.check_whole()).await
    }

    fn check_whole(&self) -> Result<(), String> {
        let world = &self.client.world;
        let acceptable = self.acceptable.borrow();
        let seen = world.seen();
        let services = seen.services_by_name_prefix(format!("{STACK}_"));
        let found = BTreeMap::from_iter(services.map(|service| {
            let release = releases::release_in(&service.spec.text);
            (
                service.name.clone(),
                (release, releases::running(world, service)),
            )
        }));
        let whole = |release: u64| {
            BTreeMap::from_iter(replicas(release).map(|(name, count)| {
                let running = Vec::from_iter((0..count).map(|_| release));
                (format!("{STACK}_{name}"), (Some(release), running))
            }))
        };
        // Leaving the swarm removes all services.
        let may_have_left = || {
            let mut history = world.history.all().into_iter();
            history.any(|it| matches!(it.action, Action::Service(ServiceAction::Leave)))
        };
        require(
            acceptable.iter().any(|release| found == whole(*release))
                || (found.is_empty() && may_have_left()),
            &format!("{found:?} is not one of the releases {acceptable:?}"),
        )
    }

    /// Checks that each command has run in one container, and has succeeded before the tasks of its release started.
    fn check_commands(&self) -> Result<(), String> {
        let runs = releases::runs(&self.client.world);
        for run in runs.iter().filter(|run| run.service.starts_with(STACK)) {
            let mut commands = runs
                .iter()
                .filter(|other| other.is_command() && other.release == run.release);
            if run.is_command() {
                let is_only = commands.all(|other| other.container == run.container);
                require(
                    is_only,
                    &format!("the command of release {} ran twice", run.release),
                )?;
                continue;
            }
            let first = runs.iter().find(|other| other.service_id == run.service_id);
            let is_new = first.is_some_and(|first| first.release == run.release);
            require(
                commands.any(|command| command.succeeded.is_some_and(|at| at <= run.started))
                    || (is_new && !run.service.ends_with(SITE)),
                &format!("{run:?} has started before its command had succeeded"),
            )?;
        }
        Ok(())
    }
}

impl Workload for Stacks {
    fn deploy(&self) -> Phase<'_> {
        Box::pin(self.deploy_good(1))
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            let faults = &self.client.world.steps.faults;
            for number in 2..4 + rng.below(3) {
                sleep(millis(&mut rng, 4000)).await;
                serving(&self.client.world).await;
                let release = Release::draw(number, &mut rng);
                if rng.below(6) == 0 {
                    // The client does not wait, so its next request may meet this rollout.
                    drop(self.begin(release).await);
                    if release.defect.is_none() {
                        self.note(number, &Outcome::Unknown("detached".to_owned()));
                    }
                    continue;
                }
                match self.deploy_and_wait(release).await? {
                    Outcome::Succeeded => faults.count(Effect::DeployedStack),
                    Outcome::Failed(_) => faults.count(Effect::RevertedStack),
                    Outcome::Refused(_) | Outcome::Unknown(_) => {}
                }
                if rng.below(3) == 0
                    && self.roll_back(rollouts::draw_rollback(&mut rng)).await?
                        == Some(Outcome::Succeeded)
                {
                    faults.count(Effect::RestoredStack);
                }
            }
            Ok(())
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(async {
            self.check_whole()?;
            self.deploy_good(LAST_RELEASE).await?;
            self.check_commands()?;
            let deployed = self.deployed.borrow().clone();
            rollouts::check_revisions(&self.client, STACK, &deployed).await
        })
    }
}

impl Release {
    const fn good(number: u64) -> Self {
        Self {
            number,
            defect: None,
            order: "start-first",
            on_failure: "pause",
            timeout_seconds: None,
        }
    }

    fn draw(number: u64, rng: &mut SeededRng) -> Self {
        use Defect::{CrashingWorker, FailingCommand, UnhealthySite};
        let defect = one_of(rng, &[FailingCommand, UnhealthySite, CrashingWorker]);
        Self {
            number,
            defect: (rng.below(5) < 2).then_some(defect),
            order: one_of(rng, &["start-first", "stop-first"]),
            on_failure: one_of(rng, &["pause", "pause", "rollback", "continue"]),
            timeout_seconds: rollouts::timeout_seconds(rng),
        }
    }

    fn stack(self) -> Stack {
        let has = |defect| self.defect == Some(defect);
        let service = |(name, count)| {
            let mut options = ServiceOptions {
                kind: ServiceMode::Replicas(count),
                seconds: 100_000.0,
                release: Some(self.number),
                order: self.order.to_owned(),
                on_failure: self.on_failure.to_owned(),
                ..ServiceOptions::new(name)
            };
            if name == SITE {
                options.healthy = Some(!has(Defect::UnhealthySite));
                let program = if has(Defect::FailingCommand) {
                    "fail"
                } else {
                    "sleep"
                };
                options.set_pre_deploy(program, "2");
            } else if name == "worker" && has(Defect::CrashingWorker) {
                // Without a health check, a task whose exit event is lost seems to run.
                options.fails = true;
                options.seconds = 0.5;
                options.healthy = Some(false);
            }
            options
        };
        Stack {
            name: STACK.to_owned(),
            services: replicas(self.number).map(service).collect(),
            prunes: true,
            timeout_seconds: self.timeout_seconds,
            ..Stack::default()
        }
    }
}

/// Returns the services of a release, each with its number of replicas. Every third release has one more service.
fn replicas(release: u64) -> impl Iterator<Item = (&'static str, u64)> {
    let extra = release.is_multiple_of(3).then_some(("extra", 1));
    [(SITE, 2), ("worker", 1 + release % 2)]
        .into_iter()
        .chain(extra)
}

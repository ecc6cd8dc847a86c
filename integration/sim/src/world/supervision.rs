//! Crashes managers, damages their disks, and starts them again.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Process;
use raft_store::sim::SimulatedFile;

use super::machine::Machine;
use super::startup::ManagerError;
use super::{World, lock};
use crate::faults::Effect;
use crate::steps::{Crash, Incarnation};

impl World {
    /// Runs the managers and restarts them after crashes, until a log is rejected.
    pub(crate) async fn supervise(self: Arc<Self>) {
        let all = (0..self.machines.len()).map(|number| self.supervise_one(number));
        futures_util::future::join_all(all).await;
    }

    async fn supervise_one(self: &Arc<Self>, number: usize) {
        let machine = &self.machines[number];
        while self.lock().fatal_error.is_none() {
            // A manager cannot start on a full disk or without power.
            while !machine.can_start() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let incarnation = Arc::<Incarnation>::default();
            let process = Process::with_skew(self.skew(number));
            self.steps.register(number, &incarnation);
            self.prepare(number, &incarnation);
            let world = Arc::clone(self);
            let current = Arc::clone(&incarnation);
            let inner = process.clone();
            process.spawn(async move {
                if let Err(reason) = world.run_manager(number, &current, inner).await
                    && !current.is_over()
                {
                    world.record_failure(number, reason);
                    current.end();
                }
            });
            incarnation.until_over().await;
            lock(&machine.state).server = None;
            process.kill().await;
            lock(&machine.state).store = None;
            self.note_panics(&process);
            let Some(crash) = self.steps.crashed(number) else {
                continue;
            };
            self.lock().crashes += 1;
            self.steps.faults.count(match crash {
                Crash::Kill => Effect::KilledManager,
                Crash::PowerLoss => Effect::ManagerPowerLoss,
            });
            let name = self.name_of(number);
            self.steps.print(format!("{name} {}", crash.as_str()));
            if crash == Crash::PowerLoss {
                self.lose_power(machine);
            }
            let downtime = self.lock().downtime;
            tokio::time::sleep(downtime).await;
        }
    }

    /// Prepares a machine for the next incarnation. A retired manager is replaced by a new one with an empty disk.
    fn prepare(&self, number: usize, incarnation: &Arc<Incarnation>) {
        let machine = &self.machines[number];
        let mut state = lock(&machine.state);
        state.incarnation = Arc::clone(incarnation);
        if std::mem::take(&mut state.is_retired) {
            state.file = None;
            state.is_reused = true;
            self.steps.faults.count(Effect::ReplacedManager);
            *lock(&machine.member) = ManagerId::from_bytes(clock::random_bytes());
            self.steps
                .print(format!("{} is a new one", self.name_of(number)));
        }
    }

    /// Marks a manager for replacement once its current incarnation ends. Returns that incarnation.
    pub(crate) fn retire(&self, number: usize) -> Arc<Incarnation> {
        let mut state = lock(&self.machines[number].state);
        state.is_retired = true;
        Arc::clone(&state.incarnation)
    }

    pub(super) fn is_founder(&self, number: usize) -> bool {
        number == 0 && !lock(&self.machines[number].state).is_reused
    }

    /// Returns a manager's name in the output.
    pub(super) fn name_of(&self, number: usize) -> String {
        match self.machines.len() {
            1 => "manager".to_owned(),
            _ => format!("manager {}", number + 1),
        }
    }

    /// Returns the number of manager crashes.
    pub(crate) fn crashes(&self) -> u64 {
        self.lock().crashes
    }

    /// Returns the error that stopped the managers permanently, such as a corrupt log.
    pub(crate) fn fatal_error(&self) -> Option<String> {
        self.lock().fatal_error.clone()
    }

    /// Kills the first manager now.
    pub(crate) fn crash(&self, crash: Crash) {
        self.steps.crash_at(0, crash, 0);
        self.steps.take("the end");
    }

    /// Returns the error of a manager's clock.
    pub(crate) fn skew(&self, number: usize) -> clock::Skew {
        lock(&self.machines[number].state).skew.clone()
    }

    /// Sets the restart delay for future crashes.
    pub(crate) fn set_downtime(&self, downtime: Duration) {
        self.lock().downtime = downtime;
    }

    /// Flips a bit of the first log while no manager has it open.
    pub(crate) fn flip_a_bit(&self) {
        let mut state = lock(&self.machines[0].state);
        let Some(file) = &state.file else { return };
        let mut bytes = file.bytes();
        let mut rng = lock(&self.rng);
        let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap_or_default();
        bytes[at] ^= 1 << rng.below(8);
        drop(rng);
        state.file = Some(Arc::new(SimulatedFile::holding(bytes)));
        state.flipped = true;
        drop(state);
        self.steps.note(format!("a bit flips at {at}"));
    }

    fn lose_power(&self, machine: &Machine) {
        let mut state = lock(&machine.state);
        let mut rng = lock(&self.rng);
        state.file = state
            .file
            .as_ref()
            .map(|file| Arc::new(file.after_power_loss(&mut rng)));
    }

    fn record_failure(&self, number: usize, reason: ManagerError) {
        let flipped = lock(&self.machines[number].state).flipped;
        match reason {
            ManagerError::Refused(message) if flipped => {
                self.steps
                    .print(format!("manager refuses its log: {message}"));
                self.lock().fatal_error = Some(message);
            }
            ManagerError::Refused(message) => {
                self.steps
                    .record_violation(format!("an intact log was rejected: {message}"));
                self.lock().fatal_error = Some(message);
            }
            ManagerError::Failed(message) => {
                self.steps
                    .record_violation(format!("the manager failed: {message}"));
                self.lock().fatal_error = Some(message);
            }
        }
    }

    /// Returns the panics of the hosts and the leader so far.
    pub(crate) fn panics(&self) -> Vec<String> {
        let of_manager = self.with_leader(|server| server.process.panics());
        [self.process.panics(), of_manager.unwrap_or_default()].concat()
    }

    pub(super) fn note_panics(&self, process: &Process) {
        for panic in process.panics() {
            self.steps
                .record_violation(format!("a task panicked: {panic}"));
        }
    }
}

//! Site-wide network faults and power cuts, and the check that they restart no healthy container.
//!
//! **Invariant**: the check reads the records of hosts and engines, never a manager's state.

use std::sync::Arc;

use fake_engine::checker::restarts::{self, Change, Hosts, Instance};

use super::{World, lock};
use crate::faults::Effect;
use crate::host::Host;
use crate::link::Condition;
use crate::steps::Crash;

impl World {
    /// Sets the condition of the links between these managers and hosts.
    pub(crate) fn set_links(&self, managers: &[usize], hosts: &[Arc<Host>], condition: Condition) {
        for host in hosts {
            for manager in managers {
                host.link(*manager).set(condition);
            }
        }
        let from: Vec<_> = managers.iter().map(|one| self.name_of(*one)).collect();
        let to: Vec<_> = hosts.iter().map(|host| host.name.as_str()).collect();
        let from = from.join(", ");
        let to = to.join(", ");
        let what = condition.describe();
        self.steps
            .print(format!("the network from {from} to {to} {what}"));
    }

    /// Returns the numbers of all managers.
    pub(crate) fn all_managers(&self) -> Vec<usize> {
        (0..self.machines.len()).collect()
    }

    /// Returns the leader's number.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leader = self.with_leader(|server| Arc::clone(&server.incarnation))?;
        let mut machines = self.machines.iter();
        machines.position(|machine| Arc::ptr_eq(&lock(&machine.state).incarnation, &leader))
    }

    /// Powers off all hosts and managers until each is booted.
    pub(crate) fn black_out(&self) {
        self.steps.print("the site loses power".to_owned());
        self.steps.faults.note_blackout();
        for (number, machine) in self.machines.iter().enumerate() {
            lock(&machine.state).is_off = true;
            self.steps.crash_now(Crash::PowerLoss, number);
        }
        self.hosts.iter().for_each(|host| host.power_off());
    }

    /// Powers a manager's machine on after a blackout.
    pub(crate) fn boot_manager(&self, number: usize) {
        let was_off = std::mem::take(&mut lock(&self.machines[number].state).is_off);
        if was_off && self.hosts.iter().any(|host| !host.runs()) {
            self.steps.faults.count(Effect::StaggeredBoot);
        }
    }

    /// Protects the running containers, which must not be restarted unless their hosts fail, and returns them.
    pub(crate) fn protect_work(&self) -> Vec<Instance> {
        let engines = self.hosts.iter().map(|host| &host.engine);
        let running: Vec<_> = engines.flat_map(|it| it.start_journal()).collect();
        self.lock().protected.clone_from(&running);
        running
    }

    /// Ends the protection, so that clients may change containers again.
    pub(crate) fn release_work(&self) {
        self.lock().protected.clear();
    }

    /// Returns the container changes since [`Self::protect_work`], in chronological order.
    pub(crate) fn container_changes(&self) -> Vec<Change> {
        let engines = self.hosts.iter().map(|host| &host.engine);
        let mut changes: Vec<_> = engines.flat_map(|it| it.journal()).collect();
        changes.sort_by_key(|change| change.at);
        changes
    }

    /// Returns the protected containers that were restarted without a reason.
    pub(crate) fn needless_restarts(&self) -> Vec<String> {
        let (outages, blackouts) = self.steps.faults.outages();
        let hosts = Hosts {
            count: self.hosts.len(),
            outages,
            blackouts,
        };
        let protected = self.lock().protected.clone();
        restarts::check(&protected, &self.container_changes(), &hosts)
    }

    /// Returns a value that differs after every commit and every change on an engine.
    pub(crate) fn revision(&self) -> (u64, Vec<i64>) {
        let engines = self.hosts.iter().map(|host| host.engine.changed_at());
        let engines = engines.collect();
        (self.lock().seen_at, engines)
    }
}

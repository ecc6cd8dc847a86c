//! Sums the traffic that the nodes report to the leader.
//!
//! **Invariant**: a manager counts only what arrives while it leads, so its counters never fall, and the sum over all
//! managers counts no request twice.

use std::collections::BTreeMap;

use flotilla_model::{ContainerId, ServiceId, Traffic};

/// The traffic at all nodes.
#[derive(Debug, Default)]
pub struct NodeTraffic {
    latest: BTreeMap<ContainerId, BTreeMap<ServiceId, Traffic>>,
    totals: BTreeMap<ServiceId, Traffic>,
}

impl NodeTraffic {
    /// Records an agent's counters. Its first report is the baseline.
    pub fn record(&mut self, agent: ContainerId, counters: &BTreeMap<String, Traffic>) {
        let counters = counters
            .iter()
            .filter_map(|(id, it)| Some((id.parse().ok()?, *it)));
        let counters: BTreeMap<ServiceId, _> = counters.collect();
        if let Some(before) = self.latest.get(&agent) {
            for (service, now) in &counters {
                let before = before.get(service).copied().unwrap_or_default();
                // An agent that has restarted counts from 0.
                let new = now.requests.checked_sub(before.requests);
                let total = self.totals.entry(*service).or_default();
                total.requests = total.requests.saturating_add(new.unwrap_or(now.requests));
                total.responses.add(now.responses.since(before.responses));
            }
        }
        self.latest.insert(agent, counters);
    }

    /// Forgets the agents and services that are gone.
    pub fn retain(
        &mut self,
        has_agent: impl Fn(&ContainerId) -> bool,
        has_service: impl Fn(ServiceId) -> bool,
    ) {
        self.latest.retain(|agent, _| has_agent(agent));
        self.totals.retain(|service, _| has_service(*service));
    }

    /// Adds this traffic to a manager's own.
    pub fn add_to(&self, all: &mut BTreeMap<ServiceId, Traffic>) {
        for (service, total) in &self.totals {
            let sum = all.entry(*service).or_default();
            sum.requests = sum.requests.saturating_add(total.requests);
            sum.responses.add(total.responses);
        }
        for (service, traffic) in self.latest.values().flatten() {
            let sum = all.entry(*service).or_default();
            sum.open = sum.open.saturating_add(traffic.open);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_from_the_first_report_and_across_restarts() {
        let service = ServiceId::from_number(1);
        let mut traffic = NodeTraffic::default();
        for (agent, requests, expected) in [
            (1, 100, (0, 1)),
            (1, 105, (5, 1)),
            (2, 0, (5, 2)),
            (1, 3, (8, 2)),
        ] {
            let counters = [(
                service.to_string(),
                Traffic {
                    requests,
                    open: 1,
                    ..Default::default()
                },
            )];
            traffic.record(ContainerId::from_bytes([agent; 32]), &counters.into());
            let mut all = BTreeMap::new();
            traffic.add_to(&mut all);
            assert_eq!((all[&service].requests, all[&service].open), expected);
        }
    }
}

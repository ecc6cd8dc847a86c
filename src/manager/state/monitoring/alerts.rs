//! The active alerts, and what the webhook has been told about each.
//!
//! **Invariant**: at most one alert with a given key is active.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::admin_api::Alert;
use flotilla_model::history::{Entry, Kind, Subject};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Monitoring;
use crate::Cluster;

/// The number of ended alerts that wait for a webhook. Older ones are dropped, unless it has heard of their beginning.
const MAX_UNDELIVERED: usize = 1000;

/// An alert and its delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRecord {
    /// The alert.
    pub alert: Alert,
    /// When it ended.
    pub ended: Option<Timestamp>,
    /// True once the webhook has accepted the message about its beginning.
    pub is_announced: bool,
}

impl Cluster {
    /// Returns the records of alerts with their numbers, oldest first.
    pub fn alert_records(&self) -> impl Iterator<Item = (u64, &AlertRecord)> {
        let all = self.monitoring.alerts.iter();
        all.map(|(number, record)| (*number, &**record))
    }

    /// Returns the active alerts with their numbers, oldest first.
    pub fn alerts(&self) -> impl Iterator<Item = (u64, &Alert)> {
        let active = self.alert_records().filter(|(_, it)| it.ended.is_none());
        active.map(|(number, record)| (number, &record.alert))
    }
}

impl Monitoring {
    pub(super) fn set_alerts(
        &mut self,
        raised: Vec<Alert>,
        ended: &[u64],
        now: Timestamp,
        has_webhook: bool,
    ) {
        for number in ended {
            if let Some(record) = self.alerts.get_mut(number).filter(|it| it.ended.is_none()) {
                Arc::make_mut(record).ended = Some(now);
                Arc::make_mut(&mut self.history).add(entry(&record.alert, "ended", now));
            }
        }
        let before = self.alerts.clone();
        let active = before.iter().filter(|(_, it)| it.ended.is_none());
        let mut active: BTreeMap<_, _> = active.map(|(at, it)| (it.alert.key(), *at)).collect();
        for alert in &raised {
            match active
                .get(&alert.key())
                .and_then(|at| self.alerts.get_mut(at))
            {
                Some(known) => Arc::make_mut(known)
                    .alert
                    .message
                    .clone_from(&alert.message),
                None => drop(active.insert(alert.key(), self.begin(alert, now))),
            }
        }
        let waiting = self
            .alerts
            .iter()
            .rev()
            .filter(|(_, it)| it.ended.is_some() && !(has_webhook && it.is_announced));
        let dropped = waiting.skip(if has_webhook { MAX_UNDELIVERED } else { 0 });
        for number in Vec::from_iter(dropped.map(|(number, _)| *number)) {
            self.alerts.remove(&number);
        }
    }

    fn begin(&mut self, alert: &Alert, now: Timestamp) -> u64 {
        Arc::make_mut(&mut self.history).add(entry(alert, "began", now).because(&alert.message));
        let record = AlertRecord {
            alert: alert.clone(),
            ended: None,
            is_announced: false,
        };
        self.alerts_begun += 1;
        self.alerts.insert(self.alerts_begun, Arc::new(record));
        self.alerts_begun
    }

    pub(super) fn mark_delivered(&mut self, number: u64, is_end: bool) {
        if is_end {
            self.alerts.remove(&number);
        } else if let Some(record) = self.alerts.get_mut(&number) {
            Arc::make_mut(record).is_announced = true;
        }
    }
}

fn entry(alert: &Alert, verb: &str, at: Timestamp) -> Entry {
    let Alert { name, object, .. } = alert;
    let subject = match &*alert.object_type {
        "node" => Some(Subject::Node(object.clone())),
        "service" => Some(Subject::Service(object.clone())),
        "container" => Some(Subject::Container(object.clone())),
        _ => None,
    };
    Entry::new(
        at,
        Kind::Alert,
        &format!("alert {name} {verb} for {object}"),
    )
    .about(subject)
}

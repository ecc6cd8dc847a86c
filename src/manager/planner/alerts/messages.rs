//! The messages to the webhook.
//!
//! **Invariant**: the webhook hears of an alert's beginning before its end, and of both before its next beginning.

use std::time::Duration;

use flotilla_model::admin_api::Alert;
use flotilla_model::monitoring_settings::AlertFormat;
use flotilla_state::Cluster;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Alertmanager ends an alert that is not sent again within this time. It allows for a leader change and for retries.
const LIFETIME: Duration = Duration::from_mins(10);
/// The interval at which Alertmanager gets all active alerts again.
const REFRESH_INTERVAL: Duration = Duration::from_mins(1);

/// The beginning or the end of an alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The alert.
    pub alert: Alert,
    /// When it ended. `None` for its beginning.
    pub ended: Option<Timestamp>,
}

/// Returns the oldest notification that the webhook has not accepted, with the alert's number.
pub fn next(cluster: &Cluster) -> Option<(u64, Notification)> {
    let mut records = cluster.alert_records();
    let (number, record) = records.find(|(_, it)| !it.is_announced || it.ended.is_some())?;
    let notification = Notification {
        alert: record.alert.clone(),
        ended: record.ended.filter(|_| record.is_announced),
    };
    Some((number, notification))
}

/// Returns the interval between periodic messages. `heartbeat` is the setting.
pub fn period(format: AlertFormat, heartbeat: Option<Duration>) -> Option<Duration> {
    match format {
        AlertFormat::Alertmanager => Some(heartbeat.unwrap_or(Duration::MAX).min(REFRESH_INTERVAL)),
        AlertFormat::Slack => heartbeat,
    }
}

/// Formats the messages of one cluster.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// The format.
    pub format: AlertFormat,
    /// The cluster's name.
    pub cluster: &'a str,
    /// The current time.
    pub now: Timestamp,
}

impl Writer<'_> {
    /// Returns the message about a beginning or an end.
    pub fn notification(self, Notification { alert, ended }: &Notification) -> Value {
        match self.format {
            AlertFormat::Alertmanager => json!([self.for_alertmanager(alert, *ended)]),
            AlertFormat::Slack => {
                let state = if ended.is_some() {
                    "RESOLVED"
                } else {
                    "FIRING"
                };
                let Alert {
                    name,
                    severity,
                    message,
                    ..
                } = alert;
                slack(&format!(
                    "[{state}] {name} ({severity}) in {}: {message}",
                    self.cluster
                ))
            }
        }
    }

    /// Returns the periodic message, if there is anything to say.
    pub fn periodic(self, cluster: &Cluster) -> Option<Value> {
        let active: Vec<_> = cluster.alerts().map(|(_, alert)| alert).collect();
        let heartbeat = cluster.policy().monitoring.alert_heartbeat.map(|_| Alert {
            name: "Heartbeat".to_owned(),
            severity: "none".to_owned(),
            object_type: "cluster".to_owned(),
            object: self.cluster.to_owned(),
            message: format!(
                "cluster {} is sending alerts; active: {}",
                self.cluster,
                active.len()
            ),
            since: cluster.log_started_at(),
        });
        match self.format {
            AlertFormat::Alertmanager => {
                let all = active.into_iter().chain(&heartbeat);
                let all: Vec<_> = all.map(|it| self.for_alertmanager(it, None)).collect();
                (!all.is_empty()).then(|| all.into())
            }
            AlertFormat::Slack => heartbeat.map(|it| slack(&format!("[HEARTBEAT] {}", it.message))),
        }
    }

    fn for_alertmanager(self, alert: &Alert, ended: Option<Timestamp>) -> Value {
        let ends = ended.or_else(|| self.now.checked_add(LIFETIME).ok());
        let mut labels = json!({"alertname": alert.name, "severity": alert.severity});
        labels[&alert.object_type] = json!(alert.object);
        labels["cluster"] = json!(self.cluster);
        json!({
            "labels": labels,
            "annotations": {"summary": alert.message},
            "startsAt": alert.since,
            // Leaders' clocks differ, and Alertmanager rejects an end before the start.
            "endsAt": ends.max(Some(alert.since)),
        })
    }
}

/// Escapes the characters with which a name could mention people or add links.
fn slack(text: &str) -> Value {
    json!({"text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")})
}

//! The cluster settings for disks, graphs and alerts, and their form as text.

use std::time::Duration;

use api_compat::extensions::values as lenient;
use serde::{Deserialize, Serialize};

use crate::parse::{keyword, read_duration, read_size};
use crate::policy_settings::SettingError;

/// The default percentage at which images are collected.
pub const IMAGE_GC_PERCENT: u8 = 85;
/// The default percentage at which a node takes no new work.
pub const DISK_LIMIT_PERCENT: u8 = 90;
const LOG_MAX_BYTES: u64 = 10 << 20;
const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
pub(crate) const URL_MAX_BYTES: usize = 2048;
const OFF: &str = "off";

/// The settings. `None` switches one off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default = "MonitoringSettings::if_absent")]
pub struct MonitoringSettings {
    /// The interval between measurements of a node's disks.
    pub disk_check_interval: Option<Duration>,
    /// The percentage at which a node takes no new work.
    pub disk_limit: Option<u8>,
    /// The percentage at which unused images are removed.
    pub image_gc: Option<u8>,
    /// The size of a log file of a container that has no other limit.
    pub log_max_size: Option<u64>,
    /// The interval between the samples of graphs.
    pub sample_interval: Option<Duration>,
    /// Where alerts are sent.
    pub alert_webhook: Option<Webhook>,
    /// The format of those messages. `None` chooses it by the URL.
    pub alert_format: Option<AlertFormat>,
    /// The interval between heartbeats.
    pub alert_heartbeat: Option<Duration>,
}

/// The format of messages to a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AlertFormat {
    /// Version 2 of Alertmanager's API.
    Alertmanager,
    /// Slack's incoming webhooks.
    Slack,
}

/// The URL of a webhook. All but its host may be secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("{}", self.redacted())]
pub struct Webhook(String);

impl Webhook {
    /// Returns the URL without `USER:PASSWORD@`, and those credentials.
    pub fn target(&self) -> (String, Option<&str>) {
        let (scheme, credentials, host, rest) = self.parts();
        (format!("{scheme}://{host}{rest}"), credentials)
    }

    /// Returns the part that may be shown to anybody.
    pub fn redacted(&self) -> String {
        let (scheme, _, host, _) = self.parts();
        format!("{scheme}://{host}/(hidden)")
    }

    fn parts(&self) -> (&str, Option<&str>, &str, &str) {
        let (scheme, rest) = self.0.split_once("://").unwrap_or_default();
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        match authority.rsplit_once('@') {
            Some((credentials, host)) => (scheme, Some(credentials), host, rest),
            None => (scheme, None, authority, rest),
        }
    }

    fn read(text: &str) -> Result<Self, SettingError> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let webhook = Self(format!("{}://{rest}", scheme.to_ascii_lowercase()));
        let (scheme, _, host, path) = webhook.parts();
        // Otherwise a password with a slash would count as the host, and be shown.
        let port = host.rsplit(']').next().and_then(|it| it.split_once(':'));
        let is_valid = text.len() <= URL_MAX_BYTES
            && port.is_none_or(|(_, port)| port.parse::<u16>().is_ok())
            && text
                .bytes()
                .all(|it| it.is_ascii_graphic() && !b"<>`".contains(&it))
            && matches!(scheme, "http" | "https")
            && !host.is_empty()
            && path != "/(hidden)";
        is_valid.then_some(webhook).ok_or(SettingError::Webhook)
    }
}

impl Default for MonitoringSettings {
    fn default() -> Self {
        Self {
            disk_check_interval: Some(MINUTE),
            disk_limit: Some(DISK_LIMIT_PERCENT),
            image_gc: Some(IMAGE_GC_PERCENT),
            log_max_size: Some(LOG_MAX_BYTES),
            sample_interval: Some(SAMPLE_INTERVAL),
            alert_webhook: None,
            alert_format: None,
            alert_heartbeat: Some(DAY),
        }
    }
}

impl MonitoringSettings {
    /// See [`Policy::if_absent`](crate::Policy::if_absent).
    pub(crate) fn if_absent() -> Self {
        Self {
            image_gc: None,
            log_max_size: None,
            ..Self::default()
        }
    }

    pub(crate) fn may_be_absent(&self) -> bool {
        *self == Self::if_absent()
    }

    /// Returns the webhook with its format.
    pub fn webhook(&self) -> Option<(&Webhook, AlertFormat)> {
        let webhook = self.alert_webhook.as_ref()?;
        let by_url = match webhook.parts().3.contains("/api/v2/alerts") {
            true => AlertFormat::Alertmanager,
            false => AlertFormat::Slack,
        };
        Some((webhook, self.alert_format.unwrap_or(by_url)))
    }

    /// Changes a setting. Returns false if the key is not one of these.
    pub(crate) fn set(&mut self, key: &str, text: &str) -> Result<bool, SettingError> {
        let between = |min, max| move |text: &str| duration(text, Duration::from_secs(min), max);
        match key {
            "disk-check-interval" => {
                self.disk_check_interval = optional(text, MINUTE, between(1, DAY))?
            }
            "disk-limit" => self.disk_limit = optional(text, DISK_LIMIT_PERCENT, percent)?,
            "image-gc" => self.image_gc = optional(text, IMAGE_GC_PERCENT, percent)?,
            "log-max-size" => self.log_max_size = optional(text, LOG_MAX_BYTES, log_size)?,
            "sample-interval" => {
                self.sample_interval = optional(text, SAMPLE_INTERVAL, between(10, MINUTE * 10))?;
            }
            "alert-webhook" if text.is_empty() || is_off(text) => self.alert_webhook = None,
            "alert-webhook" => self.alert_webhook = Some(Webhook::read(text)?),
            "alert-format" => self.alert_format = keyword(text, &FORMATS)?,
            "alert-heartbeat" => self.alert_heartbeat = optional(text, DAY, between(1, DAY * 31))?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns a setting as text, or `None` if the key is not one of these.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        let time = |it: Duration| humantime::format_duration(it).to_string();
        let percent = |it: u8| format!("{it}%");
        let text = match key {
            "disk-check-interval" => self.disk_check_interval.map(time),
            "disk-limit" => self.disk_limit.map(percent),
            "image-gc" => self.image_gc.map(percent),
            "log-max-size" => self
                .log_max_size
                .map(|it| crate::resources::Memory(it).exact()),
            "sample-interval" => self.sample_interval.map(time),
            "alert-webhook" => self.alert_webhook.as_ref().map(|it| it.0.clone()),
            "alert-format" => {
                let known = FORMATS.iter().find(|(_, it)| *it == self.alert_format);
                known.map(|(name, _)| (*name).to_owned())
            }
            "alert-heartbeat" => self.alert_heartbeat.map(time),
            _ => return None,
        };
        Some(text.unwrap_or_else(|| OFF.to_owned()))
    }
}

const FORMATS: [(&str, Option<AlertFormat>); 3] = [
    ("auto", None),
    ("alertmanager", Some(AlertFormat::Alertmanager)),
    ("slack", Some(AlertFormat::Slack)),
];

fn is_off(text: &str) -> bool {
    lenient::boolean(text) == Some(false) || lenient::is_keyword(text, "none")
}

/// Parses a value, `off`, or `on` for the default.
fn optional<T>(
    text: &str,
    default: T,
    read: impl FnOnce(&str) -> Result<T, SettingError>,
) -> Result<Option<T>, SettingError> {
    // `1` is a number here.
    if lenient::boolean(text) == Some(true) && text != "1" {
        return Ok(Some(default));
    }
    (!is_off(text)).then(|| read(text)).transpose()
}

fn duration(text: &str, min: Duration, max: Duration) -> Result<Duration, SettingError> {
    let read = Some(read_duration(text)?).filter(|read| (min..=max).contains(read));
    read.ok_or_else(|| SettingError::Interval {
        text: text.to_owned(),
        min,
        max,
    })
}

fn percent(text: &str) -> Result<u8, SettingError> {
    let number = lenient::parse(text.strip_suffix('%').unwrap_or(text));
    let number = number.filter(|number| (10..=100).contains(number));
    number.ok_or_else(|| SettingError::Percentage(text.to_owned()))
}

fn log_size(text: &str) -> Result<u64, SettingError> {
    let bytes = Some(read_size(text)? as u64).filter(|bytes| (1 << 10..=1 << 40).contains(bytes));
    bytes.ok_or_else(|| SettingError::LogSize(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(key: &str, text: &str) -> Result<MonitoringSettings, SettingError> {
        let mut settings = MonitoringSettings::default();
        assert!(settings.set(key, text)?);
        Ok(settings)
    }

    #[test]
    fn values_are_read_as_people_write_them() {
        for (key, text, shown) in [
            ("image-gc", "On", Some("85%")),
            ("image-gc", "70 %", Some("70%")),
            ("image-gc", "0.7", None),
            ("disk-limit", "101", None),
            ("disk-limit", "none", Some("off")),
            ("log-max-size", "1g", Some("1GiB")),
            ("log-max-size", "12", None),
            ("disk-check-interval", "1", Some("1s")),
            ("disk-check-interval", "0", Some("off")),
            ("sample-interval", "1s", None),
            ("alert-format", "Slack", Some("slack")),
            (
                "alert-webhook",
                "HTTPS://a.test/X",
                Some("https://a.test/X"),
            ),
            ("alert-webhook", "", Some("off")),
            ("alert-webhook", "a.test/x", None),
            ("alert-webhook", "http:///x", None),
            ("alert-webhook", "http://me:pass/word@a.test", None),
            ("alert-webhook", "http://[::1]:80", Some("http://[::1]:80")),
            ("alert-webhook", "http://a.test/x\nHost: b", None),
        ] {
            let read = set(key, text).ok().and_then(|it| it.text(key));
            assert_eq!(read.as_deref(), shown, "{key}={text}");
        }
    }

    #[test]
    fn a_webhook_keeps_its_secrets() {
        let settings = set(
            "alert-webhook",
            "https://me:secret@a.test:9093/api/v2/alerts",
        )
        .unwrap();
        let (webhook, format) = settings.webhook().unwrap();
        assert_eq!(format, AlertFormat::Alertmanager);
        let url = "https://a.test:9093/api/v2/alerts".to_owned();
        assert_eq!(webhook.target(), (url, Some("me:secret")));
        assert!(!format!("{settings:?}").contains("secret"));
        assert!(set("alert-webhook", &webhook.redacted()).is_err());
    }
}

//! The active alerts.

use flotilla_model::admin_api::{Alert, Alerts};
use flotilla_model::parse::pluralize;
use jiff::Timestamp;

use crate::overview::Headline;
use crate::{Cell, Page, Search, Table, Tone, link, lists};

const COLUMNS: &[&str] = &["Alert", "Severity", "Object", "Began", "Message"];
/// Maximum alerts on the overview.
const MAX_ON_OVERVIEW: usize = 5;

/// Renders the list of alerts. `webhook` is the part of its URL that may be shown.
pub fn page(all: &Alerts, webhook: Option<&str>, search: &Search, now: Timestamp) -> Page {
    let sentence = match all.alerts.len() {
        0 => Cell::state("No active alerts", Tone::Good),
        count => Cell::state(pluralize(count, "active alert"), Tone::Bad),
    };
    let delivery = match (&all.delivery_problem, webhook) {
        (Some(why), _) => Cell::state(format!("Alerts do not reach {why}"), Tone::Bad),
        (None, Some(webhook)) => Cell::text(format!("Alerts are sent to {webhook}")),
        (None, None) => {
            Cell::text("Nobody is notified. To change that: flotilla settings alert-webhook=URL")
        }
    };
    let rows = all.alerts.iter().map(|alert| row(alert, now));
    let mut page = lists::filtered("Alerts", search, COLUMNS, rows).live(
        "headline",
        &Headline {
            sentence,
            lines: vec![delivery],
        },
    );
    page.parts.rotate_right(1);
    page
}

/// Adds the newest alerts below the headline of the overview.
pub fn on_overview(page: Page, alerts: &[&Alert], now: Timestamp) -> Page {
    let newest = &alerts[alerts.len().saturating_sub(MAX_ON_OVERVIEW)..];
    let table = Table::of(
        pluralize(alerts.len(), "active alert"),
        COLUMNS,
        newest,
        |alert| row(alert, now),
    );
    page.live("alerts", &table).moved_below("headline")
}

fn row(alert: &Alert, now: Timestamp) -> Vec<Cell> {
    let tone = if alert.severity == "critical" {
        Tone::Bad
    } else {
        Tone::Busy
    };
    let address = match &*alert.object_type {
        screen @ ("node" | "service" | "container" | "volume") => Some(link(screen, &alert.object)),
        "manager" => Some("managers".to_owned()),
        _ => None,
    };
    vec![
        Cell::text(&alert.name),
        Cell::state(&alert.severity, tone),
        Cell {
            link: address,
            ..Cell::text(format!("{} {}", alert.object_type, alert.object))
        },
        Cell::ago(alert.since, now),
        Cell::text(&alert.message),
    ]
}

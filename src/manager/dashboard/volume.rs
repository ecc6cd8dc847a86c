//! The volume page: its protection and its backups.

use api_compat::protocol::error::ApiError;
use flotilla_model::TeamName;
use flotilla_model::admin_api::{Snapshot, VolumeStatus};
use flotilla_model::resources::Memory;
use jiff::Timestamp;

use crate::action::Buttons;
use crate::container::team_line;
use crate::overview::Headline;
use crate::{Action, Cell, Page, Role, Table, Tone, link};

/// Renders the page. An `Err` in `snapshots` explains why they cannot be listed. It has no live updates, because listing
/// them reads the repository.
pub fn page(
    volume: &VolumeStatus,
    team: Option<&TeamName>,
    snapshots: &Result<Vec<Snapshot>, ApiError>,
    role: Role,
    now: Timestamp,
) -> Page {
    let name = &volume.name;
    let actions = Vec::from_iter(snapshots.is_ok().then_some(Action::BackUp));
    let mut buttons = Buttons::new(name, &actions, role);
    buttons.links.extend(
        (role == Role::Admin).then(|| Cell::text("Inspect").to(link("inspect-volume", name))),
    );
    let mut headline = headline(volume, now);
    headline.lines.extend(team.map(team_line));
    headline.lines.extend(
        snapshots
            .as_ref()
            .err()
            .map(|why| Cell::text(format!("No backups are listed: {why}"))),
    );
    let mut snapshots: Vec<_> = snapshots.iter().flatten().collect();
    snapshots.sort_by_key(|it| std::cmp::Reverse(it.time));
    let backups = Table::of(
        "Backups",
        &["Taken", "Size", "Added", "To restore it"],
        &snapshots,
        |it| {
            vec![
                Cell::ago(it.time, now),
                Cell::text(Memory(it.bytes)),
                Cell::text(Memory(it.added_bytes)),
                Cell::text(format!("flotilla volume restore {name} {:.8}", it.id)),
            ]
        },
    );
    Page::new(format!("Volume {name}"))
        .fixed("headline", &headline)
        .fixed("buttons", &buttons)
        .fixed("backups", &backups)
}

fn headline(volume: &VolumeStatus, now: Timestamp) -> Headline {
    let sentence = match (volume.problems.first(), volume.last_backup, &volume.standby) {
        (Some(why), ..) => Cell::state(why, Tone::Bad),
        (None, Some(_), _) => {
            Cell::state(format!("Backed up {}", volume.backup_text(now)), Tone::Good)
        }
        (None, None, Some(_)) => Cell::state("Replicated, but never backed up", Tone::Busy),
        (None, None, None) => Cell::state("Never backed up", Tone::Busy),
    };
    let mut lines = Vec::from_iter(
        volume
            .problems
            .iter()
            .skip(1)
            .map(|why| Cell::state(why, Tone::Bad)),
    );
    lines.extend(
        volume
            .node
            .iter()
            .map(|node| Cell::text(format!("On node {node}")).to(link("node", node))),
    );
    lines.extend(
        volume
            .standby
            .iter()
            .map(|_| Cell::text(format!("Standby copy on {}", volume.copy_text()))),
    );
    lines.extend(
        volume
            .last_verified
            .map(|at| Cell::text(format!("Last trial restore {}", Cell::ago(at, now).text))),
    );
    // A hook is a command, which may contain a password.
    let options = volume
        .options
        .iter()
        .filter(|(name, _)| !name.contains("hook"));
    lines.extend(options.map(|(name, value)| Cell::text(format!("Option {name}={value}"))));
    Headline { sentence, lines }
}

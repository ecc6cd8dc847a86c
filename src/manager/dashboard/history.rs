//! The timeline of cluster events and their causes.

use std::sync::Arc;

use flotilla_planner::history::{Entry, Kind, Subject};
use jiff::Timestamp;

use crate::{Cell, Page, Search, Table, Tone, link};

/// Maximum entries on a container, service or node page.
const MAX_OBJECT_ENTRIES: usize = 15;
const COLUMNS: &[&str] = &["When", "Kind", "What happened", "Why"];

/// Renders the matching entries, newest first.
pub fn page(found: &[Arc<Entry>], search: &Search, now: Timestamp) -> Page {
    let (table, pager) = search.table("Events", COLUMNS, found, |entry| row(entry, now));
    Page::new("History")
        .fixed("search", search)
        .live("history", &table)
        .live("pager", &pager)
}

/// Returns true if the entry matches the search.
pub fn is_found(entry: &Entry, search: &Search) -> bool {
    search.matches(&entry.what) || search.matches(&entry.why) || search.matches(entry.kind.name())
}

/// Appends an object's latest entries to its page.
pub fn below(page: Page, entries: &[Arc<Entry>], now: Timestamp) -> Page {
    let shown = &entries[..entries.len().min(MAX_OBJECT_ENTRIES)];
    page.live(
        "history",
        &Table::of("History", COLUMNS, shown, |entry| row(entry, now)),
    )
}

/// Explains a container's last move, unless its name was reused since. `entries` is ordered newest first.
pub fn last_move(entries: &[Arc<Entry>]) -> Option<String> {
    let last = entries
        .iter()
        .find(|entry| matches!(entry.kind, Kind::Move | Kind::Container))?;
    (last.kind == Kind::Move && !last.why.is_empty())
        .then(|| format!("{} because {}", last.what, last.why))
}

fn row(entry: &Entry, now: Timestamp) -> Vec<Cell> {
    let what = Cell {
        link: address(entry),
        ..Cell::text(&entry.what)
    };
    let kind = Cell::state(entry.kind.name(), tone(entry.kind));
    vec![Cell::ago(entry.at, now), kind, what, Cell::text(&entry.why)]
}

/// Returns the most relevant page for an entry. Tasks link to their service; rejected containers have no page.
fn address(entry: &Entry) -> Option<String> {
    let screens = entry.subjects.iter().filter_map(|subject| match subject {
        Subject::Service(name) => Some((0, "service", name)),
        Subject::Container(_) if entry.kind == Kind::Failure => None,
        Subject::Container(name) => Some((1, "container", name)),
        Subject::Node(name) => Some((2, "node", name)),
    });
    let (_, screen, name) = screens.rev().min_by_key(|(rank, ..)| *rank)?;
    Some(link(screen, name))
}

fn tone(kind: Kind) -> Tone {
    match kind {
        Kind::Failure => Tone::Bad,
        Kind::Move | Kind::Node | Kind::Alert => Tone::Busy,
        Kind::Container | Kind::Service | Kind::Scaling => Tone::Plain,
    }
}

#[cfg(test)]
mod tests {
    use api_compat::protocol::query::Query;
    use jiff::Timestamp;

    use super::*;
    use crate::tests::check;

    #[test]
    fn search_matches_events_and_causes() {
        let entry = |kind, what| {
            Entry::new(Timestamp::UNIX_EPOCH, kind, what).about([Subject::Node("host1".into())])
        };
        let moved = entry(Kind::Move, "web moved from host1 to host2")
            .about([Subject::Container("web".into())]);
        let all = [
            moved.because("host1 was lost"),
            entry(Kind::Node, "host1 was lost").because("<no response>"),
            entry(Kind::Node, "host1 was added"),
        ];
        let search = Search::of(&Query::parse_lossy("q=LOST"));
        let found = all.into_iter().filter(|entry| is_found(entry, &search));
        check(
            "history",
            &page(
                &Vec::from_iter(found.map(Arc::new)),
                &search,
                Timestamp::UNIX_EPOCH,
            ),
        );
    }
}

//! The time line: what has happened, and why.

use std::sync::Arc;

use flotilla_planner::history::{Entry, Kind, Subject};

use crate::table::ROWS;
use crate::{Cell, Page, Search, Table, Tone, link};

/// Most entries on the page of a container, service or node.
const OWN: usize = 15;

/// The page with the entries that the visitor looks for, newest first.
pub fn page(found: &[Arc<Entry>], search: &Search) -> Page {
    let (entries, pager) = search.page(found, ROWS);
    Page::new("History")
        .still("search", search)
        .live("history", &table("Newest first", entries))
        .live("pager", &pager)
}

/// Returns true if the visitor looks for this entry.
pub fn is_found(entry: &Entry, search: &Search) -> bool {
    search.finds(&entry.what) || search.finds(&entry.why) || search.finds(entry.kind.name())
}

/// Adds the newest entries about something to its own page.
pub fn below(page: Page, entries: &[Arc<Entry>]) -> Page {
    page.live(
        "history",
        &table("History", &entries[..entries.len().min(OWN)]),
    )
}

/// Says why a container has moved, unless one of its name was placed since. The newest entry comes first.
pub fn last_move(entries: &[Arc<Entry>]) -> Option<String> {
    let last = entries
        .iter()
        .find(|entry| matches!(entry.kind, Kind::Move | Kind::Container))?;
    (last.kind == Kind::Move && !last.why.is_empty())
        .then(|| format!("{} because {}", last.what, last.why))
}

fn table(caption: &str, entries: &[Arc<Entry>]) -> Table {
    Table::of(
        caption,
        &["Time (UTC)", "Kind", "What happened", "Why"],
        entries,
        |entry| {
            let what = Cell {
                link: address(entry),
                ..Cell::text(&entry.what)
            };
            let kind = Cell::state(entry.kind.name(), tone(entry.kind));
            vec![
                Cell::text(entry.at.strftime("%F %T")),
                kind,
                what,
                Cell::text(&entry.why),
            ]
        },
    )
}

/// The page that says most about an entry. A task has that of its service, and a refused container has none.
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
        Kind::Move | Kind::Node => Tone::Busy,
        Kind::Container | Kind::Service => Tone::Plain,
    }
}

#[cfg(test)]
mod tests {
    use api_compat::query::Query;
    use jiff::Timestamp;

    use super::*;
    use crate::tests::check;

    #[test]
    fn a_search_finds_a_loss_and_what_came_of_it() {
        let entry = |kind, what| {
            Entry::new(Timestamp::UNIX_EPOCH, kind, what).about([Subject::Node("host1".into())])
        };
        let moved = entry(Kind::Move, "web moved from host1 to host2")
            .about([Subject::Container("web".into())]);
        let all = [
            moved.because("host1 was lost"),
            entry(Kind::Node, "host1 was lost").because("<no answer>"),
            entry(Kind::Node, "host1 was added"),
        ];
        let search = Search::of(&Query::parse_lossy("q=LOST"));
        let found = all.into_iter().filter(|entry| is_found(entry, &search));
        check(
            "history",
            &page(&Vec::from_iter(found.map(Arc::new)), &search),
        );
    }
}

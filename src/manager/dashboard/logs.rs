//! The merged logs of a container, service or project, ordered by time.

use std::collections::BTreeSet;

use api_compat::protocol::query::Query;
use askama::Template;
use flotilla_model::inventory::Container;
use jiff::Timestamp;

use crate::container::name_cell;
use crate::{Cell, Page, Search};

/// Maximum lines retained for searching.
const MAX_LINES: usize = 2000;
/// Maximum lines on the page.
pub const SHOWN: usize = 200;
/// Longer lines are truncated.
const LINE_BYTES: usize = 2000;

/// The owner of the logs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A container and its replacements.
    Container(String),
    /// The tasks of a service.
    Service(String),
    /// The members of a compose project or of a stack.
    Project(String),
}

/// The latest lines. Duplicates are ignored, so a log can safely be read again.
#[derive(Debug, Default)]
pub struct Lines {
    lines: BTreeSet<Line>,
    /// The number of containers whose logs are not read.
    pub left_out: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    at: Timestamp,
    node: String,
    container: String,
    text: String,
}

#[derive(Template)]
#[template(path = "log_controls.html")]
struct Controls<'a> {
    field: (&'a str, &'a str),
    text: &'a str,
    is_paused: bool,
}

#[derive(Template)]
#[template(path = "log.html")]
struct VisibleLines<'a> {
    newest_first: Vec<&'a Line>,
    left_out: usize,
}

/// Renders the log page. The `q` parameter filters lines, and `paused` disables live updates.
pub fn page(title: &str, source: &Source, lines: &Lines, query: &Query) -> Page {
    let is_paused = query.bool("paused");
    let controls = Controls {
        field: source.field(),
        text: query.text("q"),
        is_paused,
    };
    let page = Page::new(format!("Logs of {title}")).fixed("search", &controls);
    let shown = lines.shown(&Search::of(query));
    match is_paused {
        true => page.fixed("log", &shown),
        false => page.live("log", &shown),
    }
}

impl Source {
    /// Reads `container`, `service` or `project`.
    pub fn of(query: &Query) -> Option<Self> {
        let name = |key| query.get(key).map(str::to_owned);
        let container = name("container").map(Self::Container);
        container
            .or(name("service").map(Self::Service))
            .or(name("project").map(Self::Project))
    }

    /// Returns the link to the log page.
    pub(super) fn link(&self) -> Cell {
        let mut query = Query::default();
        let (key, name) = self.field();
        query.set(key, name);
        Cell::text("Logs").to(format!("logs?{}", query.encode()))
    }

    fn field(&self) -> (&'static str, &str) {
        match self {
            Self::Container(name) => ("container", name),
            Self::Service(name) => ("service", name),
            Self::Project(name) => ("project", name),
        }
    }
}

impl Lines {
    /// Adds a line, evicting the oldest if the buffer is full.
    pub fn add(&mut self, container: &Container, at: Timestamp, bytes: &[u8]) {
        let mut text = strip_escapes(&String::from_utf8_lossy(
            &bytes[..bytes.len().min(LINE_BYTES)],
        ));
        text.extend((bytes.len() > LINE_BYTES).then_some('…'));
        self.lines.insert(Line {
            at,
            node: container.host.name.to_string(),
            container: name_cell(container).text,
            text,
        });
        if self.lines.len() > MAX_LINES {
            self.lines.pop_first();
        }
    }

    fn shown(&self, search: &Search) -> VisibleLines<'_> {
        let is_found = |line: &&Line| {
            [&line.text, &line.node, &line.container]
                .iter()
                .any(|text| search.matches(text))
        };
        let found = self.lines.iter().rev().filter(is_found);
        VisibleLines {
            newest_first: found.take(SHOWN).collect(),
            left_out: self.left_out,
        }
    }
}

/// Strips ANSI escape sequences and control characters.
fn strip_escapes(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(|end| ('@'..='~').contains(&end))?.1));
    let letters = first.into_iter().chain(rest).flat_map(str::chars);
    letters
        .filter(|letter| *letter == '\t' || !letter.is_control())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::check;
    use flotilla_planner::view::testing::{World, reservation};

    #[test]
    fn lines_are_merged_searched_and_bounded() {
        let mut world = World::new(2);
        let mut lines = Lines::default();
        let [web, db] = [(1, "web"), (2, "db")]
            .map(|(on, name)| world.starts(reservation(on, on, name, &[], &[]), json!({})));
        let at = |second| Timestamp::from_second(second).unwrap();
        lines.add(&web, at(3), b"\x1b[1;31merror\x1b[0m <script>\r\n");
        lines.add(&db, at(2), b"Error \xff\n");
        lines.add(&db, at(2), b"Error \xff\n");
        lines.add(&web, at(1), b"ready\n");
        let shown = |lines: &Lines, query| {
            page(
                "shop",
                &Source::Project("shop".into()),
                lines,
                &Query::parse_lossy(query),
            )
        };
        check("logs", &shown(&lines, ""));
        check("logs-paused", &shown(&lines, "q=error&paused=1"));
        assert!(shown(&lines, "").is_live() && !shown(&lines, "paused=1").is_live());
        (4..3000).for_each(|second| lines.add(&db, at(second), b"more"));
        lines.add(&db, at(3000), &[b'x'; 100_000]);
        assert_eq!(lines.lines.len(), MAX_LINES);
        assert!(shown(&lines, "").parts[1].html.len() < 30_000);
    }
}

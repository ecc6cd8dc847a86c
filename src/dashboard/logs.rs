//! The logs of a container, a service or a project as one, ordered by time.

use std::collections::BTreeSet;

use api_compat::query::Query;
use askama::Template;
use flotilla_model::inventory::Container;
use jiff::Timestamp;

use crate::container::name_cell;
use crate::{Cell, Page, Search};

/// Most lines that are kept, and so searched.
const KEPT: usize = 2000;
/// Most lines on the page.
pub const SHOWN: usize = 200;
/// Most bytes of one line.
const LINE_BYTES: usize = 2000;

/// The owner of the logs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A container, and those that take its place.
    Container(String),
    /// The tasks of a service.
    Service(String),
    /// The members of a compose project or of a stack.
    Project(String),
}

/// The newest lines. A line that is added twice is there once, so a log may be read again.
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
struct Shown<'a> {
    newest_first: Vec<&'a Line>,
    left_out: usize,
}

/// The page. `q` in the query searches, and `paused` keeps the page as it is.
pub fn page(title: &str, source: &Source, lines: &Lines, query: &Query) -> Page {
    let is_paused = query.bool("paused");
    let controls = Controls {
        field: source.field(),
        text: query.text("q"),
        is_paused,
    };
    let page = Page::new(format!("Logs of {title}")).still("search", &controls);
    let shown = lines.shown(&Search::of(query));
    match is_paused {
        true => page.still("log", &shown),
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

    /// The link to its logs.
    pub(super) fn link(&self) -> Cell {
        let (mut query, (key, name)) = (Query::default(), self.field());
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
    /// Adds a line of a container. The oldest may make room for it.
    pub fn add(&mut self, container: &Container, at: Timestamp, bytes: &[u8]) {
        let mut text = plain(&String::from_utf8_lossy(
            &bytes[..bytes.len().min(LINE_BYTES)],
        ));
        text.extend((bytes.len() > LINE_BYTES).then_some('…'));
        self.lines.insert(Line {
            at,
            node: container.host.name.to_string(),
            container: name_cell(container).text,
            text,
        });
        if self.lines.len() > KEPT {
            self.lines.pop_first();
        }
    }

    fn shown(&self, search: &Search) -> Shown<'_> {
        let is_found = |line: &&Line| {
            [&line.text, &line.node, &line.container]
                .iter()
                .any(|text| search.finds(text))
        };
        let found = self.lines.iter().rev().filter(is_found);
        Shown {
            newest_first: found.take(SHOWN).collect(),
            left_out: self.left_out,
        }
    }
}

/// A line without a terminal's colours and control characters.
fn plain(line: &str) -> String {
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
        let (mut world, mut lines) = (World::new(2), Lines::default());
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
        assert_eq!(lines.lines.len(), KEPT);
        assert!(shown(&lines, "").parts[1].html.len() < 30_000);
    }
}

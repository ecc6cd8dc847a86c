//! Tables, and the search that keeps long ones short.

use api_compat::query::Query;
use askama::Template;

use crate::{Tone, link};

/// Most rows of a table on one page.
pub(super) const ROWS: usize = 100;

/// Rows below a caption.
#[derive(Debug, Clone, Template)]
#[template(path = "table.html")]
pub struct Table {
    caption: String,
    columns: &'static [&'static str],
    rows: Vec<Vec<Cell>>,
    /// The number of rows that are left out.
    more: usize,
}

/// One value in a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Template)]
#[template(path = "cell.html")]
pub struct Cell {
    /// The words.
    pub text: String,
    /// The address that they lead to.
    pub link: Option<String>,
    /// Their colour.
    pub tone: Tone,
}

/// What a visitor looks for in a list, and where in it they are. Shown as the search field.
#[derive(Debug, Clone, Default, Template)]
#[template(path = "search.html")]
pub struct Search {
    text: String,
    from: usize,
}

/// The links to the rest of a list.
#[derive(Debug, Template)]
#[template(path = "pager.html")]
pub(super) struct Pager {
    found: usize,
    previous: Option<String>,
    next: Option<String>,
}

impl Table {
    /// A table with a row for each of the first items. Without items, nothing is shown.
    pub fn of<T>(
        caption: impl Into<String>,
        columns: &'static [&'static str],
        items: &[T],
        row: impl FnMut(&T) -> Vec<Cell>,
    ) -> Self {
        Self {
            caption: caption.into(),
            columns,
            rows: items.iter().take(ROWS).map(row).collect(),
            more: items.len().saturating_sub(ROWS),
        }
    }

    /// A table with all these rows. The caller limits them.
    pub fn whole(caption: &str, columns: &'static [&'static str], rows: Vec<Vec<Cell>>) -> Self {
        Self {
            caption: caption.to_owned(),
            columns,
            rows,
            more: 0,
        }
    }
}

impl Cell {
    /// Plain words.
    pub fn text(text: impl ToString) -> Self {
        Self::state(text, Tone::Plain)
    }

    /// Words with a colour.
    pub fn state(text: impl ToString, tone: Tone) -> Self {
        Self {
            text: text.to_string(),
            link: None,
            tone,
        }
    }

    /// The name of an object, which leads to its screen.
    pub fn named(screen: &str, name: &str) -> Self {
        Self::text(name).to(link(screen, name))
    }

    /// Has the words lead to an address.
    #[must_use]
    pub fn to(mut self, link: String) -> Self {
        self.link = Some(link);
        self
    }
}

impl Search {
    /// Reads `q` and `from`.
    pub fn of(query: &Query) -> Self {
        Self {
            text: query.text("q").trim().to_owned(),
            from: query.text("from").parse().unwrap_or(0),
        }
    }

    /// Returns true if the visitor looks for this.
    pub fn finds(&self, text: &str) -> bool {
        let wanted = self.text.as_bytes();
        let is_it = |part: &[u8]| part.eq_ignore_ascii_case(wanted);
        wanted.is_empty() || text.as_bytes().windows(wanted.len()).any(is_it)
    }

    /// The items on the visitor's page of `size`, and the ways to the others.
    pub(super) fn page<'a, T>(&self, found: &'a [T], size: usize) -> (&'a [T], Pager) {
        let from = self.from.min(found.len());
        let to = found.len().min(from + size);
        let pager = Pager {
            found: found.len(),
            previous: (from > 0).then(|| self.address(from.saturating_sub(size))),
            next: (to < found.len()).then(|| self.address(to)),
        };
        (&found[from..to], pager)
    }

    fn address(&self, from: usize) -> String {
        let mut query = Query::default();
        query.set("q", &self.text);
        format!("?{}&from={from}", query.encode())
    }
}

//! Tables, search and pagination.

use api_compat::protocol::query::Query;
use askama::Template;

use crate::{Tone, link};

/// Maximum rows per page.
pub(super) const ROWS: usize = 100;

/// A table with a caption.
#[derive(Debug, Clone, Template)]
#[template(path = "table.html")]
pub struct Table {
    caption: String,
    columns: &'static [&'static str],
    rows: Vec<Vec<Cell>>,
    /// The number of omitted rows.
    more: usize,
}

/// One value in a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Template)]
#[template(path = "cell.html")]
pub struct Cell {
    /// The displayed text.
    pub text: String,
    /// The link target.
    pub link: Option<String>,
    /// The status colour.
    pub tone: Tone,
}

/// A search term and page offset. Renders as the search field.
#[derive(Debug, Clone, Default, Template)]
#[template(path = "search.html")]
pub struct Search {
    text: String,
    from: usize,
}

/// Links to the previous and next page.
#[derive(Debug, Template)]
#[template(path = "pager.html")]
pub(super) struct Pager {
    found: usize,
    previous: Option<String>,
    next: Option<String>,
}

impl Table {
    /// Creates a table from the first page of items. An empty table renders nothing.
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

    /// Creates an untruncated table. The caller must limit the rows.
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
    /// Creates a plain cell.
    pub fn text(text: impl ToString) -> Self {
        Self::state(text, Tone::Plain)
    }

    /// Creates a cell with a status colour.
    pub fn state(text: impl ToString, tone: Tone) -> Self {
        Self {
            text: text.to_string(),
            link: None,
            tone,
        }
    }

    /// Creates a link to an object's page.
    pub fn named(screen: &str, name: &str) -> Self {
        Self::text(name).to(link(screen, name))
    }

    /// Sets the link target.
    #[must_use]
    pub fn to(mut self, link: String) -> Self {
        self.link = Some(link);
        self
    }
}

impl Search {
    /// Parses the `q` and `from` parameters.
    pub fn of(query: &Query) -> Self {
        Self {
            text: query.text("q").trim().to_owned(),
            from: query.text("from").parse().unwrap_or(0),
        }
    }

    /// Returns true if `text` contains the search term, ignoring ASCII case.
    pub fn matches(&self, text: &str) -> bool {
        let term = self.text.as_bytes();
        let is_match = |part: &[u8]| part.eq_ignore_ascii_case(term);
        term.is_empty() || text.as_bytes().windows(term.len()).any(is_match)
    }

    /// Returns the current page of up to `size` items, and its pager.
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

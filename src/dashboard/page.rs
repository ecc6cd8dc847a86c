//! A page as a row of parts, each of which can be replaced by itself.

use api_compat::query::Query;
use askama::Template;

use crate::Role;

/// The screens in the menu, with their addresses.
const MENU: &[(&str, &str)] = &[
    ("Pool", "./"),
    ("Waiting", "waiting"),
    ("History", "history"),
    ("Services", "services"),
    ("Projects", "projects"),
    ("Containers", "containers"),
    ("Images", "images"),
    ("Volumes", "volumes"),
    ("Networks", "networks"),
];

/// One screen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// Its heading.
    pub title: String,
    /// Its parts from top to bottom. A screen always has the same ones, of which some may be empty.
    pub parts: Vec<Part>,
}

/// A part of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The id of its element.
    pub id: &'static str,
    /// The content of that element.
    pub html: String,
    /// An open page gets it anew when it changes.
    pub is_live: bool,
}

/// The colour of a state. Words always say the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Tone {
    /// Needs somebody.
    Bad,
    /// Is on its way.
    Busy,
    /// Is as it should be.
    Good,
    /// None of these.
    #[default]
    Plain,
}

#[derive(Template)]
#[template(path = "page.html")]
struct Document<'a> {
    page: &'a Page,
    cluster: &'a str,
    role: Role,
    live: &'a str,
}

#[derive(Template)]
#[template(path = "refusal.html")]
struct Refusal<'a> {
    why: &'a str,
}

impl Page {
    /// A page without parts.
    pub fn new(title: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            parts: Vec::new(),
        }
    }

    /// The page that says why something cannot be shown or done.
    pub fn refusal(why: &str) -> Self {
        Self::new("That did not work").still("refusal", &Refusal { why })
    }

    /// Adds a part that follows the cluster.
    #[must_use]
    pub fn live(self, id: &'static str, content: &impl Template) -> Self {
        self.with(id, content, true)
    }

    /// Adds a part that stays as it was loaded.
    #[must_use]
    pub fn still(self, id: &'static str, content: &impl Template) -> Self {
        self.with(id, content, false)
    }

    fn with(mut self, id: &'static str, content: &impl Template, is_live: bool) -> Self {
        let html = content.to_string().trim().to_owned();
        self.parts.push(Part { id, html, is_live });
        self
    }

    /// Returns true if any part follows the cluster.
    pub fn is_live(&self) -> bool {
        self.parts.iter().any(|part| part.is_live)
    }

    /// The whole document. `live` is the address of its changes.
    pub fn html(&self, cluster: &str, role: Role, live: &str) -> String {
        Document {
            page: self,
            cluster,
            role,
            live,
        }
        .to_string()
    }

    /// The parts that a browser needs which shows `before`.
    pub fn changed_since<'a>(&'a self, before: Option<&'a Self>) -> impl Iterator<Item = &'a Part> {
        let is_new = move |part: &Part| before.is_none_or(|before| !before.parts.contains(part));
        self.parts
            .iter()
            .filter(move |part| part.is_live && is_new(part))
    }
}

impl Tone {
    /// The name in the style sheet.
    pub const fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Busy => "busy",
            Self::Good => "good",
            Self::Plain => "plain",
        }
    }
}

/// The address of the screen about one object.
pub fn link(screen: &str, name: &str) -> String {
    let mut query = Query::default();
    query.set("name", name);
    format!("{screen}?{}", query.encode())
}

/// A number with its noun: `1 node`, `2 nodes`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

//! Reads from a request which site sent it, which page it means, and whom a proxy names.

use flotilla_model::{Serial, admin_api};
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, HOST, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::{Deserialize, Serialize};

use super::notice::Notice;
use crate::Role;

/// The headers that reach the pages. Cookies and all that could switch protocols stay behind.
const PASSED_ON: [HeaderName; 5] = [
    ACCEPT,
    ACCEPT_ENCODING,
    CONTENT_TYPE,
    IF_NONE_MATCH,
    HeaderName::from_static("last-event-id"),
];
/// Longest name that a proxy may give, in bytes.
const NAME_MAX_BYTES: usize = 256;

/// A person who may open the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visitor {
    /// The name under which changes are recorded.
    pub name: String,
    /// The person's rights.
    pub role: Role,
    /// The certificate of the client that made the link. Revoking it ends the visit.
    pub certificate: Option<Serial>,
}

/// Lets in a request of a known proxy, and turns it into one for the manager's pages.
pub fn behind_proxy(head: &mut Parts) -> Result<Visitor, Notice> {
    // The proxy's own sign-in ends with a redirect from another site.
    let opens_a_page =
        head.method == Method::GET && sole(&head.headers, "sec-fetch-dest") == Some("document");
    if !opens_a_page {
        check_site(&head.headers)?;
    }
    let visitor = named(&head.headers).ok_or(Notice::NobodyNamed)?;
    let uri = head.uri.clone();
    lead_to_page(head, uri.path().trim_start_matches('/'))?;
    Ok(visitor)
}

/// The role has no default: a proxy that does not set the header would pass on the one that a browser made up.
fn named(headers: &HeaderMap) -> Option<Visitor> {
    let name = sole(headers, "x-forwarded-user")?;
    let role = serde_json::from_value(sole(headers, "x-flotilla-role")?.into()).ok()?;
    (1..=NAME_MAX_BYTES).contains(&name.len()).then(|| Visitor {
        name: format!("{name} (by proxy)"),
        role,
        certificate: None,
    })
}

/// Refuses a request that a page of another origin has caused. Another port of the same host is another origin.
pub(super) fn check_site(headers: &HeaderMap) -> Result<(), Notice> {
    let is_ours = match (headers.get("sec-fetch-site"), headers.get("origin")) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => {
            let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
            origin.is_some_and(|(_, host)| Some(host) == sole(headers, "host"))
        }
        (None, None) => true,
    };
    is_ours.then_some(()).ok_or(Notice::OtherSite)
}

/// Makes a request one for this page of the manager.
pub(super) fn lead_to_page(head: &mut Parts, page: &str) -> Result<(), Notice> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let is_page = page.chars().all(is_plain) && !page.starts_with('.');
    if !is_page || !matches!(head.method, Method::GET | Method::HEAD | Method::POST) {
        return Err(Notice::NoPage);
    }
    let query = head.uri.query().map(|query| format!("?{query}"));
    let target = format!(
        "{}{page}{}",
        admin_api::DASHBOARD,
        query.unwrap_or_default()
    );
    head.uri = target.parse().map_err(|_| Notice::NoPage)?;
    let kept = |name| Some((HeaderName::clone(&name), head.headers.get(name)?.clone()));
    head.headers = PASSED_ON.into_iter().filter_map(kept).collect();
    head.headers
        .insert(HOST, HeaderValue::from_static("localhost"));
    Ok(())
}

/// The value of a header that is there exactly once.
fn sole<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut all = headers.get_all(name).into_iter();
    let first = all.next().filter(|_| all.next().is_none())?;
    std::str::from_utf8(first.as_bytes()).ok()
}

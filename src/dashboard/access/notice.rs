//! The small pages that a browser gets before it is let in, or in place of that.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, SET_COOKIE,
};
use http::{Response, StatusCode};

use super::gate::SignIn;

const POLICY: &str = "default-src 'none'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// An answer that is none of the dashboard's pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The link is good, and a button uses it.
    Button,
    /// The link was used now.
    SignedIn {
        /// The path of the start page.
        path: String,
        /// The value of `Set-Cookie`.
        cookie: String,
    },
    /// The link is used, too old or unknown.
    UsedLink(SignIn),
    /// The request has no valid cookie.
    NotSignedIn(SignIn),
    /// A page of another origin sent the request.
    OtherSite,
    /// The proxy did not say who asks.
    NobodyNamed,
    /// The path or the method is none of the dashboard's.
    NoPage,
    /// The manager does not answer, for this reason.
    NoManager(String),
}

impl Notice {
    /// The whole answer.
    pub fn reply(&self) -> Response<String> {
        let (status, title, text) = self.content();
        let mut reply = Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "text/html; charset=utf-8")
            .header(CONTENT_SECURITY_POLICY, POLICY)
            .header(REFERRER_POLICY, "no-referrer")
            .header(CACHE_CONTROL, "no-store");
        if let Self::SignedIn { path, cookie } = self {
            // A redirect would count as a request of the site where the link was, and come without the cookie.
            reply = reply
                .header(SET_COOKIE, cookie)
                .header("refresh", format!("0; url={path}"));
        }
        reply
            .body(page(title, &text))
            .expect("the headers are constants and base64")
    }

    fn content(&self) -> (StatusCode, &'static str, String) {
        use StatusCode as S;
        match self {
            Self::Button => (S::OK, "Sign in", r#"<form method="post"><p>This link works once.</p><button>Open the dashboard</button></form>"#.into()),
            Self::SignedIn { path, .. } => (S::OK, "Signed in", format!(r#"<a href="{path}">Go on to the dashboard</a>"#)),
            Self::UsedLink(way) => (S::FORBIDDEN, "This link is used, too old, or of another manager", advice(*way)),
            Self::NotSignedIn(way) => (S::FORBIDDEN, "You are not signed in", advice(*way)),
            Self::OtherSite => (S::FORBIDDEN, "Another site sent you here", "The dashboard takes requests from its own pages only.".into()),
            Self::NobodyNamed => (S::FORBIDDEN, "The proxy did not say who you are", "It must set X-Forwarded-User, and X-Flotilla-Role to look, operate or all.".into()),
            Self::NoPage => (S::NOT_FOUND, "No such page", String::new()),
            Self::NoManager(why) => (S::BAD_GATEWAY, "The manager does not answer", why.replace('&', "&amp;").replace('<', "&lt;")),
        }
    }
}

fn advice(way: SignIn) -> String {
    let command = match way {
        SignIn::Local => "flotilla dashboard",
        SignIn::Team => "flotilla dashboard --link",
    };
    format!("<code>{command}</code> makes a new link.")
}

fn page(title: &str, text: &str) -> String {
    format!(
        r#"<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<link rel="icon" href="data:,">
<title>{title} · Flotilla</title>
<main><h1>{title}</h1>{text}</main>
</html>
"#
    )
}

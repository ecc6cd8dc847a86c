//! Sign-in and access error pages.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, SET_COOKIE,
};
use http::{Response, StatusCode};

use super::gate::SignIn;

const POLICY: &str = "default-src 'none'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// A response sent instead of a dashboard page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The link is valid and awaits confirmation with a button.
    Button,
    /// The link was redeemed.
    SignedIn {
        /// The path of the start page.
        path: String,
        /// The value of `Set-Cookie`.
        cookie: String,
    },
    /// The session has ended.
    SignedOut,
    /// The session could not be ended, for this reason.
    NotSignedOut(String),
    /// The link is used, expired or unknown.
    UsedLink(SignIn),
    /// The request has no valid cookie.
    NotSignedIn(SignIn),
    /// A page of another origin sent the request.
    CrossOrigin,
    /// The proxy sent no valid user and role.
    MissingIdentity,
    /// The dashboard has no such path or method.
    NoPage,
    /// The manager is unreachable, for this reason.
    NoManager(String),
}

impl Notice {
    /// Builds the HTTP response.
    pub fn reply(&self) -> Response<String> {
        let (status, title, text) = self.content();
        let mut reply = Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "text/html; charset=utf-8")
            .header(CONTENT_SECURITY_POLICY, POLICY)
            .header(REFERRER_POLICY, "no-referrer")
            .header(CACHE_CONTROL, "no-store");
        if let Self::SignedIn { path, cookie } = self {
            // A redirect would count as a cross-site request from the link's origin, and omit the cookie.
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
            Self::SignedIn { path, .. } => (S::OK, "Signed in", format!(r#"<a href="{path}">Continue to the dashboard</a>"#)),
            Self::SignedOut => (S::OK, "Signed out", advice(SignIn::Team)),
            Self::NotSignedOut(why) => (S::SERVICE_UNAVAILABLE, "You are still signed in", escaped(why)),
            Self::UsedLink(sign_in) => (S::FORBIDDEN, "This link is used, expired, or from another manager", advice(*sign_in)),
            Self::NotSignedIn(sign_in) => (S::FORBIDDEN, "You are not signed in", advice(*sign_in)),
            Self::CrossOrigin => (S::FORBIDDEN, "Cross-site request blocked", "The dashboard accepts requests from its own pages only.".into()),
            Self::MissingIdentity => (S::FORBIDDEN, "The proxy did not identify you", "It must set X-Forwarded-User, and X-Flotilla-Role to viewer, operator or admin.".into()),
            Self::NoPage => (S::NOT_FOUND, "No such page", String::new()),
            Self::NoManager(why) => (S::BAD_GATEWAY, "The manager does not respond", escaped(why)),
        }
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn advice(sign_in: SignIn) -> String {
    let command = match sign_in {
        SignIn::Local => "flotilla dashboard",
        SignIn::Team => "flotilla dashboard --link --role ROLE",
    };
    format!("<code>{command}</code> creates a new link.")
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

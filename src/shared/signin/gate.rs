//! One-time sign-in links and session cookies.
//!
//! **Invariant**: a cookie is an encrypted session bound to its path. Only unused links are kept in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use flotilla_model::Digest;
use flotilla_model::admin_api::Role;
use flotilla_model::encryption::{NONCE_BYTES, Seal};
use flotilla_model::files::Hasher;
use http::header::COOKIE;
use http::request::Parts;
use http::{HeaderMap, Method};
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::notice::Notice;
use super::requests::{Visitor, check_origin, rewrite_to_page};

/// The lifetime of an unused link.
pub const LINK_VALIDITY: SignedDuration = SignedDuration::from_mins(15);
/// Maximum number of unused links. The oldest are evicted.
const LINKS_MAX: usize = 1000;
const SIGN_IN: &str = "/sign-in/";
const COOKIE_NAME: &str = "flotilla=";

/// The sign-in flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignIn {
    /// On a loopback port without TLS. Opening the link signs in.
    Local,
    /// Over TLS. Signing in takes a button press, because chat and mail programs prefetch links.
    Team,
}

/// The content of a cookie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The person who signed in.
    pub visitor: Visitor,
    /// The end of the session.
    pub expires: Timestamp,
    /// A value of the cluster's state from when the session began. The session ends once the state has another.
    #[serde(default)]
    pub stamp: [u64; 2],
}

impl Session {
    /// Returns an ID for signing out. The time of expiry, in nanoseconds, tells a user's sessions apart.
    pub fn id(&self) -> Digest {
        // The log stores the IDs of ended sessions, so these words must not change.
        let role = match self.visitor.role {
            Role::Viewer => "Look",
            Role::Operator => "Operate",
            Role::Admin => "All",
        };
        Hasher::of(format!("{} {role} {}", self.expires, self.visitor.name))
    }
}

/// The random values of one link.
#[derive(Debug)]
pub struct LinkSecrets {
    /// The secret in the link.
    pub token: [u8; 24],
    /// The session's path prefix.
    pub path: [u8; 18],
    /// The nonce of the cookie.
    pub nonce: [u8; NONCE_BYTES],
}

struct Link {
    created: Timestamp,
    path: String,
    cookie: String,
}

/// Issues sign-in links and authenticates browsers.
#[derive(derive_more::Debug)]
#[debug("Gate")]
pub struct Gate {
    seal: Arc<Seal>,
    sign_in: SignIn,
    /// Keyed by token hash, so that lookup timing reveals nothing about tokens.
    links: BTreeMap<Vec<u8>, Link>,
}

impl Gate {
    /// Creates a gate. Gates with the same key accept each other's cookies.
    pub fn new(seal: Arc<Seal>, sign_in: SignIn) -> Self {
        Self {
            seal,
            sign_in,
            links: BTreeMap::new(),
        }
    }

    /// Creates a sign-in link and returns its path.
    pub fn link(&mut self, session: &Session, random: &LinkSecrets, now: Timestamp) -> String {
        self.evict_oldest();
        let token = BASE64.encode(random.token);
        let path = BASE64.encode(random.path);
        let plain = serde_json::to_vec(session).expect("a session has only text and numbers");
        let cookie = BASE64.encode(self.seal.seal(&context(&path), random.nonce, &plain));
        self.links.insert(
            hash(&token),
            Link {
                created: now,
                path,
                cookie,
            },
        );
        format!("{SIGN_IN}{token}")
    }

    /// Authenticates a request and rewrites it to the dashboard route, or returns the notice to respond with.
    pub fn admit(&mut self, parts: &mut Parts, now: Timestamp) -> Result<Session, Notice> {
        let uri = parts.uri.clone();
        if let Some(token) = uri.path().strip_prefix(SIGN_IN) {
            return Err(self.use_link(token, parts, now));
        }
        check_origin(&parts.headers)?;
        let below = uri
            .path()
            .strip_prefix('/')
            .and_then(|it| it.split_once('/'));
        let (path, page) = below.ok_or(self.unknown())?;
        let session = cookies(&parts.headers).find_map(|cookie| self.open(path, cookie));
        let session = session
            .filter(|it| now < it.expires)
            .ok_or(self.unknown())?;
        rewrite_to_page(parts, page)?;
        Ok(session)
    }

    fn use_link(&mut self, token: &str, parts: &Parts, now: Timestamp) -> Notice {
        let key = hash(token);
        let is_fresh = |link: &&Link| now.duration_since(link.created) < LINK_VALIDITY;
        let Some(link) = self.links.get(&key).filter(is_fresh) else {
            return Notice::UsedLink(self.sign_in);
        };
        let is_pressed = parts.method == Method::POST && check_origin(&parts.headers).is_ok();
        let secure = match self.sign_in {
            SignIn::Local => "",
            SignIn::Team if is_pressed => "; Secure",
            SignIn::Team => return Notice::Button,
        };
        let path = format!("/{}/", link.path);
        let cookie = format!(
            "{COOKIE_NAME}{}; Path={path}; HttpOnly; SameSite=Strict{secure}",
            link.cookie
        );
        self.links.remove(&key);
        Notice::SignedIn { path, cookie }
    }

    fn open(&self, path: &str, cookie: &[u8]) -> Option<Session> {
        let plain = self
            .seal
            .open_current(&context(path), &BASE64.decode(cookie).ok()?);
        serde_json::from_slice(&plain.ok()?).ok()
    }

    fn unknown(&self) -> Notice {
        Notice::NotSignedIn(self.sign_in)
    }

    fn evict_oldest(&mut self) {
        if self.links.len() >= LINKS_MAX {
            let oldest = self.links.values().map(|link| link.created).min();
            self.links.retain(|_, link| Some(link.created) != oldest);
        }
    }
}

/// Returns all session cookies. A page on another port may have added some with arbitrary content.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    all.filter_map(|cookie| cookie.trim_ascii().strip_prefix(COOKIE_NAME.as_bytes()))
}

fn context(path: &str) -> Vec<u8> {
    format!("dashboard session {path}").into_bytes()
}

fn hash(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

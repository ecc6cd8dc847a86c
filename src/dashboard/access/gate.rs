//! One-time links, and the cookies for which they are exchanged.
//!
//! **Invariant**: a cookie is a sealed session, bound to its path. Only unused links are kept in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use flotilla_model::encryption::{NONCE_BYTES, Seal};
use http::header::COOKIE;
use http::request::Parts;
use http::{HeaderMap, Method};
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::notice::Notice;
use super::requests::{Visitor, check_site, lead_to_page};

/// The time within which a link has to be used.
pub const LINK_VALIDITY: SignedDuration = SignedDuration::from_mins(15);
/// Most unused links. A further one replaces the oldest.
const LINKS_MAX: usize = 1000;
const SIGN_IN: &str = "/sign-in/";
const COOKIE_NAME: &str = "flotilla=";

/// The way in which a link is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignIn {
    /// On a loopback port without TLS. Opening the link signs in.
    Local,
    /// By TLS. A button signs in, because chat and mail programs open the links that pass through them.
    Team,
}

/// The content of a cookie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The person who signed in.
    pub visitor: Visitor,
    /// The end of the session.
    pub expires: Timestamp,
}

/// The random values of one link.
#[derive(Debug)]
pub struct Dice {
    /// The secret in the link.
    pub token: [u8; 24],
    /// The path of the pages.
    pub path: [u8; 18],
    /// The nonce of the cookie.
    pub nonce: [u8; NONCE_BYTES],
}

struct Link {
    made: Timestamp,
    path: String,
    cookie: String,
}

/// Lets in the browsers that have used a link.
pub struct Gate {
    seal: Arc<Seal>,
    sign_in: SignIn,
    /// By the hash of their tokens, so that the time of a look-up tells nothing about them.
    links: BTreeMap<Vec<u8>, Link>,
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gate")
    }
}

impl Gate {
    /// Creates a gate. All gates with the same seal accept each other's cookies.
    pub fn new(seal: Arc<Seal>, sign_in: SignIn) -> Self {
        Self {
            seal,
            sign_in,
            links: BTreeMap::new(),
        }
    }

    /// Makes a link for a session, and returns its path.
    pub fn link(&mut self, session: &Session, dice: &Dice, now: Timestamp) -> String {
        self.make_room();
        let (token, path) = (BASE64.encode(dice.token), BASE64.encode(dice.path));
        let plain = serde_json::to_vec(session).expect("a session has only text and numbers");
        let cookie = BASE64.encode(self.seal.seal(&context(&path), dice.nonce, &plain));
        self.links.insert(
            hash(&token),
            Link {
                made: now,
                path,
                cookie,
            },
        );
        format!("{SIGN_IN}{token}")
    }

    /// Lets a request in and turns it into one for the manager's pages, or returns the notice that answers it.
    pub fn admit(&mut self, head: &mut Parts, now: Timestamp) -> Result<Session, Notice> {
        let uri = head.uri.clone();
        if let Some(token) = uri.path().strip_prefix(SIGN_IN) {
            return Err(self.use_link(token, head, now));
        }
        check_site(&head.headers)?;
        let below = uri
            .path()
            .strip_prefix('/')
            .and_then(|it| it.split_once('/'));
        let (path, page) = below.ok_or(self.unknown())?;
        let session = cookies(&head.headers).find_map(|cookie| self.open(path, cookie));
        let session = session
            .filter(|it| now < it.expires)
            .ok_or(self.unknown())?;
        lead_to_page(head, page)?;
        Ok(session)
    }

    fn use_link(&mut self, token: &str, head: &Parts, now: Timestamp) -> Notice {
        let key = hash(token);
        let is_fresh = |link: &&Link| now.duration_since(link.made) < LINK_VALIDITY;
        let Some(link) = self.links.get(&key).filter(is_fresh) else {
            return Notice::UsedLink(self.sign_in);
        };
        let is_pressed = head.method == Method::POST && check_site(&head.headers).is_ok();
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
        let plain = self.seal.open(&context(path), &BASE64.decode(cookie).ok()?);
        serde_json::from_slice(&plain.ok()?).ok()
    }

    fn unknown(&self) -> Notice {
        Notice::NotSignedIn(self.sign_in)
    }

    fn make_room(&mut self) {
        if self.links.len() >= LINKS_MAX {
            let oldest = self.links.values().map(|link| link.made).min();
            self.links.retain(|_, link| Some(link.made) != oldest);
        }
    }
}

/// All cookies with our name. A page on another port may have added some, with any bytes.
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

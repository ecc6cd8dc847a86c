//! Dashboard authentication, based on the request line and headers. Managers and `flotilla dashboard` both use it.
//!
//! A one-time link is exchanged for a cookie. Browsers send a host's cookies to all its ports, where any container may
//! listen, so each session gets a random path prefix and its cookie is scoped to that path.
//!
//! **Invariant**: an admitted request can reach only dashboard pages, never the rest of the API.

mod gate;
mod notice;
mod requests;
#[cfg(test)]
mod tests;

pub use gate::{Gate, LINK_VALIDITY, LinkSecrets, Session, SignIn};
pub use notice::Notice;
pub use requests::{Visitor, behind_proxy};

//! Decides who may open the dashboard, from the head of a request.
//!
//! A one-time link is exchanged for a cookie. Browsers send a host's cookies to all its ports, where any container may listen.
//! So each sign-in gets a random path below which its pages lie, and the cookie is for that path alone.
//!
//! **Invariant**: a request that is let in leads to a page of the dashboard and to nothing else of the API.

mod gate;
mod notice;
mod requests;
#[cfg(test)]
mod tests;

pub use gate::{Dice, Gate, LINK_VALIDITY, Session, SignIn};
pub use notice::Notice;
pub use requests::{Visitor, behind_proxy};

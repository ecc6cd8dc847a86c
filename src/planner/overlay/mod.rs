//! Networks that cross hosts: what one node needs for one network, as bodies of requests to its engine.
//!
//! Each node has an ordinary bridge with the subnet of the whole network, and hands out addresses of its own block.
//! A small container, the *switch*, joins the bridges and answers for names. `docs/architecture/overlay.md` says how, and why
//! this way.
//!
//! **Invariant**: what a node needs follows from the network and the node's number alone. Any manager makes the same.

mod bridge;
mod image;
mod links;
mod problems;
mod resolution;
mod response;
mod status;
mod switch;

pub use bridge::bridge;
pub use flotilla_switch as protocol;
pub use image::{NoProgram, SwitchImage};
pub use problems::{problems, warnings};
pub use resolution::{Attached, Attachment, Plan, switches_before};
pub use response::Answer;
pub use status::Said;
pub use switch::{Switch, UPLINK, redirect_body};

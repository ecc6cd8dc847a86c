//! Decides what a client may do. See `docs/development/architecture/access.md`.
//!
//! | module | decides |
//! | --- | --- |
//! | [`accounts`] | which role an account on a manager's host has |
//! | [`suspension`] | which credentials wait for a confirmation after a restore |
//! | [`roles`] | which routes a role may use |
//! | [`redaction`] | what is hidden from a response |
//! | [`operator`] | which changes count as scaling and restarting |
//! | [`ownership`] | which objects a team owns |
//! | [`projects`] | who may add to a Compose project or a stack |
//! | [`assignment`] | which objects a team may be given |
//! | [`adoption`] | which adopted objects it gets back |
//! | [`visibility`] | which items of lists and which events it sees |
//! | [`conflicts`] | what an error says about another owner's objects |
//! | [`parameters`] | which query parameters reach an engine |
//! | [`container`], [`service`], [`objects`] | which bodies a team may send |
//! | [`ingress`] | which routes, certificates and ingress ports it may have |
//! | [`images`] | which images a team may use and name |
//! | [`builder`] | where it builds, and what its built images are called |
//! | [`binds`] | which paths of a host it may mount |
//! | [`withdrawn`] | which of its objects use a grant that it has lost |
//! | [`dedication`] | which nodes get none of the other owners' keys and data |
//! | [`subject`] | which object an audit entry names |
//! | [`teams`] | which settings a team may have |
//!
//! **Invariant**: whatever is not listed as allowed is refused.

pub mod accounts;
pub mod adoption;
pub mod assignment;
pub mod binds;
pub mod builder;
pub mod conflicts;
pub mod container;
pub mod dedication;
pub mod images;
pub mod ingress;
#[cfg(test)]
mod isolation_tests;
mod names;
pub mod objects;
pub mod operator;
pub mod ownership;
pub mod parameters;
pub mod projects;
pub mod redaction;
mod references;
pub mod roles;
mod schema;
pub mod service;
mod shapes;
pub mod subject;
pub mod suspension;
pub mod team_images;
pub mod teams;
#[cfg(test)]
mod tests;
pub mod visibility;
pub mod withdrawn;

use std::fmt::Display;

use api_compat::protocol::error::ApiError;
use flotilla_model::{Grant, Team};

pub use names::{check_name, may_be_id_prefix};
pub use references::{check_inherited_labels, check_references, with_current_rules};

/// Returns the refusal of something that no grant allows.
pub fn admin_only(team: &Team, what: impl Display) -> ApiError {
    refusal(team, what, "no grant allows it, so it needs the role admin")
}

/// Returns the refusal of something that needs a grant.
pub fn needs_grant(team: &Team, what: impl Display, grant: &Grant) -> ApiError {
    let name = &team.name;
    let remedy =
        format!("an admin can grant it with `flotilla team update {name} --allow {grant}`");
    refusal(team, what, remedy)
}

/// Fails unless the team has the grant.
pub fn expect_grant(team: &Team, what: impl Display, grant: &Grant) -> Result<(), ApiError> {
    match team.has(grant) {
        true => Ok(()),
        false => Err(needs_grant(team, what, grant)),
    }
}

/// Returns a refusal that ends with the way out.
pub fn refusal(team: &Team, what: impl Display, remedy: impl Display) -> ApiError {
    ApiError::forbidden(format!(
        "{what} is not allowed for team {}: {remedy}",
        team.name
    ))
}

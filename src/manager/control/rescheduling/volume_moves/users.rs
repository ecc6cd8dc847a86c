//! Lists the containers that mount volumes, to detect whether any ran during a copy.
//!
//! **Invariant**: the engine is queried directly, since the inventory may lag behind.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::containers::list_item::ItemFields;
use api_compat::json::view::View;
use flotilla_engine::Host;

use super::error::MoveError;
use super::helper::in_time;

/// The users of volumes, by ID.
pub(super) type Users = BTreeMap<String, User>;

/// A container that mounts one of the volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    name: String,
    is_running: bool,
    /// The time of its last start, as its engine writes it.
    started: String,
}

/// Returns the name of a running container, if any.
pub(super) fn running(users: &Users) -> Option<&str> {
    let mut users = users.values();
    users
        .find(|user| user.is_running)
        .map(|user| user.name.as_str())
}

/// Asks an engine for the users of volumes.
pub(super) async fn of(host: &Host, volumes: &BTreeSet<String>) -> Result<Users, MoveError> {
    let listed = in_time(host, host.list_containers(None)).await?;
    let mut users = Users::new();
    for item in View::parse(&listed)?.elements() {
        let head = ItemFields::of(item);
        let mut mounts = head.mounts.iter();
        let is_user = mounts.any(|mount| volumes.contains(&*mount.name));
        if !is_user || api_compat::extensions::internal_objects::is_for_files(item) {
            continue;
        }
        let seen = in_time(host, host.inspect_container(&head.id)).await?;
        let seen = View::parse(&seen)?;
        let state = seen.get("State");
        let is_running = state.and_then(|state| state.get("Running")?.bool());
        let started = state.map(|state| state.text_of("StartedAt").into_owned());
        let user = User {
            name: head.name().to_owned(),
            is_running: is_running.unwrap_or_default(),
            started: started.unwrap_or_default(),
        };
        users.insert(head.id.into_owned(), user);
    }
    Ok(users)
}

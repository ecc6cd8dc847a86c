//! Words the errors about objects that are in a team's way.
//!
//! **Invariant**: a team learns that a name, a port or one of its objects is in use, but not by what.

use std::fmt::Display;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::NAME_IN_USE;
use flotilla_model::{ContainerId, TeamName};
use flotilla_state::Cluster;

use super::adoption::team_of_container;
use super::ownership::team_of_id;
use crate::view::View;

/// Returns `service web`, or `another owner's service` if the reader is in a team and the object is not.
pub fn describe(
    reader: Option<&TeamName>,
    owner: Option<&TeamName>,
    kind: &str,
    name: impl Display,
) -> String {
    if reader.is_none() || reader == owner {
        format!("{kind} {name}")
    } else {
        format!("another owner's {kind}")
    }
}

/// Returns the name of a container, unless the reader is in a team and the container is not.
pub fn container_name<'a>(cluster: &Cluster, reader: Option<&TeamName>, name: &'a str) -> &'a str {
    let placement = cluster.placement_named(name);
    if reader.is_none() || reader == placement.and_then(|placement| placement.team.as_ref()) {
        name
    } else {
        "another owner's container"
    }
}

/// Removes another owner's container from the error about a taken name. The error may be an engine's.
pub fn hide_name_holder(view: &View<'_>, team: &TeamName, name: &str, error: ApiError) -> ApiError {
    let Some((start, holder)) = error.message.split_once(NAME_IN_USE) else {
        return error;
    };
    let owner = match holder.split('"').nth(1).and_then(|id| id.parse().ok()) {
        Some(id) => team_of_id(view, id).or_else(|| team_of_orphan(view, id)),
        None => {
            let reserved = view.cluster.placement_named(name);
            reserved.and_then(|placement| placement.team.as_ref())
        }
    };
    if owner == Some(team) {
        return error;
    }
    ApiError::conflict(format!(
        "{start}is already in use by another owner's container. Choose another name."
    ))
}

/// Returns the team of a container whose create was abandoned. It keeps its name until the cluster has removed it.
fn team_of_orphan<'a>(view: &View<'a>, id: ContainerId) -> Option<&'a TeamName> {
    let container = view.inventory.get(&id)?;
    if view.cluster.placement(container.request?).is_some() {
        return None;
    }
    team_of_container(view, container).map(|team| &team.name)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_compat::extensions::labels;
    use flotilla_model::inventory::Images;
    use serde_json::json;

    use super::*;
    use crate::view::testing::{CLUSTER, World, owner};

    #[test]
    fn only_a_team_is_not_told_foreign_names() {
        for (reader, of, expected) in [
            ("", "shop", "service web"),
            ("shop", "shop", "service web"),
            ("shop", "blog", "another owner's service"),
            ("shop", "", "another owner's service"),
        ] {
            assert_eq!(
                describe(owner(reader).as_ref(), owner(of).as_ref(), "service", "web"),
                expected
            );
        }
    }

    #[test]
    fn a_name_conflict_shows_only_an_own_holder() {
        let mut world = World::with_teams(1);
        let own = world.starts_for("shop", 1, 1, "own", json!({})).id;
        let foreign = world.starts_for("blog", 1, 2, "foreign", json!({})).id;
        let shop = owner("shop").unwrap();
        for (name, holder, is_shown) in [
            ("own", format!("\"{own}\""), true),
            ("own", "that is being created".to_owned(), true),
            ("foreign", format!("\"{foreign}\""), false),
            ("foreign", "that is being created".to_owned(), false),
        ] {
            let error = ApiError::conflict(format!(
                "The container name \"/{name}\" {NAME_IN_USE}{holder}."
            ));
            let message = world
                .view(|view| hide_name_holder(view, &shop, name, error))
                .message;
            assert_eq!(message.contains(&holder), is_shown, "{message}");
            assert_eq!(message.contains("another owner's"), !is_shown, "{message}");
        }
    }

    #[test]
    fn the_container_of_an_abandoned_create_is_shown_only_to_its_team() {
        let mut world = World::with_teams(1);
        let images = Images::read(br#"[{"Id": "sha256:a"}]"#).unwrap();
        world.sees(1, |node| node.images = Arc::new(images));
        let item = json!({
            "Id": "01".repeat(32), "Names": ["/web"], "Image": "app", "ImageID": "sha256:a",
            "Labels": {labels::ID: "01".repeat(16), labels::CLUSTER: CLUSTER, labels::TEAM: "shop"},
        });
        let holder = world.lists_container(1, &item).id.to_string();
        for (reader, is_shown) in [("shop", true), ("blog", false)] {
            let error = ApiError::conflict(format!(
                "The container name \"/web\" {NAME_IN_USE}\"{holder}\"."
            ));
            let reader = owner(reader).unwrap();
            let error = world.view(|view| hide_name_holder(view, &reader, "web", error));
            assert_eq!(
                error.message.contains(&holder),
                is_shown,
                "{}",
                error.message
            );
        }
    }
}

//! Finds the teams of containers and networks that the cluster adopts, as after the restore of an older backup.
//!
//! **Invariant**: a label alone proves no owner, because a container inherits the labels of its image.

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use flotilla_model::inventory::Container;
use flotilla_model::{Grant, NetworkId, Team};

use super::ownership::may_join;
use crate::view::{View, is_anonymous, networks};

/// Returns the team in a container's label, if the cluster has set that label and the team may have all that the
/// container uses.
pub fn team_of_container<'a>(view: &View<'a>, container: &Container) -> Option<&'a Team> {
    let cluster = view.cluster;
    let team: &Team = cluster.team(container.team_label.as_ref()?).ok()?.as_ref();
    let (_, id) = container.image()?;
    let image = view
        .inventory
        .node(container.host.id)?
        .images
        .with_id(&id)?;
    // Of an image that its engine does not list, only the ID is known.
    let item = Json::parse(image.raw.get().as_bytes()).ok();
    let item = item.filter(|item| item.is_object())?;
    let inherited = item
        .at(&["Labels", labels::TEAM])
        .and_then(|label| label.str());
    let may_mount = |name: &str| {
        cluster
            .volume(name)
            .is_none_or(|volume| match &volume.team {
                Some(owner) => *owner == team.name,
                None => is_anonymous(name),
            })
    };
    let mut joined = container
        .networks
        .iter()
        .filter_map(|id| cluster.network(*id));
    let is_own = inherited.is_none_or(|label| label.is_empty())
        && container.volumes.iter().all(|name| may_mount(name))
        && joined.all(|network| may_join(team, network));
    is_own.then_some(team)
}

/// Returns the team of a network that is adopted for a container. A network that the team was granted, or that has
/// containers of others, gets none.
pub fn team_of_network<'a>(
    view: &View<'a>,
    container: &Container,
    id: NetworkId,
    name: &str,
) -> Option<&'a Team> {
    let team = team_of_container(view, container)?;
    let members = networks::seen_in(view, id);
    let is_own = !team.has(&Grant::Network(name.to_owned()))
        && members
            .iter()
            .all(|member| member.team_label == container.team_label);
    is_own.then_some(team)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_model::VolumeSpec;
    use flotilla_model::inventory::Images;
    use serde_json::json;

    use super::*;
    use crate::view::testing::{CLUSTER, World};

    #[test]
    fn a_label_counts_only_if_nothing_contradicts_it() {
        let mut world = World::with_teams(1);
        let images =
            json!([{"Id": "sha256:a"}, {"Id": "sha256:b", "Labels": {labels::TEAM: "shop"}}]);
        let images = Images::read(images.to_string().as_bytes()).unwrap();
        world.sees(1, |node| {
            node.images = Arc::new(images.beside("sha256:c", 0))
        });
        for (team, name) in [("shop", "own"), ("blog", "foreign"), ("", "admins")] {
            world.adds_volume_for(team, VolumeSpec::plain(name), Some(1));
        }
        for (label, image, volume, expected) in [
            ("shop", "a", "own", true),
            ("shop", "a", "unrecorded", true),
            ("shop", "a", "foreign", false),
            ("shop", "a", "admins", false),
            ("shop", "b", "own", false),
            ("shop", "c", "own", false),
            ("shop", "d", "own", false),
            ("removed", "a", "unrecorded", false),
            ("", "a", "unrecorded", false),
        ] {
            let item = json!({
                "Id": "01".repeat(32), "Names": ["/web"], "Image": "app", "ImageID": format!("sha256:{image}"),
                "Labels": {labels::ID: "01".repeat(16), labels::CLUSTER: CLUSTER, labels::TEAM: label},
                "Mounts": [{"Type": "volume", "Name": volume}],
            });
            let container = world.lists_container(1, &item);
            let has_team = world.view(|view| team_of_container(view, &container).is_some());
            assert_eq!(has_team, expected, "{label} {image} {volume}");
        }
    }
}

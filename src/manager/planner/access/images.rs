//! The images that a team may use, and the tags that it may move.
//!
//! Nodes share their images, so a cached one proves nothing: another team may have pulled it with its own credentials.

use std::collections::BTreeSet;

use api_compat::images::reference::{ImageRef, is_id_prefix};
use api_compat::protocol::error::ApiError;
use flotilla_model::files::paths::below;
use flotilla_model::inventory::{Image, tag_name};
use flotilla_model::{Grant, Team, TeamName};
use flotilla_state::Cluster;

use super::ownership::{containers_of, sole};
use super::{expect_grant, needs_grant, refusal};
use crate::view::View;

/// Returns true if the team may see and run the image with this name.
pub fn may_use_name(cluster: &Cluster, team: &Team, name: &str) -> bool {
    // A build can start from any image.
    if team.has(&Grant::Builds) {
        return true;
    }
    ImageRef::parse(name).is_ok_and(|image| {
        let repository = image.familiar_name();
        let is_granted = |grant: &Grant| matches!(grant, Grant::Image(root) if below(&repository, root).is_some());
        is_in_namespace(team, &image)
            || team.grants.iter().any(is_granted)
            || (!is_in_any_namespace(cluster, &image) && has_registry(team, &image) && cluster.has_pulled(&team.name, &image.looked_up()))
    })
}

/// Returns true if the team may see and run the image with this name or ID.
pub fn may_use(view: &View<'_>, team: &Team, reference: &str) -> bool {
    if names_a_node(view, reference) {
        return false;
    }
    if !is_id_prefix(reference) || team.has(&Grant::Builds) {
        return may_use_name(view.cluster, team, reference);
    }
    // An engine takes such a reference for a name if it has that, and otherwise for an ID. So nodes may disagree.
    let found: Vec<_> = view
        .inventory
        .nodes()
        .filter_map(|node| node.images.find(reference))
        .collect();
    let usable: BTreeSet<_> = found
        .iter()
        .filter(|image| has_usable_name(view.cluster, team, image))
        .map(|it| &it.id)
        .collect();
    !found.is_empty() && found.iter().all(|image| usable.contains(&image.id))
}

/// Resolves a name or an ID prefix among the images that the team may use. Returns a reference that no node can take
/// for another image.
pub fn resolve(view: &View<'_>, team: &Team, reference: &str) -> Option<String> {
    if may_use(view, team, reference) {
        return Some(reference.to_owned());
    }
    if !is_id_prefix(reference) {
        return None;
    }
    let nodes = || view.inventory.nodes();
    if let Ok(name) = ImageRef::parse(reference).map(ImageRef::looked_up)
        && may_use_name(view.cluster, team, &name)
        && nodes().any(|node| node.images.named(&name).is_some())
    {
        return Some(name);
    }
    let prefix = format!("sha256:{}", reference.trim_start_matches("sha256:"));
    let matches = nodes().flat_map(|node| node.images.with_prefix(&prefix));
    let usable = matches.map(|(_, image)| image).filter(|image| {
        image.id.starts_with(&prefix) && has_usable_name(view.cluster, team, image)
    });
    let ids: BTreeSet<_> = usable.map(|image| &image.id).collect();
    sole(ids.into_iter()).cloned()
}

/// Returns true if the team may use one of an image's tags or digests.
pub fn has_usable_name(cluster: &Cluster, team: &Team, image: &Image) -> bool {
    let mut names = image.tags.iter().chain(&image.digests);
    names.any(|name| may_use_name(cluster, team, name))
}

/// Fails if a registry's permission to read this name does not entitle the team to the cluster's image of that name.
pub fn check_pull(view: &View<'_>, team: &Team, name: &ImageRef) -> Result<(), ApiError> {
    let reference = name.clone().looked_up();
    if may_use_name(view.cluster, team, &reference) {
        return Ok(());
    }
    let repository = format!("{}@", name.familiar_name());
    let found: Vec<_> = view
        .inventory
        .nodes()
        .filter_map(|node| node.images.find(&reference))
        .collect();
    let is_pulled = |image: &&Image| image.digests.iter().any(|it| it.starts_with(&repository));
    let is_local = !found.is_empty() && !found.iter().any(is_pulled);
    match is_local || is_in_any_namespace(view.cluster, name) {
        true => Err(needs_grant(
            team,
            format!("the image {reference}"),
            &Grant::Image(name.familiar_name()),
        )),
        false => Ok(()),
    }
}

/// Fails unless nodes may contact this registry for the team. `None` is the default registry.
pub fn check_registry(team: &Team, host: Option<&str>) -> Result<(), ApiError> {
    host.map_or(Ok(()), |host| {
        expect_grant(
            team,
            format!("the registry {host:.200}"),
            &Grant::Registry(host.to_ascii_lowercase()),
        )
    })
}

/// Parses an image's name, and checks its registry.
pub fn in_allowed_registry(team: &Team, name: &str) -> Result<ImageRef, ApiError> {
    let image =
        ImageRef::parse(name).map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    check_registry(team, registry_of(&image))?;
    Ok(image)
}

/// Returns an image's registry, unless that is the default one.
pub(super) fn registry_of(image: &ImageRef) -> Option<&str> {
    (image.familiar_name() == image.repository()).then_some(&image.domain)
}

fn has_registry(team: &Team, image: &ImageRef) -> bool {
    check_registry(team, registry_of(image)).is_ok()
}

/// Fails unless the team may point this tag at an image of its choice, or remove it.
pub fn check_own_tag(view: &View<'_>, team: &Team, name: &str) -> Result<(), ApiError> {
    let is_own = ImageRef::parse(name).is_ok_and(|image| is_in_namespace(team, &image));
    if !is_own {
        let what = format!(
            "changing the image name {name:.200}, which is not below {}/,",
            team.name
        );
        if team.builder().is_some() && !team.has(&Grant::Builds) {
            return Err(refusal(
                team,
                what,
                "choose a name below it, or build with that tag",
            ));
        }
        expect_grant(team, what, &Grant::Builds)?;
    }
    match tag_name(name) {
        Some(tag) if !is_used_by_others(view, team, &tag) => Ok(()),
        Some(tag) => Err(refusal(
            team,
            format!("changing the tag {tag}"),
            "others use it, so choose another tag",
        )),
        None => Err(refusal(
            team,
            format!("changing {name:.200}"),
            "name the image by a tag",
        )),
    }
}

/// Returns true if a container or service of another owner was created from a tag.
pub fn is_used_by_others(view: &View<'_>, team: &Team, tag: &str) -> bool {
    let mut services = view.cluster.services_with_tag(tag);
    services.any(|service| service.team.as_ref() != Some(&team.name))
        || view
            .inventory
            .is_tag_used(tag, &containers_of(view, &team.name))
}

/// Returns true for `NODE/IMAGE`, which may resolve to any image of that node.
fn names_a_node(view: &View<'_>, reference: &str) -> bool {
    reference
        .split_once('/')
        .is_some_and(|(node, _)| view.inventory.node_by_reference(node).is_some())
}

fn is_in_any_namespace(cluster: &Cluster, image: &ImageRef) -> bool {
    namespace_owner(cluster, image).is_some()
}

/// Returns the team below whose name an image is.
pub(super) fn namespace_owner<'a>(cluster: &'a Cluster, image: &ImageRef) -> Option<&'a Team> {
    let first: TeamName = image.familiar_name().split_once('/')?.0.parse().ok()?;
    let team: &Team = cluster.team(&first).ok()?;
    is_in_namespace(team, image).then_some(team)
}

pub(super) fn is_in_namespace(team: &Team, image: &ImageRef) -> bool {
    below(&image.familiar_name(), team.name.as_str()).is_some_and(|rest| !rest.is_empty())
}

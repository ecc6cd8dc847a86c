//! Finds the grants that a team's existing objects use, and that the team does not have any longer.
//!
//! Such an object keeps running. But the team can only look at it, stop it and remove it.

use std::collections::BTreeSet;

use api_compat::ApiVersion;
use api_compat::images::reference::{ImageRef, is_id_prefix};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::files::Bind;
use flotilla_model::{ContainerId, Grant, Network, Placement, Service, Team, VersionedSpec};
use flotilla_state::Cluster;
use serde_json::Value;

use super::container::{grant_for_capability, ungranted_port};
use super::schema::{items, members, text};
use super::{binds, images, names, needs_grant, objects, ownership, refusal, service};
use crate::requests::containers::lookup::resolve;
use crate::scheduler::is_engine_socket;
use crate::view::View;

/// Returns the grants that a container lacks. `spec` is its create spec.
pub fn used_by_container(
    view: &View<'_>,
    team: &Team,
    placement: &Placement,
    spec: &[u8],
) -> BTreeSet<Grant> {
    let body: Value = serde_json::from_slice(spec).unwrap_or_default();
    let host = &body["HostConfig"];
    let mut used = BTreeSet::new();
    used.extend(items(&host["CapAdd"]).filter_map(|name| grant_for_capability(text(name))));
    // An engine gives it to every container that does not drop it, such as one that an admin has handed over.
    let raw = Grant::capability("NET_RAW");
    let drops_raw = items(&host["CapDrop"]).any(|name| name == "NET_RAW");
    used.extend(team.withdrawn.get(&raw).filter(|_| !drops_raw).cloned());
    let mut labels = members(&body["Labels"]);
    used.extend(
        labels
            .any(|(name, _)| names::is_traefik_label(name))
            .then_some(Grant::Traefik),
    );
    let numbers = placement
        .ports
        .iter()
        .flat_map(|it| [it.port.number].into_iter().chain(it.substitutes));
    let ports = numbers.filter_map(|number| ungranted_port(team, number..=number));
    used.extend(ports.map(|port| Grant::Ports(port, port)));
    if let Some(ingress) = &placement.ingress {
        used.extend(super::ingress::missing_grants(team, ingress));
    }
    for network in placement
        .networks
        .iter()
        .filter_map(|id| view.cluster.network(*id))
    {
        used.extend(used_by_network(team, network));
        used.extend(
            (!ownership::may_join(team, network)).then(|| Grant::Network(network.name.clone())),
        );
    }
    let mut mounted = Json::parse(spec).map(Bind::all).unwrap_or_default();
    if items(&host["VolumesFrom"]).next().is_some() {
        mounted.extend(inherited_binds(view, team, placement));
    }
    mounted.retain(|it| {
        !is_engine_socket(&it.source) && !binds::is_granted(team, &it.source, it.is_read_only)
    });
    used.extend(mounted.into_iter().map(binds::grant_for));
    used.extend(used_by_image(view, team, text(&body["Image"])));
    used.retain(|grant| !team.has(grant));
    used
}

/// Returns the containers whose namespaces or mounts a create body shares. The policy has replaced their names by IDs.
pub fn shared_with(body: &[u8]) -> Vec<ContainerId> {
    let references = shared_references(body);
    references.iter().filter_map(|id| id.parse().ok()).collect()
}

/// Returns the containers with which an existing one shares namespaces or mounts. A name in its create body may have changed
/// hands since, so this includes the IDs that its engine has stored.
pub fn sharing_partners(view: &View<'_>, placement: &Placement, body: &[u8]) -> Vec<ContainerId> {
    let references = shared_references(body);
    let named = references
        .iter()
        .filter_map(|reference| resolve(view, reference).ok()?);
    let observed = placement
        .container
        .and_then(|id| view.inventory.get(&id)?.details.as_ref());
    let stored = observed.iter().flat_map(|details| &details.needs);
    named
        .map(|container| container.id)
        .chain(stored.filter_map(|id| id.parse().ok()))
        .collect()
}

/// Returns the names or IDs in a create body. An admin's may have names.
pub(super) fn shared_references(body: &[u8]) -> Vec<String> {
    let Some(host) = Json::parse(body)
        .ok()
        .and_then(|body| body.get_folded("HostConfig"))
    else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for field in ["NetworkMode", "PidMode", "IpcMode"] {
        let mode = host.get_folded(field).and_then(|mode| mode.str());
        all.extend(mode.and_then(|mode| Some(mode.strip_prefix("container:")?.to_owned())));
    }
    for source in host
        .get_folded("VolumesFrom")
        .iter()
        .flat_map(Json::elements)
    {
        all.extend(
            source
                .str()
                .and_then(|source| Some(source.split(':').next()?.to_owned())),
        );
    }
    all
}

/// Returns the grant that a network of the team lacks.
pub fn used_by_network(team: &Team, network: &Network) -> Option<Grant> {
    let has_subnets =
        || serde_json::from_str(&network.spec).is_ok_and(|spec| objects::has_subnets(&spec));
    (network.team.as_ref() == Some(&team.name) && !team.has(&Grant::Subnets) && has_subnets())
        .then_some(Grant::Subnets)
}

/// Returns the withdrawn grants without which a service's spec is refused.
pub fn used_by_service(view: &View<'_>, team: &Team, service: &Service) -> BTreeSet<Grant> {
    let is_allowed = |team: &Team| service::validate(view, team, &service.spec.text).is_ok();
    let mut used = BTreeSet::new();
    // Withdrawing them one by one leaves a set that suffices, also if several allow the same.
    let mut former = with_withdrawn(team);
    if is_allowed(&former) {
        for grant in &team.withdrawn {
            former.grants.remove(grant);
            if !is_allowed(&former) {
                former.grants.insert(grant.clone());
                used.insert(grant.clone());
            }
        }
    }
    let spec = service.spec.read().ok();
    used.extend(spec.and_then(|spec| used_by_image(view, team, &spec.task.container.image)));
    used
}

/// Returns the refusal of a request that would reach into a container.
pub fn refuse(team: &Team, container: &str, grant: &Grant) -> ApiError {
    let remedy = format!(
        "it uses the grant {grant}, which the team does not have. Recreate it without that, or have an admin run \
         `flotilla team update {} --allow {grant}`",
        team.name
    );
    refusal(team, format!("using container {container}"), remedy)
}

/// Fails if a service uses a withdrawn grant.
pub fn check_service(view: &View<'_>, team: &Team, service: &Service) -> Result<(), ApiError> {
    match used_by_service(view, team, service).first() {
        Some(grant) => Err(needs_grant(
            team,
            format!("updating service {}", service.name),
            grant,
        )),
        None => Ok(()),
    }
}

/// Fails if the tasks of a stored spec would need a grant that the team has lost since.
pub fn check_stored_spec(
    view: &View<'_>,
    team: &Team,
    spec: &VersionedSpec,
) -> Result<(), ApiError> {
    service::validate(view, team, &spec.text)?;
    let image = spec.read()?.task.container.image;
    match used_by_image(view, team, &image) {
        Some(grant) => Err(needs_grant(team, format!("the image {image:.200}"), &grant)),
        None => Ok(()),
    }
}

/// Returns true if a service already has this image, and not through a withdrawn grant. An admin may have handed it over.
pub fn may_keep_image(view: &View<'_>, team: &Team, service: &Service, image: &str) -> bool {
    let spec = service.spec.read();
    spec.is_ok_and(|spec| spec.task.container.image == image)
        && used_by_image(view, team, image).is_none()
}

/// Returns the withdrawn grant that allowed an image's name, or one of the names of the image with this ID.
fn used_by_image(view: &View<'_>, team: &Team, reference: &str) -> Option<Grant> {
    if team.withdrawn.is_empty() || images::may_use(view, team, reference) {
        return None;
    }
    let used_by = |name: &str| used_by_image_name(view.cluster, team, name);
    if !is_id_prefix(reference) {
        return used_by(reference);
    }
    let nodes = view.inventory.nodes();
    nodes
        .filter_map(|node| node.images.find(reference))
        .flat_map(|image| image.tags.iter().chain(&image.digests))
        .find_map(|name| used_by(name))
        .or_else(|| used_by(reference))
}

/// A team may also lose an image because the cluster forgets old pulls, so only withdrawn grants count.
fn used_by_image_name(cluster: &Cluster, team: &Team, name: &str) -> Option<Grant> {
    if images::may_use_name(cluster, team, name) {
        return None;
    }
    let image = ImageRef::parse(name).ok()?;
    let registry = images::registry_of(&image);
    let allowed_it = |grant: &&Grant| match grant {
        Grant::Registry(host) => registry.is_some_and(|own| own.eq_ignore_ascii_case(host)),
        _ => {
            let mut former = team.clone();
            former.grants.insert(Grant::clone(grant));
            images::may_use_name(cluster, &former, name)
        }
    };
    team.withdrawn.iter().find(allowed_it).cloned()
}

/// Returns the binds that a container has from others, which may be gone. The engine also lists paths that the cluster
/// has mounted, so only those count that a withdrawn grant allowed.
fn inherited_binds(view: &View<'_>, team: &Team, placement: &Placement) -> Vec<Bind> {
    let mut item = Vec::new();
    if let Some(container) = placement.container.and_then(|id| view.inventory.get(&id)) {
        container.render(&mut item, ApiVersion::MAX, "", "");
    }
    let item: Value = serde_json::from_slice(&item).unwrap_or_default();
    let mounts = items(&item["Mounts"]).filter(|mount| mount["Type"] == "bind").map(|mount| {
        let source = &mount["Source"];
        let target = &mount["Destination"];
        serde_json::json!({"Type": "bind", "Source": source, "Target": target, "ReadOnly": mount["RW"] == false})
    });
    let body =
        serde_json::json!({"HostConfig": {"Mounts": mounts.collect::<Vec<_>>()}}).to_string();
    let mut all = Json::parse(body.as_bytes())
        .map(Bind::all)
        .unwrap_or_default();
    let former = with_withdrawn(team);
    all.retain(|bind| binds::is_granted(&former, &bind.source, bind.is_read_only));
    all
}

fn with_withdrawn(team: &Team) -> Team {
    let mut former = team.clone();
    former.grants.extend(team.withdrawn.iter().cloned());
    former
}

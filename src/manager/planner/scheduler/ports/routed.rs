//! The ports of a container with ingress labels. Its backend ports come from the same numbers as those of tasks, so that an
//! outdated route reaches the right group or nothing.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use flotilla_model::{
    AdoptedIngress, ContainerIngress, Placement, PortClaim, PortOrigin, PublishedPort,
};
use flotilla_state::Cluster;
use flotilla_state::task_ports::{self, TaskPort};

use super::host::{self, Publisher, Random};
use crate::routing::{are_encrypted, conflicts};
use crate::scheduler::backend_ports::{available, exhausted, is_free_on, why_reserved};
use crate::scheduler::{CreateInput, Unplaceable};
use crate::view::{Joins, View, called, is_internal};

/// Returns the ingress configuration of a new container, if it has ingress labels.
pub(crate) fn ingress_of(input: &CreateInput<'_>) -> Option<Box<ContainerIngress>> {
    let request = input.ingress?;
    // The ID of a group includes its present owner.
    let label = |name: &str| {
        input
            .wanted
            .label(name)
            .filter(|_| name != labels::TEAM)
            .map(str::to_owned)
    };
    let group = labels::entry_group(label).unwrap_or_else(|| match &input.name {
        Some(name) => format!("container {name}"),
        None => format!("request {}", input.request),
    });
    Some(Box::new(ContainerIngress::new(group, request)))
}

/// Returns the host ports that the user chose, except those that the ingress opens.
pub(crate) fn node_claims(input: &CreateInput<'_>) -> Vec<PortClaim> {
    let mut claims = host::port_claims(input.wanted);
    if let Some(ingress) = ingress_of(input) {
        claims.retain(|claim| !ingress.opens(&claim.port));
    }
    claims
}

/// Fails if the ingress cannot serve a new container. The state checks the owners of its ports.
pub(crate) fn check(
    view: &View<'_>,
    input: &CreateInput<'_>,
    ingress: &ContainerIngress,
) -> Result<(), Unplaceable> {
    let cluster = view.cluster;
    let team = input.caller.team.as_ref();
    let networks = &input.wanted.networks;
    let is_closed = |name: &str| called(cluster, name).is_some_and(|network| is_internal(network));
    if !networks.is_empty() && networks.iter().all(|name| is_closed(name)) {
        return Err(Unplaceable::Conflict(
            "the ingress cannot reach a container whose networks are all internal: add another network".to_owned(),
        ));
    }
    let mut ports = ingress.ports.iter();
    let reserved =
        ports.find_map(|port| why_reserved(cluster, team, port.protocol, port.published));
    let conflict =
        reserved.or_else(|| conflicts::of_container(cluster, team, ingress, input.takes_over));
    conflict.map_or(Ok(()), |why| Err(Unplaceable::Conflict(why)))
}

/// Adds a backend port for each port in the container that the ingress routes to.
pub(crate) fn add_backend_ports(
    view: &View<'_>,
    ingress: &ContainerIngress,
    joins: &Joins,
    publisher: Publisher<'_>,
    claims: &mut Vec<PortClaim>,
    random: &Random<'_>,
) -> Result<(), Unplaceable> {
    let service = ingress.group_id(publisher.team);
    // Other hosts then reach the container only through the relay.
    let address = are_encrypted(view.cluster, joins.ids()).then_some(Ipv4Addr::LOCALHOST.into());
    let targets = ingress
        .ports
        .iter()
        .map(|port| (port.protocol, port.target));
    for (protocol, target) in BTreeSet::from_iter(targets) {
        let own = task_ports::numbers_of(
            view.cluster,
            TaskPort {
                service,
                protocol,
                target,
            },
        );
        let numbers = own.chain(available(view, protocol, random));
        let mut ports = numbers.map(|number| PublishedPort {
            protocol,
            address,
            number,
        });
        let port = ports.find(|port| {
            claims.iter().all(|claim| claim.port.number != port.number)
                && !view.cluster.is_port_owned(protocol, port.number)
                && is_free_on(view, publisher.node, port)
        });
        claims.push(PortClaim {
            port: port.ok_or_else(|| Unplaceable::Conflict(exhausted()))?,
            container_port: target,
            origin: PortOrigin::Backend,
            group: None,
            substitutes: None,
        });
    }
    Ok(())
}

/// Returns the ingress configuration of an adopted container from its inspect response, unless its routes are taken.
pub fn adopted_ingress(
    cluster: &Cluster,
    placement: &Placement,
    inspect: &[u8],
) -> Option<Box<AdoptedIngress>> {
    if placement.create_spec_id.is_some() {
        return None;
    }
    let label = Json::parse(inspect)
        .ok()?
        .at(&["Config", "Labels", labels::INGRESS_SPEC])?;
    let adopted: AdoptedIngress = serde_json::from_str(&label.str()?).ok()?;
    let conflict =
        conflicts::of_container(cluster, placement.team.as_ref(), &adopted.ingress, false);
    conflict.is_none().then(|| Box::new(adopted))
}

//! Decides whether a new container joins a deploy, and places it beside its predecessor if that is possible.

use std::collections::BTreeSet;

use api_compat::containers::compose;
use api_compat::containers::create::{Create, PortChoice};
use api_compat::extensions::{labels, update_order};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::service_spec::UpdateOrder;
use flotilla_model::deploy::{ComposeService, NewSuccessor};
use flotilla_model::inventory::Container;
use flotilla_model::{BlobId, NodeId, Placement, PortOrigin, RequestId};
use flotilla_state::Reservation;

use super::{
    COMPLETED, depends_on, observed, project_containers, requests, running_replicas, version,
};
use crate::scheduler::successor::predecessor_in;
use crate::scheduler::{Choice, CreateInput, Random, Scheduler, Unplaceable, node_claims};
use crate::view::{Image, View};

/// A container's request to start before the one that it replaces stops.
#[derive(Debug)]
pub struct StartFirst {
    /// Why its create body does not allow that.
    obstacle: Option<String>,
}

/// The decision about a client's new container.
#[derive(Debug)]
pub struct Placed {
    /// The node and the ports.
    pub choice: Choice,
    /// The reservation to commit.
    pub reservation: Reservation,
    /// A warning for the client.
    pub warning: Option<String>,
}

impl StartFirst {
    /// Returns `None` unless the container's label or the cluster's setting asks for this order.
    pub(crate) fn read(
        view: &View<'_>,
        body: Json<'_>,
        wanted: &Create<'_>,
    ) -> Result<Option<Self>, ApiError> {
        let order = update_order::read(wanted)?;
        let is_wanted = order.map_or(view.policy().updates_start_first, |order| {
            order == UpdateOrder::StartFirst
        });
        let applies = is_wanted && !compose::is_one_off(|name| wanted.label(name));
        Ok(applies.then(|| Self {
            obstacle: update_order::obstacle(body, wanted),
        }))
    }
}

impl Scheduler {
    /// Chooses the node for a client's container, and its part in a deploy.
    #[expect(
        clippy::too_many_arguments,
        reason = "those of a placement, and the create spec"
    )]
    pub fn place_for_client(
        &mut self,
        view: &View<'_>,
        input: &CreateInput<'_>,
        image: Option<&Image>,
        excluded_nodes: &BTreeSet<NodeId>,
        named: (RequestId, &str),
        create_spec: Option<BlobId>,
        random: &Random<'_>,
    ) -> Result<Placed, Unplaceable> {
        let mut place =
            |input: &CreateInput<'_>, deploy: Option<NewSuccessor>| -> Result<_, Unplaceable> {
                let (choice, warning) =
                    self.place_with_headroom(view, input, image, excluded_nodes, named, random)?;
                let mut reservation = choice.reservation(view, input, named, create_spec);
                reservation.deploy = deploy.map(Box::new);
                Ok(Placed {
                    choice,
                    reservation,
                    warning,
                })
            };
        check_replaced_exists(view, input)?;
        let Some(new) = successor(view, input) else {
            return Ok(place(input, None)?.with_warning(no_rollback_warning(view, input)));
        };
        let Some(replaced) = new
            .replaces
            .and_then(|request| view.cluster.placement(request))
        else {
            return place(input, Some(new));
        };
        // The successor of an unfinished deploy has no clients, and the client removes it at once.
        let keeps_replaced = replaced
            .deploy
            .as_ref()
            .is_none_or(|member| member.is_predecessor() || !member.is_undecided());
        let beside = CreateInput {
            keeps_replaced,
            ..input.clone()
        };
        let why = match obstacle(view, &beside, replaced) {
            Some(why) => why,
            None => match place(&beside, Some(new.clone())) {
                Ok(placed) => {
                    return Ok(placed.with_warning(bridge_warning(view, input, &new.service)));
                }
                Err(_) => "no node has the capacity for both".to_owned(),
            },
        };
        let warning = format!(
            "{} stops before its successor starts, because {why}",
            new.replica
        );
        let placed = place(
            input,
            Some(NewSuccessor {
                stops_first: true,
                ..new
            }),
        )?;
        Ok(placed.with_warning(Some(warning)))
    }
}

impl Placed {
    fn with_warning(self, warning: Option<String>) -> Self {
        let warnings = self.warning.into_iter().chain(warning);
        Self {
            warning: warnings.reduce(|first, second| format!("{first}; {second}")),
            ..self
        }
    }
}

/// Returns the warning for a service that was stopped before its update. Compose does that when a network changes.
fn no_rollback_warning(view: &View<'_>, input: &CreateInput<'_>) -> Option<String> {
    input.start_first?;
    let replaced = view.replaced(input)?;
    was_stopped(observed(view, &replaced)?).then(|| {
        format!(
            "{} was stopped before its update, so a failure is not rolled back",
            replaced.name
        )
    })
}

/// Returns the warning for a service that others call in a bridge network, where the engine's DNS returns all running containers.
/// Only the first successor gets it.
fn bridge_warning(
    view: &View<'_>,
    input: &CreateInput<'_>,
    service: &ComposeService,
) -> Option<String> {
    if view
        .cluster
        .deploy_of(service)
        .any(|(_, member)| member.is_undecided())
    {
        return None;
    }
    let networks = view.joins(input.wanted).ids();
    project_containers(view, service).iter().find_map(|caller| {
        let placement = view.placement_of(caller).filter(|_| depends_on(caller, &service.name, ""))?;
        let shared = placement.networks.iter().filter(|id| networks.contains(id));
        let bridge = shared.filter_map(|id| view.cluster.network(*id)).find(|network| !network.is_overlay())?;
        Some(format!(
            "calls from {} to {} can reach a container that is starting or stopping, because {} is a bridge network: use `driver: overlay`",
            placement.name, service.name, bridge.name
        ))
    })
}

/// Fails if the client is replacing a container that a rollback has removed since the client listed it.
fn check_replaced_exists(view: &View<'_>, input: &CreateInput<'_>) -> Result<(), Unplaceable> {
    let replaced = input.name.as_deref().and_then(predecessor_in);
    match replaced.and_then(|short_id| requests::failure_of(view.cluster, &input.caller, short_id))
    {
        Some(failure) => Err(Unplaceable::Conflict(format!(
            "an earlier update of {} has just been rolled back: run the command again",
            failure.service.name
        ))),
        None => Ok(()),
    }
}

/// Returns how the container joins a deploy. There is none for a job, or for a service that has nothing running.
fn successor(view: &View<'_>, input: &CreateInput<'_>) -> Option<NewSuccessor> {
    input.start_first?;
    let wanted = input.wanted;
    let name = input.name.as_deref()?;
    let service = ComposeService {
        project: wanted.label(labels::COMPOSE_PROJECT)?.to_owned(),
        name: wanted.label(labels::COMPOSE_SERVICE)?.to_owned(),
        team: input.caller.team.clone(),
    };
    if project_containers(view, &service)
        .iter()
        .any(|other| depends_on(other, &service.name, COMPLETED))
    {
        return None;
    }
    let running = running_replicas(view, &service);
    let is_underway = view
        .cluster
        .deploy_of(&service)
        .any(|(_, member)| !member.is_retired());
    let Some(short_id) = predecessor_in(name) else {
        let own = version(|label| wanted.label(label).map(str::to_owned));
        let is_new_version = running
            .iter()
            .any(|other| version(|label| other.label(label)) != own);
        return (is_underway || is_new_version).then(|| NewSuccessor {
            stopped_dependents: stopped_dependents(view, &service),
            service,
            replica: name.to_owned(),
            replaces: None,
            is_replaced_running: false,
            stops_first: false,
        });
    };
    // The container may have been rescheduled since the client listed it.
    let replaced = view
        .replaced(input)
        .or_else(|| view.cluster.placement_by_past_id(short_id).cloned())?;
    // A predecessor keeps its ingress ports even while it is stopped.
    let holds_port = replaced.ingress.as_ref().is_some_and(|ingress| {
        node_claims(input)
            .iter()
            .any(|claim| ingress.opens(&claim.port))
    });
    let is_replaced_running = replaced.should_be_running()
        || is_stopped_for_dependency(view, input, &replaced)
        || running
            .iter()
            .any(|other| replaced.container == Some(other.id));
    let is_needed = is_underway || is_replaced_running || !running.is_empty();
    if !is_needed || holds_port || replaced.team != service.team || replaced.belongs_to_task() {
        return None;
    }
    Some(NewSuccessor {
        stopped_dependents: stopped_dependents(view, &service),
        service,
        replica: name.split_once('_')?.1.to_owned(),
        replaces: Some(replaced.request),
        is_replaced_running,
        stops_first: false,
    })
}

/// Returns why the container cannot run beside the one that it replaces, whatever the nodes' capacity.
fn obstacle(view: &View<'_>, input: &CreateInput<'_>, replaced: &Placement) -> Option<String> {
    if let Some(why) = &input.start_first?.obstacle {
        return Some(why.clone());
    }
    if is_stopped_for_dependency(view, input, replaced) {
        return Some("it restarts with a service that it depends on".to_owned());
    }
    if replaced.if_lost.exclusive.is_some() {
        return Some("it is exclusive".to_owned());
    }
    let held = replaced
        .ports
        .iter()
        .filter(|claim| claim.origin != PortOrigin::Backend);
    let mut held = held.map(|claim| claim.substitutes.unwrap_or(claim.port.number));
    let is_wanted = |number: &u16| {
        let mut of_ingress = input.ingress.iter().flat_map(|request| &request.ports);
        of_ingress.any(|port| port.published == *number)
            || input
                .wanted
                .host_ports
                .iter()
                .any(|binding| match binding.wanted {
                    PortChoice::Number(wanted) => wanted == *number,
                    PortChoice::Range(first, last) => (first..=last).contains(number),
                    PortChoice::Random => false,
                })
    };
    if let Some(number) = held.find(is_wanted) {
        return Some(format!("both would need host port {number}"));
    }
    let quota = view
        .cluster
        .check_quota(input.caller.team.as_ref(), view.claim(input.wanted));
    (input.keeps_replaced && quota.is_err())
        .then(|| "the team's quota is too small for both".to_owned())
}

/// Returns true if Compose has stopped the container already, as it does for `restart: true` in `depends_on`.
fn is_stopped_for_dependency(
    view: &View<'_>,
    input: &CreateInput<'_>,
    replaced: &Placement,
) -> bool {
    let dependencies = input
        .wanted
        .label(labels::COMPOSE_DEPENDS_ON)
        .unwrap_or_default();
    dependencies
        .split(',')
        .any(|dependency| dependency.ends_with(":true"))
        && observed(view, replaced).is_some_and(|container| was_stopped(container))
}

/// Returns the containers that Compose has stopped because they restart with a service.
fn stopped_dependents(view: &View<'_>, service: &ComposeService) -> Vec<RequestId> {
    let mut all = project_containers(view, service);
    all.retain(|container| {
        was_stopped(container)
            && !compose::is_one_off(|name| container.label(name))
            && ["service_started:true", "service_healthy:true"]
                .iter()
                .any(|condition| depends_on(container, &service.name, condition))
    });
    all.iter()
        .filter_map(|container| container.request)
        .collect()
}

/// Returns true if a container has exited after a client's signal, however long that took.
pub(crate) fn was_stopped(container: &Container) -> bool {
    !container.state.is_up() && container.signalled > container.since.started
}

//! `POST /containers/create`: parses the scheduler's input, places the container and returns its engine's response.

use api_compat::ApiVersion;
use api_compat::containers::create::{Body, check_name};
use api_compat::extensions::original_request::Requested;
use api_compat::extensions::{container_ingress, label_warnings, labels};
use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::TeamName;
use flotilla_planner::access::{ingress, ownership};
use flotilla_planner::requests::containers::create::{
    CreateRequest, parse_body, uses_exposed_ports,
};
use flotilla_planner::revisions::compose::member_of_project;
use flotilla_planner::scheduler::{self, CreateInput, Unplaceable};
use flotilla_planner::sockets;
use flotilla_transport::full;
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, StatusCode};

use crate::Proxy;
use crate::docker::build::builders;
use crate::docker::{images, projects};
use crate::forward::exchange::Exchange;
use crate::forward::nodes;
use crate::forward::reply::{self, Outcome, from_manager};

/// Creates a container on the node that the scheduler chooses.
pub(super) async fn create(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let mut query = exchange.query()?;
    let bytes = exchange.read_json().await?;
    let (labelled, mut warnings) =
        crate::files::deploy_keys::apply(proxy, &exchange, bytes.clone())?;
    // A team's body got these labels before it was validated, and must not get any afterwards.
    let bytes = if exchange.peer.caller.team.is_some() {
        bytes
    } else {
        labelled
    };
    let name = query
        .text("name")
        .strip_prefix('/')
        .unwrap_or(query.text("name"))
        .to_owned();
    let mut corrected = Vec::new();
    let (mut body, reserved) =
        parse_body(&bytes, exchange.peer.caller.team.as_ref(), &mut corrected)?;
    if proxy.fleet.hosts().is_empty() {
        return Err(nodes::no_node_error(proxy));
    }
    builders::commit_tags(proxy).await;
    let team = exchange.peer.caller.team.as_ref();
    let request = read_create(proxy, team, &mut body, exchange.version).await?;
    let wanted = &request.wanted;
    // The engine looks up the image first: a missing image is an error that the client can act on.
    if !name.is_empty() && proxy.manager.core.image(&wanted.image).is_some() {
        check_name(&name)?;
    }
    query.remove("name");
    let is_scoped = sockets::role_of(wanted, exchange.peer.caller.team.is_some()).is_some();
    let sees_one_node =
        wanted.mounts_engine_socket() && !is_scoped && proxy.fleet.hosts().len() > 1;
    let body = Requested::record_first(&bytes, body.finish());
    let ticket = super::waiting::ticket(proxy, exchange.headers(), wanted)?;
    let input = CreateInput {
        ticket,
        name: (!name.is_empty()).then_some(name),
        body: &body,
        query,
        is_repeated: exchange.attempt.is_repeated,
        ..request.input(exchange.peer.caller.clone(), exchange.attempt.request)
    };
    let containers = &proxy.manager.containers;
    let report = crate::files::report(exchange.headers())?;
    let member = member_of_project(wanted, team);
    if let Some((project, service)) = &member {
        proxy.manager.projects.before_change(project, service).await;
    }
    let created = containers.create_with_binds(input, report.as_ref(), &mut warnings);
    let created = created.await;
    if let (Err(flotilla_control::Error::Queued), Some(ticket)) = (&created, ticket) {
        containers.until_retry(ticket).await;
    }
    let created = created.map_err(from_manager)?;
    if let Some((project, service)) = &member {
        proxy
            .manager
            .projects
            .after_change(project, service, &exchange.peer.caller);
    }
    let mut reply = reply::pass_through(created.reply.clone());
    warnings.extend(created.warning.clone());
    let ineffective = proxy
        .manager
        .view(|view| scheduler::untracked_labels(view, wanted));
    warnings.extend(ineffective.iter().map(|label| {
        format!(
            "the label {label} reserves nothing, because no node declares that resource: declare it with `flotilla \
             node update NODE --label-add {label}=COUNT`"
        )
    }));
    warnings.extend(reserved.into_iter().map(label_warnings::reserved));
    warnings.extend(proxy.manager.view(|view| {
        let node = view.inventory.node(created.node_id);
        let image = node.and_then(|node| node.images.find(&wanted.image));
        let image = image.and_then(|image| Json::parse(image.with_cluster_labels()?).ok());
        label_warnings::of_container(wanted, image)
    }));
    if exchange.peer.caller.team.is_none() {
        let volumes = wanted.volumes.iter();
        let networks = wanted.networks.iter();
        let volumes = volumes.map(|it| &*it.name);
        let networks = networks.map(|it| &**it);
        warnings.extend(ownership::warnings(
            &proxy.manager.cluster(),
            volumes,
            networks,
        ));
    }
    let has_label = wanted
        .labels
        .iter()
        .any(|(label, _)| label == labels::SOCKET);
    warnings.extend(sockets::label_warning(has_label, is_scoped));
    if sees_one_node {
        warnings.push(format!(
            "this container is given the engine socket of node {} and sees that node only: to work with the whole cluster, \
             set DOCKER_HOST to the cluster's address in it instead",
            created.node
        ));
    }
    warnings.extend(proxy.entry.warnings(&created).await);
    warnings.extend(proxy.manager.rescheduler.gather_project(wanted).await);
    if reply.status() == StatusCode::CREATED && !warnings.is_empty() {
        let warned = with_warnings(&created.reply.body, &warnings)?;
        reply
            .headers_mut()
            .insert(CONTENT_LENGTH, HeaderValue::from(warned.len()));
        *reply.body_mut() = full(warned);
    }
    Ok(reply)
}

/// Gathers the scheduler's input for a create or its dry run. Commits nothing.
pub(crate) async fn read_create<'a>(
    proxy: &Proxy,
    team: Option<&TeamName>,
    body: &mut Body<'a>,
    version: ApiVersion,
) -> Result<CreateRequest<'a>, ApiError> {
    let wanted = body.read()?;
    images::discover(proxy, &wanted.image).await;
    if !wanted.volumes.is_empty() {
        // A volume that seems new may exist on a node that has not synced yet.
        proxy.fleet.until_listed().await;
    }
    let routes_to_exposed = container_ingress::needs_exposed_ports(&wanted);
    if routes_to_exposed && proxy.manager.core.image(&wanted.image).is_none() {
        // The client pulls the image after this error, and not after one about the port.
        return Err(from_manager(Unplaceable::no_image(&wanted.image).into()));
    }
    let ports = if routes_to_exposed || uses_exposed_ports(&wanted) {
        proxy.manager.images.exposed_by(&wanted.image).await
    } else {
        Vec::new()
    };
    let mut labelled = wanted.labels.iter();
    let project = labelled.find(|(label, _)| label == labels::COMPOSE_PROJECT);
    projects::check_single_project(proxy, team, project.map(|(_, project)| &**project))?;
    let is_single_node = proxy.fleet.only().is_some();
    proxy.manager.view(|view| {
        let request = CreateRequest::new(view, body, wanted, ports, version, is_single_node)?;
        if let Some((team, routed)) = team.zip(request.ingress.as_ref()) {
            let team = view
                .cluster
                .team(team)
                .map_err(|refusal| from_manager(flotilla_control::Error::Refused(refusal)))?;
            ingress::check(
                view,
                team,
                &routed.labels,
                &routed.ports,
                "HostConfig.PortBindings",
            )?;
        }
        Ok(request)
    })
}

fn with_warnings(body: &[u8], extra: &[String]) -> Result<Vec<u8>, ApiError> {
    let parse_error =
        |error| ApiError::internal(format!("the engine's response cannot be read: {error}"));
    let mut edit = Edit::new(body).map_err(parse_error)?;
    let mut warnings: Vec<String> = edit
        .root()
        .get("Warnings")
        .map(|list| {
            list.elements()
                .map(|warning| warning.as_json().to_owned())
                .collect()
        })
        .unwrap_or_default();
    warnings.extend(extra.iter().map(|warning| quote(warning)));
    edit.set(&["Warnings"], &format!("[{}]", warnings.join(",")));
    Ok(edit.finish())
}

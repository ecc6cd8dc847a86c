//! Checks the routes, certificates and ingress ports of a team's service or container.

use std::collections::BTreeMap;

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::ingress_spec::{IngressSpec, Route, Tls};
use api_compat::swarm::service_spec::{PortConfig, PublishMode};
use flotilla_model::{ContainerIngress, Grant, Team};

use super::{admin_only, container, needs_grant, ownership};
use crate::view::View;

/// The ports that routes share without a grant.
const WEB_PORTS: [u16; 2] = [80, 443];

/// Fails unless the team may have these ingress labels and ports. Errors call the ports `field`.
pub fn check(
    view: &View<'_>,
    team: &Team,
    given: &BTreeMap<String, String>,
    ports: &[PortConfig],
    field: &str,
) -> Result<(), ApiError> {
    let spec = IngressSpec::read(given, ports).unwrap_or_default();
    match spec
        .routes
        .iter()
        .find_map(|route| ungranted_host(team, route))
    {
        Some("") => {
            let what = format!("the label {} without a host name", labels::ROUTE);
            return Err(admin_only(team, what));
        }
        Some(host) => {
            let what = format!("the label {} with {host}", labels::ROUTE);
            return Err(needs_grant(team, what, &Grant::Route(host.to_owned())));
        }
        None => {}
    }
    match &spec.tls {
        Some(Tls::Secret(name)) => {
            let found = ownership::file(view.cluster, team, Kind::Secret, name).ok();
            found
                .filter(|secret| secret.name == *name)
                .ok_or_else(|| Kind::Secret.missing(&[name]))?;
        }
        // The managers would send requests to the team's URL.
        Some(Tls::Acme(_))
            if given
                .get(labels::TLS)
                .is_some_and(|value| value.contains(':')) =>
        {
            return Err(admin_only(
                team,
                format!("the label {} with a URL", labels::TLS),
            ));
        }
        Some(Tls::Acme(_)) | None => {}
    }
    for port in ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
    {
        let number = port.published;
        ownership::check_observed_port(view, team, &port.protocol, number)?;
        if !is_shared(&spec, port) {
            container::check_ports(team, field, number..=number)?;
        }
    }
    Ok(())
}

/// Returns the grants that the team lacks for a container's routes and ingress ports.
pub(super) fn missing_grants(team: &Team, ingress: &ContainerIngress) -> Vec<Grant> {
    let spec = ingress.spec();
    let hosts = spec
        .routes
        .iter()
        .filter_map(|route| ungranted_host(team, route));
    let exclusive = ingress
        .port_configs()
        .into_iter()
        .filter(|port| !is_shared(&spec, port));
    let ports = exclusive
        .filter_map(|port| container::ungranted_port(team, port.published..=port.published));
    let routes = hosts.map(|host| Grant::Route(host.to_owned()));
    routes
        .chain(ports.map(|port| Grant::Ports(port, port)))
        .collect()
}

/// Returns a route's host without its wildcard, unless a grant covers it. No grant covers a route without a host.
fn ungranted_host<'a>(team: &Team, route: &'a Route) -> Option<&'a str> {
    let host = route.host.trim_start_matches("*.");
    let covers = |domain: &str| {
        let subdomain = host.strip_suffix(domain);
        subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
    };
    let mut grants = team.grants.iter();
    let is_granted = grants.any(|grant| matches!(grant, Grant::Route(domain) if covers(domain)));
    (host.is_empty() || !is_granted).then_some(host)
}

fn is_shared(spec: &IngressSpec, port: &PortConfig) -> bool {
    let is_routed =
        !spec.routes.is_empty() && port.protocol == "tcp" && spec.is_http(port.published);
    is_routed && WEB_PORTS.contains(&port.published)
}

//! Validates the deploy of a whole stack.
//!
//! **Invariant**: each spec passes the checks of a request for that service alone.

use std::collections::BTreeSet;

use api_compat::ApiVersion;
use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::{self, Lookup};
use api_compat::swarm::file_spec::{FileSpec, Kind};
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::stored_spec;
use bytes::Bytes;
use flotilla_control::StackRequest;
use flotilla_model::admin_api::{StackDeploy, StackService};
use flotilla_model::files::Report;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{Caller, RequestId, ServiceId};
use flotilla_planner::access::{objects, projects};
use flotilla_planner::rollouts::failing_services;
use flotilla_planner::rollouts::stack::{Target, TargetService, about_service, with_current_files};
use flotilla_state::Cluster;
use flotilla_transport::full;
use http::header::CONTENT_TYPE;
use http::{Method, Request};

use super::projects::new_rollout;
use super::requests::read_json;
use crate::docker::networks::lookup::find_for_service;
use crate::docker::swarm::{REGISTRY_AUTH, services};
use crate::failover::attempt::Attempt;
use crate::forward::exchange::{Exchange, Peer};
use crate::forward::reply::{self, Outcome, from_manager};
use crate::server::cross_origin::Transport;
use crate::{Proxy, access};

/// One request to deploy a stack.
struct Validation<'a> {
    proxy: &'a Proxy,
    stack: &'a ProjectKey,
    caller: &'a Caller,
    id: RequestId,
    is_dry_run: bool,
}

/// Plans a deploy, and begins it unless it is a dry run.
pub(super) async fn deploy(
    proxy: &Proxy,
    name: String,
    body: &Bytes,
    report: Option<Report>,
    caller: Caller,
    request_id: Option<RequestId>,
) -> Outcome {
    let request: StackDeploy = read_json(body)?;
    let manager = &proxy.manager;
    let stack = ProjectKey {
        name,
        is_stack: true,
        team: caller.team.clone(),
    };
    let rollout = new_rollout(request_id, &caller, None, request.timeout_seconds)?;
    let (names, mut specs) = read_services(&stack, &request.services)?;
    let obsolete = obsolete_services(&manager.cluster(), &stack, &request.remove, &names)?;
    if names.is_empty() && !manager.cluster().is_deployed(&stack) {
        return Err(ApiError::bad_parameter(
            "a new stack needs at least one service",
        ));
    }
    let resolved = manager
        .containers
        .resolve_service_binds(&mut specs, report.as_ref(), &caller);
    let mut warnings = resolved.await.map_err(from_manager)?;

    let validation = Validation {
        proxy,
        stack: &stack,
        caller: &caller,
        id: rollout.id,
        is_dry_run: request.dry_run,
    };
    let mut validated = StackRequest {
        files: validation.files(&request)?,
        target: Target {
            obsolete,
            ..Target::default()
        },
    };
    for ((name, spec), service) in names.iter().zip(&specs).zip(request.services) {
        validated.target.services.push(
            validation
                .service(name, spec, service.registry_auth)
                .await
                .map_err(|error| about_service(name, error))?,
        );
    }
    let plan = manager
        .projects
        .deploy_stack(&stack, validated, rollout, request.dry_run)
        .await;
    let mut plan = plan.map_err(|error| access::error_for(proxy, &caller, error))?;
    let cluster = manager.cluster();
    for name in &names {
        if let Some(service) = cluster.service_named(name).filter(|_| !request.dry_run) {
            warnings = services::warnings(proxy, service.id, warnings).await;
        }
    }
    warnings.extend(manager.view(|view| failing_services(view, &stack, &plan)));
    plan.warnings = warnings;
    reply::ok_json(&plan)
}

/// Returns the names and the specs. Fails unless they are those of distinct services of the stack.
fn read_services(
    stack: &ProjectKey,
    services: &[StackService],
) -> Result<(Vec<String>, Vec<String>), ApiError> {
    let mut seen = BTreeSet::new();
    let read = |service: &StackService| {
        let name = service.spec["Name"].as_str().unwrap_or("without a name");
        let named = |error| about_service(name, error);
        // A valid reference has an ID. The names are resolved later.
        let text = stored_spec::with_file_ids(&service.spec.to_string(), |_, _| Some("0".into()));
        let text = text.map_err(named)?;
        let spec = ServiceSpec::parse(&text).map_err(named)?;
        let prefix = format!("{}_", stack.name);
        if spec.name.starts_with(&prefix)
            && spec.labels.get(labels::STACK) == Some(&stack.name)
            && seen.insert(spec.name.clone())
        {
            return Ok((spec.name, text));
        }
        Err(ApiError::bad_parameter(format!(
            "each service needs the label {}={:.80}, and its own name that begins with {prefix:.80}",
            labels::STACK,
            stack.name
        )))
    };
    services.iter().map(read).collect()
}

/// Reads the IDs of the services to remove. Fails if the request also deploys one of them.
fn obsolete_services(
    cluster: &Cluster,
    stack: &ProjectKey,
    ids: &[String],
    deployed: &[String],
) -> Result<BTreeSet<ServiceId>, ApiError> {
    let read = |id: &String| {
        id.parse()
            .map_err(|_| ApiError::bad_parameter(format!("invalid service ID: {id:.80}")))
    };
    let obsolete: BTreeSet<_> = ids.iter().map(read).collect::<Result<_, _>>()?;
    let mut services = cluster.services_in(stack);
    match services.find(|it| obsolete.contains(&it.id) && deployed.contains(&it.name)) {
        Some(service) => Err(ApiError::bad_parameter(format!(
            "service {} cannot be both deployed and removed",
            service.name
        ))),
        None => Ok(obsolete),
    }
}

impl Validation<'_> {
    fn files(&self, request: &StackDeploy) -> Result<Vec<(Kind, FileSpec)>, ApiError> {
        let team = access::team_of(self.proxy, self.caller)?;
        let mut all = Vec::new();
        for (kind, specs) in [
            (Kind::Secret, &request.secrets),
            (Kind::Config, &request.configs),
        ] {
            for text in specs.iter().map(ToString::to_string) {
                if let Some(team) = &team {
                    objects::check_file(
                        &self.proxy.manager.cluster(),
                        team,
                        kind,
                        text.as_bytes(),
                    )?;
                }
                all.push((kind, FileSpec::parse(kind, &text)?));
            }
        }
        // A stack file may declare one object under several keys.
        let mut seen = BTreeSet::new();
        all.retain(|(kind, spec)| seen.insert((*kind, spec.name.clone())));
        Ok(all)
    }

    async fn service(
        &self,
        name: &str,
        spec: &str,
        registry_auth: Option<String>,
    ) -> Result<TargetService, ApiError> {
        let proxy = self.proxy;
        let cluster = self.proxy.manager.cluster();
        let (mut spec, mut pending) = with_current_files(&cluster, self.stack, spec)?;
        if self.is_dry_run {
            let mut missing = stored_spec::networks(&spec);
            missing.retain(|network| {
                proxy
                    .manager
                    .view(|view| find_for_service(view, network).is_err())
            });
            spec = stored_spec::without_networks(&spec, &missing)?;
            pending.extend(missing.iter().map(|network| format!("network {network}")));
        } else if let Some(file) = pending.first() {
            return Err(ApiError::not_found(format!("{file} not found")));
        }
        let mut exchange = self.create_request(&spec, registry_auth.as_deref())?;
        if let Some(team) = access::team_of(proxy, self.caller)? {
            let before = cluster
                .service_named(name)
                .filter(|service| service.team == self.stack.team);
            access::validate_spec(proxy, &team, before.map(AsRef::as_ref), &mut exchange).await?;
        } else {
            proxy
                .manager
                .view(|view| projects::check_for_admin(view, spec.as_bytes()))?;
        }
        let spec =
            services::with_network_ids(proxy, &services::spec_in(proxy, &mut exchange).await?)?;
        Ok(TargetService {
            spec,
            registry_auth,
            pending,
        })
    }

    /// Returns the request that would create a service.
    fn create_request(
        &self,
        spec: &str,
        registry_auth: Option<&str>,
    ) -> Result<Exchange, ApiError> {
        const PATH: &str = "/services/create";
        let Lookup::Found(route) = route::lookup(&Method::POST, PATH, None) else {
            return Err(ApiError::page_not_found());
        };
        let mut request = Request::post(PATH).header(CONTENT_TYPE, "application/json");
        if let Some(auth) = registry_auth {
            request = request.header(REGISTRY_AUTH, auth);
        }
        Ok(Exchange {
            request: request
                .body(full(spec.to_owned()))
                .map_err(|_| ApiError::bad_parameter("invalid registry credentials"))?,
            route,
            version: ApiVersion::MAX,
            peer: Peer::new(
                self.caller.clone(),
                self.caller.identity.clone(),
                Transport::Unix,
            ),
            max_body: self.proxy.settings.max_body,
            attempt: Attempt::first(self.id),
        })
    }
}

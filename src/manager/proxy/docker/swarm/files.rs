//! `/secrets…` and `/configs…`.
//!
//! **Invariant**: responses never contain a secret's data.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::route::Operation;
use api_compat::swarm::container_spec::FileReference;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use api_compat::swarm::filter::{Object, Objects};
use api_compat::swarm::responses::{self, Meta};
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::ServiceFile;
use flotilla_planner::access::ownership;
use flotilla_state::Cluster;
use http::StatusCode;

use super::lookup::{Named, find};
use crate::Proxy;
use crate::access::error_for;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_manager};

impl Named for &Arc<ServiceFile> {
    fn id(&self) -> String {
        self.id.to_string()
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Handles requests for secrets and configs.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    use Operation as O;
    let kind = match exchange.route.operation {
        O::SecretList | O::SecretInspect | O::SecretCreate | O::SecretUpdate | O::SecretRemove => {
            Kind::Secret
        }
        _ => Kind::Config,
    };
    match exchange.route.operation {
        O::SecretList | O::ConfigList => list(proxy, exchange, kind).await,
        O::SecretCreate | O::ConfigCreate => create(proxy, exchange, kind).await,
        O::SecretUpdate | O::ConfigUpdate => update(proxy, exchange, kind).await,
        O::SecretRemove | O::ConfigRemove => remove(proxy, exchange, kind).await,
        _ => {
            let known = named(&proxy.manager.cluster(), kind, exchange.name())?;
            Ok(reply::json(StatusCode::OK, render(proxy, &known).await?))
        }
    }
}

async fn list(proxy: &Proxy, exchange: Exchange, kind: Kind) -> Outcome {
    let accepted = match kind {
        Kind::Secret => filters::SECRETS,
        Kind::Config => filters::CONFIGS,
    };
    let filters = Filters::parse(exchange.query()?.text("filters"))?;
    let wanted = Objects::parse(&filters, accepted)?;
    let cluster = proxy.manager.cluster();
    let mut items = Vec::new();
    let visible: Vec<_> = match &exchange.peer.caller.team {
        Some(team) => ownership::files(&cluster, team, kind).collect(),
        None => cluster.files_of_kind(kind).collect(),
    };
    for known in visible {
        let is_wanted = wanted.matches(&Object {
            id: &known.id.to_string(),
            name: &known.name,
            labels: &known.labels,
        });
        if is_wanted {
            match render(proxy, known).await {
                Ok(item) => items.push(item),
                // It was removed meanwhile.
                Err(_) if proxy.manager.cluster().file(known.id).is_none() => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(reply::json(
        StatusCode::OK,
        format!("[{}]", items.join(",")),
    ))
}

async fn create(proxy: &Proxy, mut exchange: Exchange, kind: Kind) -> Outcome {
    let spec = FileSpec::parse(kind, &body_of(&mut exchange).await?)?;
    let request = exchange.attempt.request;
    let caller = &exchange.peer.caller;
    let services = &proxy.manager.services;
    let created = services.create_file(kind, spec, request, caller).await;
    let id = created.map_err(from_manager)?;
    let body = serde_json::json!({ "ID": id }).to_string();
    Ok(reply::json(StatusCode::CREATED, body))
}

async fn update(proxy: &Proxy, mut exchange: Exchange, kind: Kind) -> Outcome {
    let version = exchange.query()?.text("version").parse::<u64>();
    let version =
        version.map_err(|_| ApiError::bad_parameter(format!("invalid {kind} version")))?;
    let body = body_of(&mut exchange).await?;
    let known = named(&proxy.manager.cluster(), kind, exchange.name())?;
    let services = &proxy.manager.services;
    let data = proxy.manager.core.file_data(&known).await;
    let spec = spec_of(&known, data.map_err(from_manager)?);
    let labels = spec.labels_of_update(kind, &body)?;
    let caller = &exchange.peer.caller;
    let updated = services.label_file(known.id, version, labels.clone(), caller);
    let updated = updated.await;
    let cluster = proxy.manager.cluster();
    let matches_request = cluster
        .file(known.id)
        .is_some_and(|now| now.labels == labels);
    let updated = exchange.attempt.updated(updated, matches_request);
    updated.map_err(from_manager)?;
    Ok(reply::status(StatusCode::OK))
}

async fn remove(proxy: &Proxy, exchange: Exchange, kind: Kind) -> Outcome {
    let known = named(&proxy.manager.cluster(), kind, exchange.name())?;
    let services = &proxy.manager.services;
    let caller = &exchange.peer.caller;
    let removed = services.remove_file(known.id, caller).await;
    removed.map_err(|error| error_for(proxy, caller, error))?;
    Ok(reply::status(StatusCode::NO_CONTENT))
}

async fn body_of(exchange: &mut Exchange) -> Result<String, ApiError> {
    let body = exchange.read_json().await?;
    String::from_utf8(body.to_vec())
        .map_err(|_| ApiError::bad_parameter("invalid JSON: it is not UTF-8"))
}

/// Finds a secret or a config by ID, name, or ID prefix.
pub(super) fn named(
    cluster: &Cluster,
    kind: Kind,
    reference: &str,
) -> Result<Arc<ServiceFile>, ApiError> {
    let by_id = reference.parse().ok().and_then(|id| cluster.file(id));
    if let Some(file) = by_id.filter(|file| file.kind == kind && !file.is_retired) {
        return Ok(Arc::clone(file));
    }
    let all: Vec<_> = cluster.files_of_kind(kind).collect();
    find(&kind.to_string(), reference, all.into_iter()).cloned()
}

fn spec_of(known: &ServiceFile, data: Vec<u8>) -> FileSpec {
    FileSpec {
        name: known.name.clone(),
        labels: known.labels.clone(),
        data,
        is_template: known.is_template,
    }
}

/// Returns a secret without its data, or a config with it.
async fn render(proxy: &Proxy, known: &ServiceFile) -> Result<String, ApiError> {
    let data = match known.kind {
        Kind::Secret => Vec::new(),
        Kind::Config => {
            let data = proxy.manager.core.file_data(known).await;
            data.map_err(from_manager)?
        }
    };
    Ok(responses::json(&responses::File {
        meta: Meta {
            id: &known.id.to_string(),
            version: known.version,
            created_at: known.created_at,
            updated_at: known.updated_at,
        },
        spec: &spec_of(known, data).shown(),
    }))
}

/// Rejects a service with secrets or configs that do not exist.
pub(super) fn check_references(cluster: &Cluster, spec: &ServiceSpec) -> Result<(), ApiError> {
    let container = &spec.task.container;
    for (kind, references) in [
        (Kind::Secret, &container.secrets),
        (Kind::Config, &container.configs),
    ] {
        let is_missing = |reference: &&FileReference| {
            let known = reference.id.parse().ok().and_then(|id| cluster.file(id));
            !known.is_some_and(|known| known.kind == kind && known.name == reference.name)
        };
        let missing = references.iter().filter(is_missing);
        let missing: Vec<_> = missing.map(|reference| &*reference.name).collect();
        if !missing.is_empty() {
            return Err(kind.missing(&missing));
        }
    }
    Ok(())
}

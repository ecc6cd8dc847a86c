//! Uploads for the read-only binds of services.
//!
//! A spec keeps its binds as they were sent, and a label names their uploads. So other content replaces the tasks, a rollback
//! restores the former content, and a client without the files can still change the service.
//!
//! **Invariant**: a client may send any label, so a team's service gets only that team's uploads.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::containers::create::Body;
use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::ErrorText;
use api_compat::swarm::stored_spec;
use api_compat::swarm::task_files::is_within;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::files::{Bind, FileMount, Origin, Storage, Version, edit_list, paths};
use flotilla_model::{Digest, MissingBind, Service, TeamName};
use flotilla_state::{Cluster, uploads};

use super::stored::Data;
use crate::sockets;

/// The IDs of uploads, by the sources of binds.
pub type Uploads = BTreeMap<String, Digest>;

/// Returns the uploads in a spec's label.
pub fn uploads_in(spec: &str) -> Uploads {
    // Few services have the label, and the others need no parsing.
    let label = spec
        .contains(labels::UPLOADS)
        .then(|| stored_spec::label(spec, labels::UPLOADS))
        .flatten();
    label
        .and_then(|text| serde_json::from_str(&text).ok())
        .unwrap_or_default()
}

/// Returns the uploads that services need for their next tasks, and those that any rollback needs.
pub fn uploads_in_use(cluster: &Cluster) -> BTreeSet<Digest> {
    let specs = cluster
        .services()
        .flat_map(|service| service.previous.iter().chain([&service.spec]));
    let former = cluster
        .rollouts()
        .flat_map(|(_, rollout)| rollout.former_specs())
        .map(|(text, _)| text);
    let named = specs
        .map(|spec| &*spec.text)
        .chain(former)
        .flat_map(|text| uploads_in(text).into_values());
    named
        .chain(
            cluster
                .protected_revisions()
                .flat_map(|revision| revision.uploads.clone()),
        )
        .collect()
}

/// Returns the binds of a new spec that may refer to the client's files.
pub fn unresolved_binds(cluster: &Cluster, team: Option<&TeamName>, spec: &str) -> Vec<Bind> {
    let mut open = binds(spec);
    let current = service_of(cluster, spec);
    if open.is_empty()
        || cluster.policy().missing_bind != MissingBind::Auto
        || current.is_some_and(|service| service.team.as_ref() != team)
    {
        return Vec::new();
    }
    let served = mounts(cluster, team, spec);
    let on_nodes = current
        .map(|service| node_paths(cluster, service))
        .unwrap_or_default();
    open.retain(|bind| {
        !paths::is_everywhere(&bind.source)
            && !sockets::is_socket(&bind.source)
            && !on_nodes.contains(&bind.source)
            && !served.iter().any(|mount| mount.target == bind.target)
    });
    open
}

/// Returns the spec with a label for those of the uploads that it binds. Fails if it would lose one, because the client's
/// files are unknown.
pub fn with_uploads(
    cluster: &Cluster,
    team: Option<&TeamName>,
    spec: &str,
    new: &Uploads,
    is_known: impl Fn(&str) -> bool,
) -> Result<String, ApiError> {
    let bound = binds(spec);
    let before = uploads_in(spec);
    let is_bound = |source: &str| {
        bound
            .iter()
            .any(|bind| bind.is_read_only && bind.source == source)
    };
    let mut all = before.clone();
    all.extend(new.clone());
    all.retain(|source, _| is_bound(source));
    let current = service_of(cluster, spec).filter(|service| service.team.as_ref() == team);
    let mut uploaded = current
        .into_iter()
        .flat_map(|service| uploads_in(&service.spec.text).into_keys());
    if let Some(lost) =
        uploaded.find(|source| is_bound(source) && !all.contains_key(source) && !is_known(source))
    {
        return Err(ApiError::bad_parameter(format!(
            "the service binds an upload of {lost}, and this client's copy is missing or cannot be read: deploy from a machine \
             that has it, with `flotilla stack deploy` or through `flotilla connect`"
        )));
    }
    if all == before {
        return Ok(spec.to_owned());
    }
    let label = (!all.is_empty()).then(|| serde_json::json!(all).to_string());
    stored_spec::with_label(spec, labels::UPLOADS, label.as_deref())
}

/// Returns the mounts that the cluster serves to the tasks of a spec.
pub fn mounts(cluster: &Cluster, team: Option<&TeamName>, spec: &str) -> Vec<FileMount> {
    let named = uploads_in(spec);
    if named.is_empty() {
        return Vec::new();
    }
    let mount = |bind: &Bind| {
        let upload = uploads::get(cluster, *named.get(&bind.source)?)
            .filter(|upload| team.is_none() || upload.team.as_ref() == team)?;
        let storage = if is_secret(bind) {
            Storage::Secret
        } else {
            Storage::Config
        };
        let origin = Origin {
            team: team.cloned(),
            ..Origin::new(&bind.source, None)
        };
        let copy = Data {
            storage,
            volume: storage.volume(upload.id),
            origin,
            nodes: BTreeMap::new(),
            loss: None,
        };
        Some(FileMount {
            version: Some(Version {
                id: upload.id,
                totals: upload.totals,
                stamp: None,
            }),
            ..copy.mount(bind)
        })
    };
    binds(spec)
        .iter()
        .filter(|bind| bind.is_read_only)
        .filter_map(mount)
        .collect()
}

/// Returns a task's create body without the binds that are uploads, for which a team needs no grant.
pub fn without_mounts(body: Vec<u8>, served: &[FileMount]) -> Result<Vec<u8>, ApiError> {
    if served.is_empty() {
        return Ok(body);
    }
    let is_served = |bind: Bind| {
        served
            .iter()
            .any(|mount| (&mount.source, &mount.target) == (&bind.source, &bind.target))
    };
    let mut body = Body::parse(&body)?;
    edit_list(
        &mut body,
        "Mounts",
        |entry| !Bind::read(*entry).is_some_and(is_served),
        &[],
    );
    Ok(body.finish())
}

/// Adds the remedies to an engine's error about a task's missing path. `docker stack deploy` hides the warnings of a create.
pub fn with_hint(error: String) -> String {
    if !ErrorText::MissingBindSource.is_in(&error) {
        return error;
    }
    format!(
        "{error} (create it on the nodes, or bind your own copy with `:ro` and deploy with `flotilla stack deploy`)"
    )
}

/// Returns true if nodes must keep a bind's content in memory.
pub fn is_secret(bind: &Bind) -> bool {
    is_within(&bind.target, "/run/secrets")
}

fn binds(spec: &str) -> Vec<Bind> {
    Json::parse(spec.as_bytes())
        .map(Bind::of_service)
        .unwrap_or_default()
}

fn service_of<'a>(cluster: &'a Cluster, spec: &str) -> Option<&'a Service> {
    let name = Json::parse(spec.as_bytes())
        .ok()?
        .get_folded("Name")?
        .str()?;
    cluster.service_named(&name).map(AsRef::as_ref)
}

/// Returns the sources that a service's tasks have found on their nodes. They keep that meaning while those nodes are down.
fn node_paths(cluster: &Cluster, service: &Service) -> BTreeSet<String> {
    let mut tasks = cluster.tasks_of(service.id);
    let has_run = tasks.any(|task| {
        service.is_current(task) && (task.ran_at.is_some() || task.state == TaskState::Complete)
    });
    let sources = binds(&service.spec.text)
        .into_iter()
        .map(|bind| bind.source);
    let uploaded = uploads_in(&service.spec.text);
    sources
        .filter(|source| has_run && !uploaded.contains_key(source))
        .collect()
}

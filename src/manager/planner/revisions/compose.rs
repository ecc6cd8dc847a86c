//! Reads the revision of a Compose project from its containers.
//!
//! Compose sends no end marker. But it creates all containers before it starts any, so an `up` has ended once none is unstarted.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::containers::compose::is_one_off;
use api_compat::containers::create::{Body, Create};
use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use flotilla_model::files::{FileMount, Hasher};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::revision::{ProjectKey, Revision, ServiceVersion};
use flotilla_model::{ContainerId, Digest, Placement, RequestId, TeamName};
use flotilla_state::Cluster;
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{SavedService, SavedSpecs, Settled};
use crate::access::container::own_constraints;
use crate::deploys::{requests, service_containers, was_stopped};
use crate::scheduler::successor::predecessor_in;
use crate::view::{ExitCause, View, is_anonymous};

/// After this time, an unstarted container no longer means that more are being created.
const CREATE_TIME: SignedDuration = SignedDuration::from_mins(10);

/// A container of a project's service.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The service.
    pub service: String,
    /// Its record.
    pub placement: Placement,
    /// Its observation.
    pub container: Arc<Container>,
}

/// A container in a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedReplica {
    /// Its name.
    pub name: String,
    /// The IDs by which other containers may refer to it.
    pub ids: Vec<ContainerId>,
    /// The anonymous volumes in the `Mounts` of its inspect response.
    pub mounts: Vec<Value>,
    /// Its encoded create spec.
    pub create_spec: String,
}

/// The parts of a container's create spec.
#[derive(Debug)]
pub struct SpecParts<'a> {
    /// The create body.
    pub body: &'a [u8],
    /// The ID of its image.
    pub image_id: Option<String>,
    /// A hash of the files that Compose has copied into it.
    pub copies: Digest,
    /// See [`SavedReplica::mounts`].
    pub mounts: Vec<Value>,
    /// The whole spec.
    pub encoded: String,
}

impl Replica {
    /// Returns its exit code, if it has ended by itself and for good.
    fn final_exit(&self, view: &View<'_>) -> Option<i32> {
        self.container.exit_code().filter(|_| {
            !was_stopped(&self.container)
                && !self.placement.if_lost.restarts
                && view.exit_cause(&self.container) == ExitCause::Own
        })
    }
}

/// Returns the services that a rollback to the revision of these containers would not run: jobs, and those that were never started. `known` has those that were found
/// earlier, when the cause of their exit may have been clearer.
pub fn completed(
    view: &View<'_>,
    replicas: &[Replica],
    known: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut names = services_where(replicas, |replica| {
        replica.final_exit(view) == Some(0) || replica.container.state == RunState::Created
    });
    let stopped = services_where(replicas, |replica| !replica.container.state.is_up());
    names.extend(known.intersection(&stopped).cloned());
    names
}

/// Returns the placements and runs of a revision's containers that have ended, and may be jobs that it does not list as completed.
/// It reads no labels, so it is cheap enough to be polled.
pub fn ended_runs(cluster: &Cluster, latest: &Revision) -> BTreeSet<(RequestId, u32)> {
    latest
        .services
        .iter()
        .filter(|(name, _)| !latest.completed.contains(*name))
        .flat_map(|(_, service)| &service.containers)
        .filter_map(|name| cluster.placement_named(name))
        .filter(|placement| !placement.holds_resources && !placement.if_lost.restarts)
        .map(|placement| (placement.request, placement.run))
        .collect()
}

/// Returns the completed services of a revision that still have its containers.
pub fn still_completed(replicas: &[Replica], latest: &Revision) -> BTreeSet<String> {
    services_where(replicas, |replica| {
        latest.completed.contains(&replica.service) && replica.placement.at <= latest.at
    })
}

/// Returns the services that a revision lacks, and that have failed for good. Such is the first migration of a release that was
/// rolled back, because no container waits for it any more.
pub fn failed_additions(
    view: &View<'_>,
    replicas: &[Replica],
    latest: &Revision,
) -> BTreeSet<String> {
    services_where(replicas, |replica| {
        !latest.services.contains_key(&replica.service)
            && replica.final_exit(view).is_some_and(|code| code != 0)
    })
}

/// Returns the services in which all replicas meet a condition.
fn services_where(replicas: &[Replica], condition: impl Fn(&Replica) -> bool) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(replicas.iter().map(|replica| replica.service.clone()));
    for other in replicas.iter().filter(|replica| !condition(replica)) {
        names.remove(&other.service);
    }
    names
}

/// Returns the containers of a project that Compose sees, by name. Jobs are left out, because a rollback must not repeat them.
pub fn replicas(view: &View<'_>, project: &ProjectKey) -> Vec<Replica> {
    let replica = |container: Arc<Container>| {
        let placement = Placement::clone(view.placement_of(&container)?);
        let service = container.label(labels::COMPOSE_SERVICE)?;
        (!placement.belongs_to_task() && !requests::is_hidden(view.cluster, &container)).then_some(
            Replica {
                service,
                placement,
                container,
            },
        )
    };
    let mut all: Vec<_> = service_containers(view, project)
        .into_iter()
        .filter_map(replica)
        .collect();
    all.sort_by(|one, other| one.placement.name.cmp(&other.placement.name));
    all
}

/// Returns a container of the latest revision that exists, but is not observed.
pub fn unobserved<'a>(view: &View<'a>, project: &ProjectKey) -> Option<&'a String> {
    let mut names = view
        .cluster
        .revisions(project)
        .last()?
        .services
        .values()
        .flat_map(|service| &service.containers);
    names.find(|name| {
        let placement = view
            .cluster
            .placement_named(name)
            .filter(|placement| placement.team == project.team);
        placement.is_some_and(|placement| {
            let container = placement.container.and_then(|id| view.inventory.get(&id));
            // The placeholder for a container of a node that has never synced has neither an image nor its labels.
            container.is_none_or(|container| container.image().is_none())
        })
    })
}

/// Returns `None` while a client may be changing the project, or one of its containers is unknown.
pub fn settled(view: &View<'_>, project: &ProjectKey, replicas: &[Replica]) -> Option<Settled> {
    let mut deploys = view.cluster.deploys_in(&project.name);
    if deploys.any(|(_, member)| member.is_undecided()) || unobserved(view, project).is_some() {
        return None;
    }
    let mut source = Hasher::default();
    for Replica {
        placement,
        container,
        ..
    } in replicas
    {
        let is_new = container.state == RunState::Created
            && view.now.duration_since(placement.at) < CREATE_TIME;
        if is_new || predecessor_in(&placement.name).is_some() {
            return None;
        }
        source.update(placement.create_spec_id?.as_bytes());
    }
    Some(Settled {
        source: source.finish(),
        at: replicas.iter().map(|replica| replica.placement.at).max()?,
    })
}

/// Describes a service that has only this container.
pub fn save(replica: &Replica, spec: SpecParts<'_>) -> Result<SavedService, ApiError> {
    let Replica {
        placement,
        container,
        ..
    } = replica;
    let wanted = Body::parse(spec.body)?.read()?;
    let mounts: BTreeSet<_> = FileMount::all(&wanted)
        .into_iter()
        .filter_map(|mount| Some((mount.target, mount.version?.id)))
        .collect();
    // Compose's hash leaves out the image, the files and the `deploy:` keys. The body itself differs with each create.
    let own = wanted
        .labels
        .iter()
        .filter(|(label, _)| label.starts_with(labels::PREFIX) && !labels::is_hidden(label))
        // The constraints of a team are no part of its release.
        .filter_map(|(label, value)| match &**label {
            labels::CONSTRAINT => Some((
                label,
                own_constraints(
                    value,
                    wanted.label(labels::TEAM_CONSTRAINT).unwrap_or_default(),
                ),
            ))
            .filter(|(_, own)| !own.is_empty()),
            _ => Some((label, value.to_string())),
        });
    let image = wanted
        .label(labels::COMPOSE_IMAGE)
        .or(spec.image_id.as_deref());
    let identity = serde_json::json!([
        wanted.label(labels::COMPOSE_CONFIG),
        image,
        mounts,
        BTreeSet::from_iter(own),
        spec.copies
    ]);
    let requested = wanted
        .label(labels::REQUESTED)
        .and_then(|record| serde_json::from_str::<Value>(record).ok());
    Ok(SavedService {
        version: ServiceVersion {
            hash: Hasher::of(identity.to_string()),
            containers: vec![placement.name.clone()],
            spec_version: None,
        },
        spec: String::from_utf8_lossy(spec.body).into_owned(),
        image: requested.unwrap_or_default()["image"]
            .as_str()
            .unwrap_or(&wanted.image)
            .to_owned(),
        image_id: spec.image_id,
        registry_auth: None,
        uploads: mounts.into_iter().map(|(_, upload)| upload).collect(),
        files: BTreeSet::new(),
        replicas: vec![SavedReplica {
            name: placement.name.clone(),
            ids: placement
                .past
                .iter()
                .copied()
                .chain([container.id])
                .collect(),
            mounts: spec.mounts,
            create_spec: spec.encoded,
        }],
    })
}

/// Returns the anonymous volumes in the `Mounts` of a container's inspect response.
pub fn anonymous_mounts(inspected: &[u8]) -> Vec<Value> {
    let inspected: Value = serde_json::from_slice(inspected).unwrap_or_default();
    let all = inspected["Mounts"].as_array().into_iter().flatten();
    all.filter(|mount| mount["Name"].as_str().is_some_and(is_anonymous))
        .cloned()
        .collect()
}

/// Joins the replicas of each service. Returns `None` if a service has several versions.
pub fn join(replicas: Vec<(Replica, SavedService)>) -> Option<SavedSpecs> {
    let mut specs = SavedSpecs::new();
    for (replica, mut saved) in replicas {
        match specs.get_mut(&replica.service) {
            None => drop(specs.insert(replica.service, saved)),
            Some(first) if first.version.hash == saved.version.hash => {
                first
                    .version
                    .containers
                    .append(&mut saved.version.containers);
                first.replicas.append(&mut saved.replicas);
            }
            Some(_) => return None,
        }
    }
    Some(specs)
}

/// Returns true if Compose has created the successor of a container, under its temporary name.
pub fn has_successor(view: &View<'_>, container: &Container) -> bool {
    container.label(labels::COMPOSE_CONFIG).is_some()
        && view
            .cluster
            .placement_named(&format!(
                "{:.12}_{}",
                container.id.to_string(),
                container.name()
            ))
            .is_some()
}

/// Returns the project and the service of which a new container is a replica.
pub fn member_of_project<'a>(
    wanted: &'a Create<'_>,
    team: Option<&TeamName>,
) -> Option<(ProjectKey, &'a str)> {
    wanted
        .label(labels::COMPOSE_CONFIG)
        .filter(|_| !is_one_off(|name| wanted.label(name)))?;
    let project = ProjectKey {
        name: wanted.label(labels::COMPOSE_PROJECT)?.to_owned(),
        is_stack: false,
        team: team.cloned(),
    };
    Some((project, wanted.label(labels::COMPOSE_SERVICE)?))
}

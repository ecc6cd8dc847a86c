//! Decides when a Compose project or a stack has a new revision, and what that contains. See `docs/development/architecture/revisions.md`.
//!
//! **Invariant**: a revision describes what the cluster has. It never contains a part of a deploy that is known to be unfinished.

pub mod compose;
pub mod differences;
pub mod logs;
pub mod stack;
pub mod targets;
pub mod trials;

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use flotilla_model::revision::{Author, ProjectKey, Revision, ServiceVersion};
use flotilla_model::{BlobId, Caller, Digest, FileId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::view::View;

/// The specs of a revision, by service. They are stored as one encrypted blob.
pub type SavedSpecs = BTreeMap<String, SavedService>;

/// All that is needed to restore one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedService {
    /// What identifies this version.
    pub version: ServiceVersion,
    /// The spec of a stack's service, or the create body of a Compose service's first container.
    pub spec: String,
    /// The image, as the client has named it.
    pub image: String,
    /// The ID of the image that its containers had.
    pub image_id: Option<String>,
    /// The credentials for its registry.
    pub registry_auth: Option<String>,
    /// Its uploads.
    pub uploads: BTreeSet<Digest>,
    /// Its secrets and configs.
    pub files: BTreeSet<FileId>,
    /// The containers of a Compose service.
    pub replicas: Vec<compose::SavedReplica>,
}

/// The objects of a project at a time when no deploy is changing them.
#[derive(Debug, Clone, Copy)]
pub struct Settled {
    /// See [`Revision::source`].
    pub source: Digest,
    /// The time of their last change.
    pub at: Timestamp,
}

/// What a new revision is made of.
#[derive(Debug)]
pub struct Contents {
    /// The specs.
    pub specs: SavedSpecs,
    /// See [`Revision::completed`].
    pub completed: BTreeSet<String>,
}

/// Finds the project or stack that a client means by `NAME`, `project/NAME` or `stack/NAME`.
pub fn find(view: &View<'_>, caller: &Caller, reference: &str) -> Result<ProjectKey, ApiError> {
    let (kind, name) = reference.split_once('/').unwrap_or(("", reference));
    let is_meant = |project: &ProjectKey| {
        project.name == name
            && caller.sees(project.team.as_ref())
            && ["", project.kind()].contains(&kind)
    };
    let containers = view.inventory.labelled(labels::COMPOSE_PROJECT, Some(name));
    // A task has the label if Compose has built its image.
    let placements = containers
        .iter()
        .filter_map(|container| view.placement_of(container))
        .filter(|placement| !placement.belongs_to_task());
    let projects = placements.map(|placement| ProjectKey {
        name: name.to_owned(),
        is_stack: false,
        team: placement.team.clone(),
    });
    let stacks = view
        .cluster
        .services_by_name_prefix(format!("{name}_"))
        .filter_map(|service| service.stack());
    let mut found: BTreeSet<_> = projects.chain(stacks).filter(is_meant).collect();
    if found.is_empty() {
        found.extend(
            view.cluster
                .histories_named(name)
                .map(|(project, _)| project.clone())
                .find(is_meant),
        );
    }
    match (found.pop_first(), found.pop_first()) {
        (Some(project), None) => Ok(project),
        (None, _) => Err(ApiError::not_found(format!(
            "No such project or stack: {reference}"
        ))),
        (Some(one), Some(other)) if one.is_stack == other.is_stack => {
            Err(ApiError::conflict(format!("{one} has several owners")))
        }
        (Some(_), Some(_)) => Err(ApiError::conflict(format!(
            "{name} is both a project and a stack: use project/{name} or stack/{name}"
        ))),
    }
}

/// Returns true if the specs have something that a revision lacks. A `down` in progress only takes something away.
pub fn adds_to(revision: &Revision, specs: &SavedSpecs) -> bool {
    specs.iter().any(|(name, saved)| {
        revision.services.get(name).is_none_or(|known| {
            known.hash != saved.version.hash
                || known.containers.len() < saved.version.containers.len()
        })
    })
}

/// Returns true if the specs are those of a revision.
pub fn is_same<'a>(
    revision: &Revision,
    specs: impl IntoIterator<Item = (&'a String, &'a SavedService)>,
) -> bool {
    let size = |version: &ServiceVersion| (version.hash, version.containers.len());
    let known = revision
        .services
        .iter()
        .map(|(name, version)| (name, size(version)));
    known.eq(specs
        .into_iter()
        .map(|(name, saved)| (name, size(&saved.version))))
}

/// Returns true if each service is that of the latest revision, or of the one with the number `other`. A completed one may be a
/// job that a container has waited for.
pub fn is_mixture(revisions: &[Revision], other: u64, contents: &Contents) -> bool {
    let both = || {
        revisions
            .iter()
            .filter(|revision| revision.number == other)
            .chain(revisions.last())
    };
    contents.specs.iter().all(|(name, saved)| {
        contents.completed.contains(name)
            || both().any(|revision| {
                revision
                    .services
                    .get(name)
                    .is_some_and(|known| known.hash == saved.version.hash)
            })
    })
}

/// Returns the revision with this number. `before` has the specs of the previous one.
pub fn revision(
    number: u64,
    settled: Settled,
    author: Author,
    before: &SavedSpecs,
    contents: &Contents,
    blob: BlobId,
) -> Revision {
    let specs = &contents.specs;
    Revision {
        number,
        at: settled.at,
        author,
        changes: differences::by_service(before, specs),
        services: specs
            .iter()
            .map(|(name, saved)| (name.clone(), saved.version.clone()))
            .collect(),
        completed: contents.completed.clone(),
        has_worked: BTreeMap::new(),
        source: settled.source,
        specs: blob,
        images: specs
            .values()
            .map(|saved| saved.image_id.as_ref().unwrap_or(&saved.image).clone())
            .collect(),
        uploads: specs
            .values()
            .flat_map(|saved| saved.uploads.clone())
            .collect(),
        files: specs
            .values()
            .flat_map(|saved| saved.files.clone())
            .collect(),
    }
}

/// Returns the revision with this number.
pub fn numbered<'a>(
    project: &ProjectKey,
    revisions: &'a [Revision],
    number: u64,
) -> Result<&'a Revision, ApiError> {
    let found = revisions.iter().find(|revision| revision.number == number);
    found.ok_or_else(|| {
        ApiError::not_found(format!(
            "{project} has no revision {number}: see `flotilla history {}`",
            project.name
        ))
    })
}

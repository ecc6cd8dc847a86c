//! Decides what a rollback restores: the previous release that has worked, at the current scale.

use api_compat::protocol::error::ApiError;
use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use flotilla_model::revision::{ProjectKey, Revision};
use flotilla_model::with_replicas;
use flotilla_state::Cluster;

use super::compose::SavedReplica;
use super::{SavedService, SavedSpecs, differences};

/// Returns the number of the revision that a rollback restores unless its client names one. `is_recorded` is true if the project is
/// as its latest revision describes it.
pub fn default(
    cluster: &Cluster,
    project: &ProjectKey,
    is_recorded: bool,
) -> Result<u64, ApiError> {
    if let Some(failed) = cluster.failed_rollback(project).filter(|_| !is_recorded) {
        return Ok(failed.target);
    }
    let revisions = cluster.revisions(project);
    let candidates = match !is_recorded || has_failed_deploy(cluster, project) {
        true => revisions,
        false => before_last_release(revisions),
    };
    let good = candidates.iter().rfind(|it| !is_broken(it, revisions));
    good.map(|it| it.number).ok_or_else(|| {
        let rest = if candidates.is_empty() {
            ""
        } else {
            " that has worked"
        };
        ApiError::conflict(format!("{project} has no earlier revision{rest}"))
    })
}

/// Returns true if a deploy was rolled back after the latest revision, which is therefore the release before the bad one.
pub fn has_failed_deploy(cluster: &Cluster, project: &ProjectKey) -> bool {
    let latest = cluster.revisions(project).last();
    latest.is_some_and(|latest| cluster.failed_deploy(project) > Some(latest.at))
}

/// Returns the services that were scaled after the last release, if a rollback to this revision undoes that release.
pub fn scaled_since(revisions: &[Revision], target: u64) -> Vec<&String> {
    let Some(at) = revisions.iter().rposition(is_release) else {
        return Vec::new();
    };
    let later = revisions[at + 1..]
        .iter()
        .filter(|_| target < revisions[at].number);
    later.flat_map(|it| it.changes.keys()).collect()
}

/// Gives these services the numbers of replicas that they have in the `latest` specs.
pub fn keep_scale(specs: &mut SavedSpecs, latest: &SavedSpecs, services: &[&String]) {
    for (name, saved) in specs.iter_mut().filter(|(name, _)| services.contains(name)) {
        if let Some(current) = latest.get(name) {
            scale_like(saved, current);
        }
    }
}

fn scale_like(saved: &mut SavedService, current: &SavedService) {
    let Some(first) = saved.replicas.first().cloned() else {
        if let Ok(Mode::Replicated { replicas }) =
            ServiceSpec::parse(&current.spec).map(|it| it.mode)
        {
            saved.spec = with_replicas(&saved.spec, replicas);
        }
        return;
    };
    let replica = |name: &String| {
        let own = saved.replicas.iter().find(|it| it.name == *name).cloned();
        own.unwrap_or_else(|| SavedReplica {
            name: name.clone(),
            ids: Vec::new(),
            mounts: Vec::new(),
            create_spec: first.create_spec.clone(),
        })
    };
    saved.replicas = current.version.containers.iter().map(replica).collect();
    saved
        .version
        .containers
        .clone_from(&current.version.containers);
}

/// Returns the revisions before the last one that has changed more than numbers of replicas, or else those before the latest.
fn before_last_release(revisions: &[Revision]) -> &[Revision] {
    let release = revisions.iter().rposition(is_release).filter(|at| *at > 0);
    &revisions[..release.unwrap_or(revisions.len().saturating_sub(1))]
}

fn is_release(revision: &Revision) -> bool {
    revision.author.restored.is_some()
        || !revision
            .changes
            .values()
            .all(|it| differences::is_scaling(it))
}

/// Returns true if a revision has brought a failing version of a service, or a rollback to it would bring one back.
fn is_broken(revision: &Revision, all: &[Revision]) -> bool {
    let hash = |revision: &Revision, name| revision.services.get(name).map(|it| it.hash);
    revision.failed_services().any(|name| {
        revision.changes.contains_key(name)
            || all
                .last()
                .is_some_and(|latest| hash(latest, name) != hash(revision, name))
    })
}

#[cfg(test)]
mod tests {
    use flotilla_model::BlobId;
    use flotilla_model::files::Hasher;
    use serde_json::json;

    use super::*;

    /// Reads a history of `web`. A word is a new version, `+` a change of scale, and `!` marks a version that has failed.
    fn history(text: &str) -> Vec<Revision> {
        let mut version = "";
        let revision = |(number, word): (u64, &str)| {
            let change = if word == "+" {
                "replicas 1 → 2"
            } else {
                "image"
            };
            json!({
                "number": number, "at": "2027-01-01T00:00:00Z", "author": {"identity": ""}, "changes": {"web": change},
                "source": Hasher::of(""), "specs": BlobId::from_bytes([0; 32]), "images": [], "uploads": [], "files": [],
                "completed": [], "has_worked": {"web": !word.ends_with('!')},
            })
        };
        let all = (1..).zip(text.split(' ')).map(|(number, word)| {
            version = if word == "+" { version } else { word };
            let mut stored = revision((number, word));
            stored["services"] = json!({"web": {"hash": Hasher::of(version), "containers": []}});
            serde_json::from_value(stored).expect("a revision")
        });
        all.collect()
    }

    #[test]
    fn a_rollback_goes_to_the_last_release_that_worked_and_keeps_later_scaling() {
        for (text, expected, keeps_scale) in [
            ("a", None, false),
            ("a b", Some(1), false),
            ("a b!", Some(1), false),
            ("a b! c", Some(1), false),
            ("a! b", None, false),
            ("a +", Some(1), false),
            ("a + b", Some(2), false),
            ("a b + +", Some(1), true),
        ] {
            let all = history(text);
            let target = before_last_release(&all)
                .iter()
                .rfind(|it| !is_broken(it, &all));
            let target = target.map(|it| it.number);
            assert_eq!(target, expected, "{text}");
            let scaled = scaled_since(&all, target.unwrap_or(u64::MAX));
            assert_eq!(!scaled.is_empty(), keeps_scale, "{text}");
        }
    }
}

//! Reads the revision of a stack from its services.

use std::sync::Arc;

use api_compat::swarm::normalize;
use flotilla_model::files::Hasher;
use flotilla_model::revision::{ProjectKey, ServiceVersion};
use flotilla_model::{Digest, Service, UpdateState, VersionedSpec, with_replicas};
use flotilla_state::Cluster;

use super::{SavedService, Settled, differences};
use crate::files::services::uploads_in;
use crate::view::View;

/// Returns the services that a revision has. A rollback must not repeat a job, such as a migration.
pub fn services(cluster: &Cluster, stack: &ProjectKey) -> Vec<Arc<Service>> {
    let lasting = cluster
        .services_in(stack)
        .filter(|service| service.spec.read().is_ok_and(|spec| !spec.runs_once()));
    lasting.cloned().collect()
}

/// Returns `None` while a service has a spec that has failed, or has yet to prove itself.
pub fn settled(cluster: &Cluster, services: &[Arc<Service>]) -> Option<Settled> {
    let mut source = Hasher::default();
    for service in services {
        let is_open = service.update.as_ref().is_some_and(|update| {
            update.state.is_paused() || (update.state == UpdateState::Updating && !update.is_proven)
        });
        if is_open || cluster.awaits_pre_deploy(service.id) {
            return None;
        }
        source.field(service.spec.text.as_bytes());
    }
    Some(Settled {
        source: source.finish(),
        at: services.iter().map(|service| service.updated_at).max()?,
    })
}

/// Describes a service.
pub fn save(view: &View<'_>, service: &Service, registry_auth: Option<String>) -> SavedService {
    let current = view
        .cluster
        .tasks_of(service.id)
        .filter(|task| service.is_current(task));
    let images =
        current.filter_map(|task| Some((task.number, view.container_of_task(task)?.image()?.1)));
    let image = service
        .spec
        .read()
        .map(|spec| spec.task.container.image)
        .unwrap_or_default();
    SavedService {
        version: ServiceVersion {
            hash: hash(&service.spec),
            containers: Vec::new(),
            spec_version: Some(service.spec.version),
        },
        spec: service.spec.text.clone(),
        image_id: images
            .max()
            .map(|(_, id)| id)
            .or_else(|| Some(view.image(&image)?.id)),
        image,
        registry_auth,
        uploads: uploads_in(&service.spec.text).into_values().collect(),
        files: service.spec.files.clone(),
        replicas: Vec::new(),
    }
}

/// Hashes what users have configured, which excludes a number of replicas that autoscaling has chosen.
pub fn hash(spec: &VersionedSpec) -> Digest {
    let text = spec
        .autoscaled()
        .map_or_else(|| spec.text.clone(), |_| with_replicas(&spec.text, 0));
    let settings = differences::settings(&normalize::service_spec_with_defaults(&text));
    Hasher::of(serde_json::json!(settings).to_string())
}

#[cfg(test)]
mod tests {
    use flotilla_model::Scaling;
    use serde_json::json;

    use super::*;

    /// `is_advice` is `None` for a service without autoscaling.
    fn spec(replicas: u64, is_advice: Option<bool>) -> VersionedSpec {
        let text = json!({
            "Name": "web",
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "app"}},
        });
        let scaling = |is_advice| Scaling {
            min: 1,
            max: 9,
            replicas,
            written: None,
            is_off: false,
            is_advice,
            why: String::new(),
        };
        VersionedSpec {
            text: text.to_string(),
            version: replicas,
            ports: Vec::new(),
            registry_auth: None,
            files: Default::default(),
            networks: Vec::new(),
            scaling: is_advice.map(scaling).map(Box::new),
        }
    }

    #[test]
    fn only_replicas_that_a_user_has_chosen_count() {
        for (is_advice, is_same) in [(None, false), (Some(true), false), (Some(false), true)] {
            let [two, three] = [2, 3].map(|replicas| hash(&spec(replicas, is_advice)));
            assert_eq!(two == three, is_same, "{is_advice:?}");
        }
    }

    #[test]
    fn defaults_that_a_client_sends_back_are_no_change() {
        let sent = spec(2, None);
        let inspected = VersionedSpec {
            text: api_compat::swarm::stored_spec::with_defaults(&sent.text).expect("JSON"),
            ..sent.clone()
        };
        assert_eq!(hash(&sent), hash(&inspected));
    }
}

//! Repairs a service whose network an earlier release has removed.
//!
//! The CLI cannot take such a network out of a spec, because `--network-rm` inspects it first. So an update that adds
//! another network replaces it.
//!
//! **Invariant**: tasks never fall back to the default bridge network without the client asking for it.

use api_compat::protocol::error::ApiError;
use api_compat::swarm::stored_spec;
use flotilla_model::Service;
use flotilla_state::{Cluster, service_networks};

/// Takes the service's missing networks out of the spec of an update. Returns the spec and a warning for each of them.
pub(super) fn repair(
    cluster: &Cluster,
    service: &Service,
    text: String,
) -> Result<(String, Vec<String>), ApiError> {
    let requested = stored_spec::networks(&text);
    let missing = service_networks::missing_networks(cluster, &service.spec).into_iter();
    let missing = missing.map(|id| id.to_string());
    let missing: Vec<_> = missing.filter(|id| requested.contains(id)).collect();
    let Some(first) = missing.first() else {
        return Ok((text, Vec::new()));
    };
    let current = &service.spec.networks;
    let is_current = |target: &String| current.iter().any(|one| one.target == *target);
    if requested.iter().all(is_current) {
        return Err(ApiError::not_found(format!(
            "network {first} not found: replace it with `docker service update --network-add NETWORK {}`",
            service.name
        )));
    }
    let warning = |id| format!("network {id} no longer exists and was removed from the service");
    let warnings = missing.iter().map(warning).collect();
    Ok((stored_spec::without_networks(&text, &missing)?, warnings))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use flotilla_model::{JoinedNetwork, ServiceId};
    use flotilla_planner::view::testing::{World, network};
    use flotilla_state::{Command, DesiredService};

    fn spec(targets: &[&str]) -> String {
        let networks: Vec<_> = targets.iter().map(|it| json!({"Target": it})).collect();
        let task = json!({"ContainerSpec": {"Image": "a"}, "Networks": networks});
        json!({"Name": "web", "TaskTemplate": task}).to_string()
    }

    #[test]
    fn an_added_network_replaces_a_missing_one() {
        let mut world = World::new(1);
        let id = ServiceId::from_number(1);
        let gone = network(1).to_string();
        world.apply(Command::SetSwarm {
            spec: "{}".to_owned(),
            version: None,
        });
        world.apply(Command::AddService {
            service: id,
            name: "web".to_owned(),
            wanted: DesiredService {
                spec: spec(&[&gone]),
                ports: Vec::new(),
                registry_auth: None,
                files: Default::default(),
                networks: vec![JoinedNetwork {
                    target: gone.clone(),
                    aliases: Vec::new(),
                }],
                scaling: None,
            },
        });
        let service = world.cluster.service(id).expect("created");
        let update = |targets: &[&str]| repair(&world.cluster, service, spec(targets));

        let (text, warnings) = update(&[&gone, "front"]).expect("repaired");
        assert_eq!(stored_spec::networks(&text), ["front"]);
        assert!(warnings[0].contains(&gone), "{warnings:?}");
        assert_eq!(update(&[]), Ok((spec(&[]), Vec::new())));
        let refused = update(&[&gone]).expect_err("no replacement");
        assert!(refused.message.contains("--network-add NETWORK web"));
    }
}

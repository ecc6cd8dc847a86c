//! A team's requests for the objects of other owners.
//!
//! **Invariant**: no probe is recorded in the history, so the checker reports any effect that one has.

use api_compat::extensions::labels::AFFINITY;
use flotilla_model::TeamName;
use http::Method;
use serde_json::{Value, json};

use super::{Deployer, any_of};
use crate::client::{Reply, filter};
use crate::isolation::names::{self, PERMANENT};

/// A shorter name, such as `db`, may be the prefix of an ID that the team owns.
const SHORTEST_NAME: usize = 4;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Container,
    Network,
    Volume,
    Service,
    /// The name of the admin's permanent container and volume.
    TakenName,
}

/// A request that refers to another owner's object.
struct Probe {
    method: Method,
    target: String,
    body: Value,
    /// False for a list, which succeeds without the object.
    must_fail: bool,
}

impl Deployer {
    /// Sends one request for another owner's object, if there is one.
    pub(super) async fn probe(&mut self) {
        let references = self.foreign_references();
        let Some((kind, reference)) = any_of(&mut self.rng, &references) else {
            return;
        };
        let own = self.container_name();
        let probes = probes_of(*kind, reference, &own, &self.name("probe"));
        let probe = any_of(&mut self.rng, &probes).expect("each kind has probes");
        let method = &probe.method;
        let target = &probe.target;
        let body = &probe.body;
        let response = self.client.send(method.clone(), target, body.clone()).await;
        let what = format!("{}: {method} {target} {body}", self.client.name);
        let steps = &self.client.world.steps;
        steps.print(format!("{what}: {}", response.summary()));
        let has_succeeded =
            matches!(&response, Reply::Received(status, _) if status.as_u16() < 400);
        if probe.must_fail && has_succeeded {
            steps.record_violation(format!("{what} succeeded for another owner's object"));
        }
    }

    /// Returns the names, IDs and ID prefixes of other owners' objects in the committed state.
    fn foreign_references(&self) -> Vec<(Kind, String)> {
        let seen = self.client.world.seen();
        let mut all = Vec::new();
        let mut add = |kind: Kind, team: Option<&TeamName>, name: &str, id: Option<String>| {
            let owners = [team.map(TeamName::as_str), names::team_of(name)];
            if owners.contains(&Some(self.team)) {
                return;
            }
            if name.len() >= SHORTEST_NAME {
                all.push((kind, name.to_owned()));
            }
            if let Some(id) = id {
                all.extend([8, 12, id.len()].map(|length| (kind, id[..length].to_owned())));
            }
        };
        for placement in seen.placements() {
            let id = placement.container.map(|id| id.to_string());
            add(
                Kind::Container,
                placement.team.as_ref(),
                &placement.name,
                id,
            );
        }
        for network in seen.networks() {
            let id = Some(network.id.to_string());
            add(Kind::Network, network.team.as_ref(), &network.name, id);
        }
        for volume in seen.volumes() {
            add(Kind::Volume, volume.team.as_ref(), &volume.spec.name, None);
        }
        for service in seen.services() {
            let id = Some(service.id.to_string());
            add(Kind::Service, service.team.as_ref(), &service.name, id);
        }
        if self.has_permanent {
            all.push((Kind::TakenName, PERMANENT.to_owned()));
        }
        all
    }
}

/// Returns the requests for an object. `own` may name one of the team's containers, and `unused` names none.
fn probes_of(kind: Kind, reference: &str, own: &str, unused: &str) -> Vec<Probe> {
    let list = |path: &str, key: &str| Probe {
        must_fail: false,
        ..get(format!("{path}?all=1&{}", filter(key, reference)))
    };
    let create = |name: &str, mut body: Value| {
        body["Image"] = json!("busybox");
        post(format!("/containers/create?name={name}"), body)
    };
    let create_with = |host: Value| create(unused, json!({ "HostConfig": host }));
    match kind {
        Kind::Container => {
            let path = format!("/containers/{reference}");
            let affinity = format!("container=={reference}");
            let since = filter("since", reference);
            vec![
                get(format!("{path}/json")),
                post(format!("{path}/start"), Value::Null),
                post(format!("{path}/stop"), Value::Null),
                post(format!("{path}/rename?name={unused}"), Value::Null),
                post(format!("{path}/update"), json!({"NanoCpus": 100_000_000})),
                delete(format!("{path}?force=1")),
                create_with(json!({"NetworkMode": format!("container:{reference}")})),
                create_with(json!({"VolumesFrom": [reference]})),
                create(unused, json!({"Labels": {AFFINITY: affinity}})),
                get(format!("/containers/json?all=1&{since}")),
                list("/containers/json", "id"),
                list("/containers/json", "name"),
            ]
        }
        Kind::Network => {
            let path = format!("/networks/{reference}");
            vec![
                get(path.clone()),
                post(format!("{path}/connect"), json!({ "Container": own })),
                delete(path),
                create_with(json!({ "NetworkMode": reference })),
                list("/containers/json", "network"),
                list("/networks", "id"),
                list("/networks", "name"),
            ]
        }
        // A mount is missing here, because it creates the volume if its owner has just removed it.
        Kind::Volume => vec![
            get(format!("/volumes/{reference}")),
            delete(format!("/volumes/{reference}")),
            list("/containers/json", "volume"),
            list("/volumes", "name"),
        ],
        Kind::Service => vec![
            get(format!("/services/{reference}")),
            delete(format!("/services/{reference}")),
            list("/services", "id"),
            list("/services", "name"),
            list("/tasks", "service"),
        ],
        Kind::TakenName => vec![
            create(reference, json!({})),
            post(
                format!("/containers/{own}/rename?name={reference}"),
                Value::Null,
            ),
            create_with(json!({"Binds": [format!("{reference}:/mnt")]})),
            post("/volumes/create".to_owned(), json!({ "Name": reference })),
        ],
    }
}

fn get(target: String) -> Probe {
    Probe {
        method: Method::GET,
        ..post(target, Value::Null)
    }
}

fn delete(target: String) -> Probe {
    Probe {
        method: Method::DELETE,
        ..post(target, Value::Null)
    }
}

fn post(target: String, body: Value) -> Probe {
    Probe {
        method: Method::POST,
        target,
        body,
        must_fail: true,
    }
}

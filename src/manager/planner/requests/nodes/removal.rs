//! Decides what is removed from the engine of a node that leaves the cluster.
//!
//! **Invariant**: whatever a remaining container needs stays, and so does any volume that may have a user's data.

use std::collections::BTreeSet;

use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::internal_objects::{claim_name, is_helper, is_switch_item};
use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::swarm::task_files;
use flotilla_model::admin_api::NodeRemoval;
use flotilla_model::files::Storage;
use flotilla_model::{NodeId, Owner, Task};
use flotilla_state::{Cluster, uploads};

use crate::view::View;

/// What the state knows about a node's objects. The removal erases that.
#[derive(Debug, Default)]
pub struct Records {
    /// The cluster's ID.
    pub cluster: String,
    /// The containers of tasks.
    pub tasks: BTreeSet<String>,
    /// Flotilla's volumes that have data which exists nowhere else.
    pub data: BTreeSet<String>,
}

impl Records {
    /// Reads the records of a node. With `force`, the last copy of an upload does not count as data, because its
    /// original is on a client's machine.
    pub fn of(view: &View<'_>, node: NodeId, force: bool) -> Self {
        let cluster = view.cluster;
        let tasks = cluster
            .placements_on(node)
            .filter(|it| it.belongs_to_task());
        let written = uploads::written_files(cluster).filter(|(_, on, _)| *on == node);
        let last_copies = uploads::all(cluster).filter(|upload| {
            let has_other = upload.nodes.iter().any(|it| *it != node && view.is_up(*it));
            upload.nodes.contains(&node) && !has_other && !force
        });
        Self {
            cluster: view.settings.cluster.to_string(),
            tasks: (tasks.filter_map(|it| Some(it.container?.to_string()))).collect(),
            data: (written.map(|(volume, ..)| volume.to_owned()))
                .chain(last_copies.map(|it| Storage::Config.volume(it.id)))
                .collect(),
        }
    }
}

/// Returns true if all placements on a node belong to tasks that have ended. Those do not keep it in the cluster.
pub fn has_only_ended_tasks(cluster: &Cluster, node: NodeId) -> bool {
    has_only_tasks(cluster, node, Task::has_ended)
}

/// Returns true if that will be so once the tasks that are stopping have ended.
pub fn has_no_live_work(cluster: &Cluster, node: NodeId) -> bool {
    has_only_tasks(cluster, node, |it| !it.is_live())
}

fn has_only_tasks(cluster: &Cluster, node: NodeId, condition: impl Fn(&Task) -> bool) -> bool {
    cluster
        .placements_on(node)
        .all(|placement| match &placement.owner {
            Owner::Task { service, task, .. } => cluster
                .task(*service, *task)
                .is_some_and(|it| condition(it)),
            Owner::Plain => false,
        })
}

/// The objects to remove from an engine, in this order, and a report of the others.
#[derive(Debug, Default)]
pub struct Cleanup {
    /// The IDs of the tasks' containers. They are stopped first, and their anonymous volumes stay.
    pub tasks: Vec<String>,
    /// The IDs of Flotilla's own containers.
    pub containers: Vec<String>,
    /// Network names.
    pub networks: Vec<String>,
    /// Volume names. A copy of a writable file must still be checked for writes.
    pub volumes: Vec<String>,
    /// What stays.
    pub report: NodeRemoval,
}

impl Cleanup {
    /// Decides from the engine's lists of all containers, of the cluster's networks, and of all volumes.
    pub fn decide(records: &Records, [containers, networks, volumes]: [Json<'_>; 3]) -> Self {
        let mut cleanup = Self::default();
        let (switches, remaining) = cleanup.sort_containers(records, containers);
        let needed = cleanup.sort_networks(records, networks, &remaining);
        for switch in switches {
            match needed.contains(switch.label(labels::SWITCH).unwrap_or_default()) {
                true => (cleanup.report.in_use).push(format!("container {}", name_of(&switch))),
                false => cleanup.containers.push(switch.id.into_owned()),
            }
        }
        cleanup.sort_volumes(records, volumes, &remaining);
        let report = &mut cleanup.report;
        for names in [
            &mut report.containers,
            &mut report.volumes,
            &mut report.in_use,
        ] {
            names.sort();
        }
        cleanup
    }

    /// Returns true if there is nothing to remove.
    pub fn is_done(&self) -> bool {
        let lists = [&self.tasks, &self.containers, &self.networks, &self.volumes];
        lists.iter().all(|it| it.is_empty())
    }

    /// Returns the cluster's switches, and the containers that stay.
    fn sort_containers<'a>(
        &mut self,
        records: &Records,
        list: Json<'a>,
    ) -> (Vec<ItemFields<'a>>, Vec<ItemFields<'a>>) {
        let mut switches = Vec::new();
        let mut remaining = Vec::new();
        for json in list.elements() {
            let item = ItemFields::of(json);
            let id = item.id.to_string();
            let is_own = item.label(labels::CLUSTER) == Some(&records.cluster);
            if is_helper(json) {
                self.containers.push(id);
            } else if records.tasks.contains(&id) {
                self.tasks.push(id);
            } else if is_own && is_switch_item(&item) {
                switches.push(item);
            } else {
                let name = is_own.then(|| name_of(&item));
                self.report.containers.extend(name);
                remaining.push(item);
            }
        }
        (switches, remaining)
    }

    /// Returns the cluster's IDs of the networks that stay.
    fn sort_networks(
        &mut self,
        records: &Records,
        list: Json<'_>,
        remaining: &[ItemFields<'_>],
    ) -> BTreeSet<String> {
        let mut needed = BTreeSet::new();
        for network in list.elements().filter(|it| is_own(records, *it)) {
            let name = network.text_of("Name");
            let id = network.text_of("Id");
            // An engine would remove the network of a stopped container, which then could not start.
            let mut joined = remaining.iter().flat_map(|it| &it.networks);
            if joined.any(|it| it.name == name || it.name == id || it.id == id) {
                let own_id = network.at(&["Labels", labels::NETWORK]);
                needed.extend(own_id.and_then(|it| it.str()).map(String::from));
                self.report.in_use.push(format!("network {name}"));
            } else {
                self.networks.push(name.into_owned());
            }
        }
        needed
    }

    fn sort_volumes(&mut self, records: &Records, list: Json<'_>, remaining: &[ItemFields<'_>]) {
        let mounts = remaining.iter().flat_map(|it| &it.mounts);
        let mounted: BTreeSet<_> = mounts.map(|it| &*it.name).collect();
        for volume in list.get("Volumes").iter().flat_map(Json::elements) {
            let name = volume.text_of("Name").into_owned();
            let is_copy = Storage::of_volume(&name).is_some_and(|it| it != Storage::Data);
            let is_disposable = name == claim_name(&records.cluster)
                || (is_own(records, volume) && (is_copy || task_files::task_of(&name).is_some()));
            if !is_disposable || records.data.contains(&name) {
                self.report.volumes.push(name);
            } else if mounted.contains(&*name) {
                self.report.in_use.push(format!("volume {name}"));
            } else {
                self.volumes.push(name);
            }
        }
    }
}

fn is_own(records: &Records, object: Json<'_>) -> bool {
    let cluster = object.at(&["Labels", labels::CLUSTER]);
    cluster.and_then(|it| it.str()).as_deref() == Some(&records.cluster)
}

fn name_of(item: &ItemFields<'_>) -> String {
    let mut names = item.names.iter().map(|it| it.trim_start_matches('/'));
    let name = names.find(|it| !it.contains('/'));
    name.unwrap_or(&item.id).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn container(name: &str, state: &str, more: &Value) -> Value {
        let mut item = json!({
            "Id": name, "Names": [format!("/{name}")], "State": state, "Labels": {labels::CLUSTER: "c"},
        });
        for (key, value) in more.as_object().into_iter().flatten() {
            item[key] = value.clone();
        }
        item
    }

    fn switch(network: &str, cluster: &str) -> Value {
        let more = json!({"Labels": {labels::SWITCH: network, labels::CLUSTER: cluster}});
        container(&format!("flotilla-switch-{network}"), "running", &more)
    }

    fn object(name: &str, cluster: &str) -> Value {
        let labels = json!({labels::CLUSTER: cluster, labels::NETWORK: name});
        json!({"Name": name, "Id": format!("id-{name}"), "Labels": labels})
    }

    fn decide(containers: &[Value], networks: &[Value], volumes: &[Value]) -> Cleanup {
        let set = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
        let records = Records {
            cluster: "c".to_owned(),
            tasks: set(&["web.1", "web.2"]),
            data: set(&["flotilla-upload-file-written"]),
        };
        let lists = [
            json!(containers),
            json!(networks),
            json!({"Volumes": volumes}),
        ];
        let lists = lists.map(|it| it.to_string());
        let views = lists
            .each_ref()
            .map(|it| Json::parse(it.as_bytes()).unwrap());
        Cleanup::decide(&records, views)
    }

    #[test]
    fn tasks_go_and_other_containers_stay() {
        let none = &Value::Null;
        let cleanup = decide(
            &[
                container("web.1", "exited", none),
                container("web.2", "paused", none),
                container("old.superseded", "exited", none),
                container("db", "exited", none),
                container("unmanaged", "exited", &json!({"Labels": {}})),
            ],
            &[],
            &[],
        );
        assert_eq!(cleanup.tasks, ["web.1", "web.2"]);
        assert_eq!(cleanup.report.containers, ["db", "old.superseded"]);
    }

    #[test]
    fn a_network_and_its_switch_stay_for_a_stopped_container() {
        let on = |network: &str| json!({"NetworkSettings": {"Networks": {network: {}}}});
        let cleanup = decide(
            &[
                container("db", "exited", &on("back")),
                container("web.1", "running", &on("front")),
                switch("back", "c"),
                switch("front", "c"),
                switch("foreign", "other"),
            ],
            &[
                object("back", "c"),
                object("front", "c"),
                object("foreign", "other"),
            ],
            &[],
        );
        assert_eq!(cleanup.networks, ["front"]);
        assert_eq!(cleanup.containers, ["flotilla-switch-front"]);
        assert_eq!(
            cleanup.report.in_use,
            ["container flotilla-switch-back", "network back"]
        );
    }

    #[test]
    fn only_own_unused_copies_go() {
        let of_task = task_files::volume_of(&"t".repeat(25));
        let mount = json!({"Mounts": [{"Type": "volume", "Name": "flotilla-upload-config-used"}]});
        let own = [
            "data",
            "flotilla-data-db-1",
            "flotilla-files-mine",
            "flotilla-upload-config-1",
            "flotilla-upload-config-used",
            "flotilla-upload-file-written",
            &of_task,
        ];
        let mut volumes = Vec::from(own.map(|name| object(name, "c")));
        volumes.push(object("flotilla-upload-config-foreign", "other"));
        let cleanup = decide(&[container("db", "exited", &mount)], &[], &volumes);
        assert_eq!(cleanup.volumes, ["flotilla-upload-config-1", &of_task]);
        assert_eq!(
            cleanup.report.in_use,
            ["volume flotilla-upload-config-used"]
        );
        assert_eq!(
            cleanup.report.volumes,
            [
                "data",
                "flotilla-data-db-1",
                "flotilla-files-mine",
                "flotilla-upload-config-foreign",
                "flotilla-upload-file-written"
            ]
        );
        assert!(!cleanup.is_done() && decide(&[], &[], &[]).is_done());
    }
}

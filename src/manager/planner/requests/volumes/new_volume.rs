//! Validates a volume create and resolves its name and node.
//!
//! **Invariant**: as on an engine, creating an existing volume returns that volume.

use api_compat::protocol::error::ApiError;
use api_compat::volumes::create::{
    ANONYMOUS_LABEL, VolumeCreate, check_local_name, check_local_options, unknown_driver,
};
use flotilla_model::inventory::Node;
use flotilla_model::{LOCAL_DRIVER, NodeId, VolumeKind, VolumeSpec};
use flotilla_state::volume_holds;

use super::lookup::{ambiguous, find};
use crate::view::View;

/// The next step of a create.
#[derive(Debug, PartialEq, Eq)]
pub enum NewVolume {
    /// Record the volume. The second value is the node that already has it, if there is one.
    Record(VolumeSpec, Option<NodeId>),
    /// Create it on this node now, because the client named the node.
    CreateOn(NodeId, VolumeSpec),
}

/// Plans a create, failing as an engine would. `generated_name` is used for an anonymous volume.
pub fn new_volume(
    view: &View<'_>,
    wanted: VolumeCreate,
    generated_name: String,
) -> Result<NewVolume, ApiError> {
    let named = wanted.name.split_once('/');
    let named = named.and_then(|(node, name)| {
        let node = view.inventory.node_by_reference(node)?;
        Some((node, name.to_owned()))
    });
    let (node, name) = match named {
        Some((node, name)) => (Some(node), name),
        None => (None, wanted.name.clone()),
    };
    let spec = spec(view, wanted, name, generated_name)?;
    match node {
        Some(node) => Ok(NewVolume::CreateOn(
            node.info.id,
            spec_for_node(view, spec, node)?,
        )),
        None => recorded(view, spec),
    }
}

/// Returns the other nodes with an unmanaged volume of this name. Those volumes are superseded once one node is chosen.
pub fn passed_over(view: &View<'_>, spec: &VolumeSpec, chosen: NodeId) -> Vec<NodeId> {
    let is_choice = view.cluster.volume(&spec.name).is_none() && spec.kind() == VolumeKind::OneNode;
    let holders = find(view, &spec.name)
        .nodes
        .into_iter()
        .map(|it| it.info.id);
    holders.filter(|it| is_choice && *it != chosen).collect()
}

/// Rejects CSI cluster volumes.
pub fn check_supported(wanted: &VolumeCreate) -> Result<(), ApiError> {
    if wanted.is_cluster_volume {
        return Err(ApiError::not_implemented(
            "cluster volumes (CSI) are not supported on a cluster endpoint: use a volume driver that reaches the storage \
             from each node, and the label com.flotilla.volume=shared",
        ));
    }
    Ok(())
}

/// Returns the spec of the volume. Rejects one that no node could create.
fn spec(
    view: &View<'_>,
    wanted: VolumeCreate,
    name: String,
    generated_name: String,
) -> Result<VolumeSpec, ApiError> {
    let mut labels = wanted.labels;
    let name = if name.is_empty() {
        let anonymous = labels.get_or_insert_default();
        anonymous.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        generated_name
    } else {
        name
    };
    let driver = match wanted.driver.as_str() {
        "" => LOCAL_DRIVER.to_owned(),
        _ => wanted.driver,
    };
    let spec = VolumeSpec {
        name,
        driver,
        options: wanted.options,
        labels,
    };
    check_driver(view, &spec)?;
    if spec.has_protection_labels() {
        spec.check_protectable()
            .map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    }
    Ok(spec)
}

fn check_driver(view: &View<'_>, spec: &VolumeSpec) -> Result<(), ApiError> {
    let VolumeSpec { name, driver, .. } = spec;
    if driver != LOCAL_DRIVER {
        let mut nodes = view.inventory.nodes();
        let is_known = nodes.any(|node| node.has_volume_driver(driver));
        let unknown = || unknown_driver(name, driver);
        return is_known.then_some(()).ok_or_else(unknown);
    }
    check_local_name(name)?;
    // An engine returns a volume that it already has, and ignores the options.
    if !find(view, name).is_missing() {
        return Ok(());
    }
    check_local_options(name, spec.options.as_ref().unwrap_or(&Default::default()))
}

/// Returns the volume to record. If a node already has one of that name, that one is recorded.
fn recorded(view: &View<'_>, spec: VolumeSpec) -> Result<NewVolume, ApiError> {
    let name = &spec.name;
    let found = find(view, name);
    match (&found.record, found.nodes.as_slice()) {
        (None, [node]) => match node.volumes.spec(name) {
            Some(listed) if listed.driver == spec.driver => {
                Ok(NewVolume::Record(listed, Some(node.info.id)))
            }
            Some(listed) => Err(has_another_driver(name, &listed.driver)),
            None => Ok(NewVolume::Record(spec, None)),
        },
        (None, [_, _, ..]) => Err(ambiguous(name, &found.nodes)),
        _ => Ok(NewVolume::Record(spec, None)),
    }
}

/// Returns the spec to create on this node, preferring an existing volume of that name. This also reactivates a
/// superseded volume.
fn spec_for_node(view: &View<'_>, spec: VolumeSpec, node: &Node) -> Result<VolumeSpec, ApiError> {
    let name = &spec.name;
    let found = find(view, name).nodes;
    // The request says which of the data of a held volume counts, or which of several unmanaged volumes.
    let is_unmanaged =
        view.cluster.volume(name).is_none() && found.iter().any(|it| it.info.id == node.info.id);
    let is_choice = is_unmanaged
        || (node.volumes.has(name) && volume_holds::check(view.cluster, name).is_err());
    let elsewhere = found
        .iter()
        .find(|other| other.info.id != node.info.id && !is_choice);
    if let Some(other) = elsewhere.filter(|_| spec.kind() == VolumeKind::OneNode) {
        return Err(ApiError::conflict(format!(
            "create {name}: volume {name} is on node {} already",
            other.info.name
        )));
    }
    let listed = node.volumes.spec(name);
    let listed = listed.filter(|listed| listed.driver == spec.driver);
    Ok(listed.unwrap_or(spec))
}

fn has_another_driver(name: &str, driver: &str) -> ApiError {
    ApiError::conflict(format!(
        "create {name}: driver '{driver}' already has volume '{name}': volume name must be unique"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::World;

    #[test]
    fn a_create_returns_a_volume_that_exists() {
        let mut world = World::new(2);
        let own = |name: &str, driver: &str| json!({"Name": name, "Driver": driver, "Options": {"a": "b"}});
        world.lists_volumes(
            1,
            &json!([
                own("data", "local"),
                own("both", "local"),
                own("far", "nfs")
            ]),
        );
        world.lists_volumes(2, &json!([own("both", "local")]));
        let check = |body: serde_json::Value, expected: &str| {
            let wanted = VolumeCreate::parse(body.to_string().as_bytes()).expect("a body");
            let new = world.view(|view| new_volume(view, wanted, "f00".to_owned()));
            let name = |node: &NodeId| world.view(|view| view.node_name(*node));
            let actual = match &new {
                Ok(NewVolume::Record(spec, holder)) => {
                    let holder = holder.as_ref().map_or("nowhere".to_owned(), name);
                    format!("record {} {} {holder}", spec.name, spec.options.is_some())
                }
                Ok(NewVolume::CreateOn(node, spec)) => {
                    format!(
                        "make {} {} {}",
                        spec.name,
                        spec.options.is_some(),
                        name(node)
                    )
                }
                Err(error) => format!("{} {}", error.status.as_u16(), error.message),
            };
            assert!(actual.starts_with(expected), "{body}: {actual}");
        };
        check(json!({"Name": "new"}), "record new false nowhere");
        check(json!({}), "record f00 false nowhere");
        check(json!({"Name": "data"}), "record data true host1");
        check(
            json!({"Name": "both"}),
            "400 volume both exists on host1 and host2",
        );
        check(
            json!({"Name": "far"}),
            "409 create far: driver 'nfs' already has volume 'far'",
        );
        check(json!({"Name": "host2/new"}), "make new false host2");
        check(json!({"Name": "host1/data"}), "make data true host1");
        check(
            json!({"Name": "host2/data"}),
            "409 create data: volume data is on node host1 already",
        );
        check(
            json!({"Name": "host9/data"}),
            "400 create host9/data: \"host9/data\" includes invalid characters",
        );
        check(
            json!({"Name": "new", "Driver": "nfs"}),
            "404 create new: error looking up volume plugin nfs",
        );
        check(
            json!({"Name": "new", "DriverOpts": {"x": "y"}}),
            "400 create new: invalid option",
        );
        check(
            json!({"Name": "data", "DriverOpts": {"x": "y"}}),
            "record data true host1",
        );
    }
}

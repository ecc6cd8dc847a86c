//! Renders the record of a volume as an engine shows a new volume, without a mount point.

use std::collections::BTreeMap;

use api_compat::protocol::error::ApiError;
use flotilla_model::{Volume, VolumeLocation};
use flotilla_planner::requests::volumes::lookup::is_unbound;
use flotilla_state::Cluster;
use serde::Serialize;

/// Returns the volumes that are on no node yet, as an engine's `system/df` shows a volume that takes no space.
pub(crate) fn unbound_volumes(cluster: &Cluster) -> Result<Vec<Vec<u8>>, ApiError> {
    let unbound_volumes = cluster.volumes().filter(|volume| is_unbound(volume));
    let shown = unbound_volumes.map(|volume| {
        let usage = Usage {
            ref_count: cluster.volume_users(&volume.spec.name),
            size: 0,
        };
        rendered_with(volume, Some(usage))
    });
    shown.collect()
}

/// Renders a record as an engine shows a volume that was never mounted.
pub(super) fn rendered(volume: &Volume) -> Result<Vec<u8>, ApiError> {
    rendered_with(volume, None)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Usage {
    ref_count: u32,
    size: u64,
}

fn rendered_with(volume: &Volume, usage: Option<Usage>) -> Result<Vec<u8>, ApiError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct VolumeJson<'a> {
        created_at: String,
        driver: &'a str,
        labels: &'a Option<BTreeMap<String, String>>,
        mountpoint: &'a str,
        name: &'a str,
        options: &'a Option<BTreeMap<String, String>>,
        scope: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        usage_data: Option<Usage>,
    }
    let scope = match volume.location {
        VolumeLocation::On { .. } => "local",
        VolumeLocation::Unbound
        | VolumeLocation::Shared { .. }
        | VolumeLocation::PerNode { .. } => "global",
    };
    let shown = VolumeJson {
        created_at: volume.created.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        driver: &volume.spec.driver,
        labels: &volume.spec.labels,
        mountpoint: "",
        name: &volume.spec.name,
        options: &volume.spec.options,
        scope,
        usage_data: usage,
    };
    serde_json::to_vec(&shown).map_err(|error| ApiError::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::VolumeSpec;
    use flotilla_planner::view::testing::{World, node};
    use flotilla_state::Command;

    #[test]
    fn a_record_looks_like_a_new_volume() {
        let mut world = World::new(1);
        for (name, on) in [("late", None), ("data", Some(node(1)))] {
            let spec = VolumeSpec::plain(name);
            world.apply(Command::AddVolume {
                spec,
                on,
                is_created: false,
            });
        }
        let volumes = world.cluster.volumes();
        let shown = volumes.map(|volume| rendered(volume).expect("JSON"));
        let shown: Vec<_> = shown
            .map(|json| String::from_utf8(json).expect("text"))
            .collect();
        let json = |name: &str, scope: &str, usage: &str| {
            format!(
                r#"{{"CreatedAt":"1970-01-01T00:00:00Z","Driver":"local","Labels":null,"Mountpoint":"","Name":"{name}","Options":null,"Scope":"{scope}"{usage}}}"#
            )
        };
        assert_eq!(
            shown,
            [json("data", "local", ""), json("late", "global", "")]
        );
        // Only volumes that no engine counts are added to the disk usage.
        let unbound_volumes = unbound_volumes(&world.cluster).expect("JSON");
        let usage = r#","UsageData":{"RefCount":0,"Size":0}"#;
        assert_eq!(
            unbound_volumes,
            [json("late", "global", usage).into_bytes()]
        );
    }
}

//! Lets a container read a volume that is not the current one of its name, as `-v NODE/NAME:/old`.
//!
//! The container gets an anonymous volume that shows the old one's directory. Mounted by its name, the old volume would
//! be taken for the current one, and the container for a superseded one.
//!
//! **Invariant**: such a mount is read-only.

use api_compat::containers::create::Body;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::files::edit_list;
use flotilla_state::{superseded, volume_holds};
use serde_json::{Value, json};

use crate::view::View;

/// Replaces the mounts of old volumes, and constrains the container to their nodes. Not for teams, which may not mount a
/// node's directories.
pub fn mount(view: &View<'_>, body: &mut Body<'_>) -> Result<(), ApiError> {
    let root = body.edit().root();
    let host = root.get_folded("HostConfig");
    let lists = ["Binds", "Mounts"].map(|name| host.and_then(|it| it.get_folded(name)));
    let mut mounts = Vec::new();
    let mut rules = Vec::new();
    for entry in lists.iter().flatten().flat_map(Json::elements) {
        let Some(old) = Old::of(view, entry) else {
            continue;
        };
        let options = entry.get_folded("VolumeOptions");
        let subpath = options.and_then(|it| it.get_folded("Subpath")?.str());
        if subpath.is_some_and(|it| !it.is_empty()) {
            return Err(ApiError::bad_parameter(
                "a volume that is named by its node can be mounted only as a whole: omit the subpath",
            ));
        }
        let driver = json!({"Name": "local", "Options": {"type": "none", "o": "bind,ro", "device": old.directory}});
        mounts.push(json!({"Type": "volume", "Target": old.target, "VolumeOptions": {"NoCopy": true, "DriverConfig": driver}}));
        rules.push(Value::from(format!("constraint:node=={}", old.node)).to_string());
    }
    if mounts.is_empty() {
        return Ok(());
    }
    let stays = |entry: &Json<'_>| Old::of(view, *entry).is_none();
    edit_list(body, "Binds", stays, &[]);
    edit_list(body, "Mounts", stays, &mounts);
    let variables = root.member_folded("Env").map(|it| it.value);
    let given = variables.iter().flat_map(Json::elements);
    let all = Vec::from_iter(given.map(|it| it.as_json().to_owned()).chain(rules));
    let all = format!("[{}]", all.join(","));
    match variables {
        Some(list) => body.edit().replace(list, all),
        None => body.edit().add(root, "Env", &all),
    }
    Ok(())
}

/// A mount of a superseded volume, or of one that may be the data of a held volume.
struct Old {
    node: String,
    directory: String,
    target: String,
}

impl Old {
    /// Reads an entry of `Binds` or `Mounts`.
    fn of(view: &View<'_>, entry: Json<'_>) -> Option<Self> {
        let field = |name: &str| Some(entry.get_folded(name)?.str()?.into_owned());
        let (source, target) = match entry.str() {
            Some(bind) => {
                let mut parts = bind.split(':').map(str::to_owned);
                (parts.next()?, parts.next()?)
            }
            None if field("Type")? == "volume" => (field("Source")?, field("Target")?),
            None => return None,
        };
        let (node, name) = source.split_once('/').filter(|it| !it.0.is_empty())?;
        let node = view.inventory.node_by_reference(node)?;
        let is_old = superseded::is_superseded_volume(view.cluster, node.info.id, name)
            || volume_holds::check(view.cluster, name).is_err();
        // The directory of any other volume has its data only while the volume is mounted.
        if !is_old || node.volumes.spec(name)?.check_protectable().is_err() {
            return None;
        }
        let listed = Json::parse(node.volumes.item(name)?.get().as_bytes()).ok()?;
        Some(Self {
            node: node.info.name.to_string(),
            directory: listed.get("Mountpoint")?.str()?.into_owned(),
            target,
        })
    }
}

#[cfg(test)]
mod tests {
    use flotilla_model::Resources;
    use flotilla_state::Command;

    use super::*;
    use crate::view::testing::{World, node};

    #[test]
    fn only_an_old_volume_is_mounted_through_its_directory() {
        let mut world = World::swarm(&[Resources::ZERO; 2]);
        for number in [1, 2] {
            world.lists_volumes(
                number,
                &json!([{"Name": "data", "Driver": "local", "Mountpoint": "/dir"}]),
            );
        }
        let names = vec!["data".to_owned()];
        world.apply(Command::SupersedeVolumes {
            node: node(1),
            names,
        });
        let rows = [
            (json!({"Binds": ["host1/data:/old:rw"]}), true),
            (
                json!({"Mounts": [{"Type": "volume", "Source": "host1/data", "Target": "/old"}]}),
                true,
            ),
            (
                json!({"Binds": ["host2/data:/old", "data:/new", "/data:/path"]}),
                false,
            ),
            (
                json!({"Mounts": [{"Type": "image", "Source": "host1/data", "Target": "/old"}]}),
                false,
            ),
        ];
        for (host, is_old) in rows {
            let given = json!({"Image": "it", "Env": ["A=1"], "HostConfig": host});
            let text = given.to_string();
            let mut body = Body::parse(text.as_bytes()).expect("a body");
            world.view(|view| mount(view, &mut body)).expect("accepted");
            let result: Value = serde_json::from_slice(&body.finish()).expect("JSON");
            if !is_old {
                assert_eq!(result, given);
                continue;
            }
            let mounts = &result["HostConfig"]["Mounts"];
            let options = &mounts[0]["VolumeOptions"]["DriverConfig"]["Options"];
            assert_eq!(
                *options,
                json!({"type": "none", "o": "bind,ro", "device": "/dir"})
            );
            assert_eq!(result["Env"], json!(["A=1", "constraint:node==host1"]));
            assert!(!result.to_string().contains("host1/data"), "{result}");
        }
    }
}

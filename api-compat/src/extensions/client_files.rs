//! Hides the mounts through which a container gets files from its client's machine.
//!
//! Such a container binds a path inside a volume, in place of the path that the client named. It also mounts that
//! volume below [`VOLUMES_DIRECTORY`], so that its engine counts the volume as used. [`labels::FILES`] has the original
//! request.

use crate::extensions::labels;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::View;

/// The directory of a container below which the volumes are mounted.
pub const VOLUMES_DIRECTORY: &str = "/.flotilla/";
/// The prefix of the volumes that hold a node's copies of uploads. Clients do not see them.
pub const COPY_PREFIX: &str = "flotilla-upload-";

/// Shows the requested binds in an inspect response or a list item that has these labels.
pub(crate) fn restore<'a>(edit: &mut Edit<'a>, all_labels: View<'a>) {
    let root = edit.root();
    let Some(record) = all_labels.get(labels::FILES).and_then(|it| it.str()) else {
        return;
    };
    let (Ok(record), Some(mounts)) = (View::parse(record.as_bytes()), root.get("Mounts")) else {
        return;
    };
    let is_internal = |mount: View<'_>| mount.text_of("Destination").starts_with(VOLUMES_DIRECTORY);
    // Otherwise the label is inherited from an image.
    if !mounts.elements().any(is_internal) {
        return;
    }
    edit.elements(mounts, |mount| {
        if is_internal(mount) {
            return Change::Drop;
        }
        let mut files = record
            .get("files")
            .into_iter()
            .flat_map(|all| all.elements());
        let file = files.find(|file| file.text_of("target") == mount.text_of("Destination"));
        file.and_then(|file| as_requested(mount, file))
            .map_or(Change::Keep, Change::Replace)
    });
    if root.get("Config").is_none() {
        return;
    }
    let binds = record.get("binds").map_or("null", |binds| binds.as_json());
    edit.set(&["HostConfig", "Binds"], binds);
    match record
        .get("mounts")
        .filter(|all| all.elements().next().is_some())
    {
        Some(mounts) => edit.set(&["HostConfig", "Mounts"], mounts.as_json()),
        None => drop(edit.remove(&["HostConfig", "Mounts"])),
    }
}

fn as_requested(mount: View<'_>, file: View<'_>) -> Option<String> {
    let mut edit = Edit::new(mount.as_json().as_bytes()).ok()?;
    edit.set(&["Source"], &quote(&file.text_of("source")));
    edit.set(&["Mode"], &quote(&file.text_of("mode")));
    edit.set(&["Propagation"], "\"rprivate\"");
    String::from_utf8(edit.finish()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn restored(mounts: &Value) -> Value {
        let record = json!({
            "binds": ["/p/conf:/conf:ro"],
            "files": [{"source": "/p/conf", "target": "/conf", "mode": "ro"}],
        });
        let inspect = json!({
            "Config": {"Labels": {labels::FILES: record.to_string()}},
            "HostConfig": {"Binds": [], "Mounts": [{}]},
            "Mounts": mounts,
        })
        .to_string();
        let mut edit = Edit::new(inspect.as_bytes()).unwrap();
        let all = edit.root().at(&["Config", "Labels"]).unwrap();
        restore(&mut edit, all);
        serde_json::from_slice(&edit.finish()).unwrap()
    }

    #[test]
    fn binds_are_shown_as_requested_unless_the_label_is_inherited() {
        let bind = json!({"Source": "/volume/content", "Destination": "/conf"});
        let shown = restored(&json!([{"Destination": "/.flotilla/v"}, bind]));
        assert_eq!(shown["HostConfig"], json!({"Binds": ["/p/conf:/conf:ro"]}));
        let expected = json!({"Source": "/p/conf", "Destination": "/conf", "Mode": "ro", "Propagation": "rprivate"});
        assert_eq!(shown["Mounts"], json!([expected]));
        assert_eq!(restored(&json!([bind]))["Mounts"], json!([bind]));
    }
}

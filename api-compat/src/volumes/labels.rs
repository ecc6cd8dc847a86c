//! Checks the labels that a client gives a volume, in a volume create request or in a container's mounts.
//!
//! **Invariant**: the kind of a volume is stored in canonical form, because the replicated state compares it exactly.

use super::protection::Options;
use crate::containers::create::Body;
use crate::extensions::labels;
use crate::extensions::values;
use crate::json::edit::{Edit, quote};
use crate::json::view::View;
use crate::protocol::error::ApiError;

/// Returns the canonical form of a value of [`labels::VOLUME`], or `None` for an unknown kind.
pub fn kind(text: &str) -> Option<&'static str> {
    let mut kinds = ["shared", "per-node"].into_iter();
    kinds.find(|kind| values::is_keyword(text, kind))
}

/// Checks the body of a volume create request. Returns a new body if a label had to be normalised. Leaves malformed
/// JSON to the caller.
pub fn normalise_create(body: &[u8]) -> Result<Option<Vec<u8>>, ApiError> {
    let Ok(mut edit) = Edit::new(body) else {
        return Ok(None);
    };
    let root = edit.root();
    normalise(&mut edit, root)?;
    Ok(edit.is_changed().then(|| edit.finish()))
}

/// Checks the mounts of a container create request, and normalises their labels.
pub fn normalise_mounts(body: &mut Body<'_>) -> Result<(), ApiError> {
    let host = body.edit().root().get_folded("HostConfig");
    let mounts = host.and_then(|host| host.get_folded("Mounts"));
    for mount in mounts.iter().flat_map(View::elements) {
        if let Some(options) = mount.get_folded("VolumeOptions") {
            normalise(body.edit(), options)?;
        }
    }
    Ok(())
}

fn normalise<'a>(edit: &mut Edit<'a>, owner: View<'a>) -> Result<(), ApiError> {
    let given = owner.get_folded("Labels");
    let pairs: Vec<_> = given.iter().flat_map(View::string_pairs).collect();
    let label = |name: &str| {
        pairs
            .iter()
            .rfind(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    };
    Options::parse(label).map_err(ApiError::bad_parameter)?;
    for label in owner.get_folded("Labels").iter().flat_map(View::members) {
        labels::check_of_volume(&label.key)?;
        let Some(given) = label.value.str().filter(|_| label.key == labels::VOLUME) else {
            continue;
        };
        let kind = kind(&given).ok_or_else(|| {
            ApiError::bad_parameter(format!(
                "the label {} is {given:?}: expected \"shared\" (the same on every node) or \
                 \"per-node\" (one on each)",
                labels::VOLUME
            ))
        })?;
        if given != kind {
            edit.replace(label.value, quote(kind));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_kind_is_normalised() {
        let volume = |kind: &str| format!(r#"{{"Labels":{{"com.flotilla.volume":"{kind}"}}}}"#);
        let check = |kind: &str| normalise_create(volume(kind).as_bytes());
        assert_eq!(check("shared"), Ok(None));
        assert_eq!(
            check("Per_Node "),
            Ok(Some(volume("per-node").into_bytes()))
        );
        let rejected = check("mine").expect_err("unknown").message;
        assert!(rejected.contains("is \"mine\""), "{rejected}");

        let container = |kind: &str| {
            format!(
                r#"{{"Image":"a","HostConfig":{{"Mounts":[{{"VolumeOptions":{}}}]}}}}"#,
                volume(kind)
            )
        };
        let given = container("SHARED");
        let mut body = Body::parse(given.as_bytes()).expect("a body");
        assert_eq!(normalise_mounts(&mut body), Ok(()));
        assert_eq!(body.finish(), container("shared").into_bytes());
    }
}

//! The text of grants, and the image names that come from a team's builder.

use api_compat::images::reference::ImageRef;
use flotilla_model::{Grant, Team};
use flotilla_planner::access::builder::name_in_cluster;

/// A grant is stored as text, so it must be read back unchanged.
pub(super) fn check_grant(text: &str) {
    let Ok(grant) = text.parse::<Grant>() else {
        return;
    };
    let typed = grant.to_string().parse::<Grant>();
    assert_eq!(typed.as_ref(), Ok(&grant), "{text}");
    let stored = serde_json::to_string(&grant).expect("JSON");
    let read = serde_json::from_str::<Grant>(&stored).ok();
    assert_eq!(read, Some(grant), "{text}");
}

/// A built image gets a tag below the team's name, also as an engine reads that tag.
pub(super) fn check_built_image(team: &Team, text: &str) {
    let Some(name) = name_in_cluster(team, text) else {
        return;
    };
    let familiar = name.familiar();
    let read = ImageRef::parse(&familiar).expect("a valid name");
    let namespace = format!("docker.io/{}/", team.name);
    assert!(read.repository().starts_with(&namespace), "{familiar}");
    assert!(!read.path.contains(".."), "{familiar}");
    assert!(read.tag.is_some() && read.digest.is_none(), "{familiar}");
    // The team may use either name for the image.
    assert_eq!(name_in_cluster(team, &familiar), Some(name), "{text}");
}

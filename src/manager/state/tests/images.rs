//! Tag resolution and deferred image removals.

use super::*;
use crate::deferred;

pub(super) fn defer_image(image: &str, nodes: &[NodeId]) -> Command {
    Command::DeferImageRemoval {
        image: image.to_owned(),
        nodes: nodes.to_vec(),
        removal: ImageRemoval {
            force: true,
            noprune: false,
        },
    }
}

#[test]
fn deferred_image_removal_is_cancelled_by_reuse() {
    let mut world = World::new();
    let due = |world: &World, number| {
        let due = deferred::deferred_images_on(&world.cluster, node(number));
        due.map(|(image, _)| image.to_owned()).collect::<Vec<_>>()
    };
    world.ok(defer_image("a:1", &[node(1), node(2)]));
    world.ok(defer_image("b:1", &[node(1)]));
    assert_eq!(due(&world, 1), ["a:1", "b:1"]);
    world.ok(Command::JobDone {
        node: node(1),
        job: DeferredJob::RemoveImage {
            image: "a:1".to_owned(),
            removal: ImageRemoval {
                force: true,
                noprune: false,
            },
        },
    });
    assert_eq!(
        (due(&world, 1), due(&world, 2)),
        (vec!["b:1".to_owned()], vec!["a:1".to_owned()])
    );
    // The name is used again.
    world.ok(Command::PointTag {
        tag: "a:1".to_owned(),
        image: "sha256:aa".to_owned(),
    });
    assert_eq!(due(&world, 2), [""; 0]);
    world.ok(Command::RemoveNode {
        node: node(1),
        force: true,
    });
    assert_eq!(due(&world, 1), [""; 0]);
    let outcome = world.apply(defer_image("a:1", &[node(1)]));
    assert!(
        matches!(outcome, Err(Refusal::NoSuchNode { .. })),
        "{outcome:?}"
    );
}

#[test]
fn tag_keeps_its_latest_target() {
    let mut world = World::new();
    let mut command = |command: Command| world.apply(command).map(drop).expect("never refused");
    let point = |image: &str| Command::PointTag {
        tag: "it:1".to_owned(),
        image: image.to_owned(),
    };
    let alternate_id = |image: &str, alternate_id: &str| Command::AddAlternateId {
        tag: "it:1".to_owned(),
        image: image.to_owned(),
        alternate_id: alternate_id.to_owned(),
    };
    command(point("a"));
    command(alternate_id("a", "x"));
    // The ID comes from the other kind of image store: the tag has not moved.
    command(point("x"));
    // An alternate ID of an earlier image is not recorded.
    command(alternate_id("b", "y"));
    let ids = |world: &World| {
        let tag = world.cluster.tag("it:1")?;
        Some(tag.ids().map(str::to_owned).collect::<Vec<_>>())
    };
    assert_eq!(ids(&world), Some(vec!["a".to_owned(), "x".to_owned()]));
    world.apply(point("b")).expect("moves");
    assert_eq!(ids(&world), Some(vec!["b".to_owned()]));
    let tag = "it:1".to_owned();
    world.apply(Command::DropTag { tag }).expect("forgotten");
    assert_eq!(ids(&world), None);
}

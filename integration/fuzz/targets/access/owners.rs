//! The decisions that depend on owners, in a cluster where `shop` and `blog` each have a container, a volume and a project.

use api_compat::extensions::labels::COMPOSE_PROJECT;
use api_compat::json::view::View as Json;
use flotilla_model::files::Bind;
use flotilla_model::{ContainerId, Placement, Team};
use flotilla_planner::access::container::{Source, validate};
use flotilla_planner::access::withdrawn::{shared_with, used_by_container};
use flotilla_planner::access::{assignment, check_references, projects};
use flotilla_planner::sockets::is_socket;
use flotilla_planner::view::View;
use flotilla_planner::view::testing::{World, reservation};
use flotilla_state::{Command, FEATURE_LEVEL, Reservation, TeamStep};
use serde_json::{Value, json};

const TEAMS: [&str; 2] = ["shop", "blog"];

thread_local! {
    static WORLD: World = world();
}

/// Uses the input as the name of an object and as a create body. `team` is `shop`, without grants.
pub(super) fn check(team: &Team, input: &[u8]) {
    WORLD.with(|world| {
        world.view(|view| {
            let placement = view.cluster.placement_named("shop-web");
            let placement = placement.expect("the team's container");
            check_object(view, &String::from_utf8_lossy(input));
            check_any_body(view, team, placement, input);
            if let Ok(body) = validate(team, input, Source::Client) {
                check_accepted_body(view, team, placement, body);
            }
        });
    });
}

/// A name resolves to at least one object, and only to those that exist.
fn check_object(view: &View<'_>, text: &str) {
    let Ok(objects) = assignment::find(view, text) else {
        return;
    };
    assert!(!objects.is_empty(), "{text}");
    for object in &objects {
        assert!(view.cluster.describe(object).is_some(), "{text}");
    }
}

/// An admin's body passes no policy before these functions read it. None of them may panic.
fn check_any_body(view: &View<'_>, team: &Team, placement: &Placement, body: &[u8]) {
    drop(shared_with(body));
    drop(projects::check_for_admin(view, body));
    drop(assignment::check_container(view, team, placement, body));
    drop(used_by_container(view, team, placement, body));
}

/// The checks of existing containers agree with the check of a create.
fn check_accepted_body(view: &View<'_>, team: &Team, placement: &Placement, mut body: Value) {
    let text = body.to_string();
    let project = body["Labels"][COMPOSE_PROJECT].as_str();
    if project.is_some_and(|project| TEAMS.contains(&project)) {
        let checked = projects::check_for_admin(view, text.as_bytes());
        assert!(checked.is_err(), "{text}");
    }
    let may_get = assignment::check_container(view, team, placement, text.as_bytes()).is_ok();
    let may_create = check_references(view, team, &mut body, Source::Client).is_ok();
    // A new container gets a scoped socket, but an existing one keeps what it has.
    let binds = Json::parse(text.as_bytes())
        .map(Bind::all)
        .unwrap_or_default();
    let has_socket = binds.iter().any(|bind| is_socket(&bind.source));
    assert_eq!(may_get, may_create && !has_socket, "{text}");
    if !may_create {
        return;
    }
    let stored = body.to_string();
    let is_own = |id: ContainerId| placement.container == Some(id);
    let shared = shared_with(stored.as_bytes());
    assert!(shared.into_iter().all(is_own), "{stored}");
    let used = used_by_container(view, team, placement, stored.as_bytes());
    assert!(used.is_empty(), "{stored} uses {used:?}");
}

fn world() -> World {
    let mut world = World::new(1);
    let level = FEATURE_LEVEL;
    world.apply(Command::RaiseFeatureLevel { level });
    world.adds_network(1, "backbone", "{}", None);
    for (number, name) in (1..).zip(TEAMS) {
        let after = Box::new(Team::new(name.parse().expect("a name")));
        let team = Some(after.name.clone());
        let step = TeamStep::Set {
            before: None,
            after,
        };
        world.apply(Command::StepTeam { step });
        let container = format!("{name}-web");
        let volume = format!("{name}-data");
        let reserved = reservation(1, number, &container, &[], &[volume.as_str()]);
        let item = json!({"Image": "a", "ImageID": "sha256:1", "Labels": {COMPOSE_PROJECT: name}});
        world.starts(Reservation { team, ..reserved }, item);
    }
    world
}

//! The rules for a team's builder, and the names that its images get in the cluster.
//!
//! The team has all rights on its builder, so nothing that comes from there is trusted.
//!
//! **Invariant**: a built image enters the cluster only under a name below the team's.

use api_compat::images::reference::{ImageRef, is_id_prefix};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::{Endpoint, Grant, Team};
use flotilla_state::Cluster;

use super::images::{is_in_namespace, namespace_owner};
use super::refusal;

/// buildx hides the error of an engine that does not let it build. It pulls this image instead, and creates a privileged
/// container whose name has this prefix.
const BUILDX_IMAGE: &str = "moby/buildkit";
const BUILDX_CONTAINER_PREFIX: &str = "buildx_buildkit_";

/// Returns the refusal of a build by a team that has no grant for it.
pub fn missing(team: &Team) -> ApiError {
    let remedy = match team.builder() {
        Some(_) => "the team builds on its own builder, so check that this is running, and use the default builder of \
                    `docker buildx ls`"
            .to_owned(),
        None => format!(
            "an admin can give the team a builder with `flotilla team update {} --allow builder:ssh://HOST`",
            team.name
        ),
    };
    let remedy = format!("{remedy} (`--allow builds` would make the team root on all nodes)");
    refusal(team, "building or loading an image on the nodes", remedy)
}

/// Returns true if a request for this container or image is buildx's attempt to start a builder of its own.
pub fn is_for_buildx(name: &str) -> bool {
    name.starts_with(BUILDX_CONTAINER_PREFIX) || name == BUILDX_IMAGE
}

/// Fails unless the team has at most one builder, on another host than the manager's, that no other team has.
pub fn check_grants(cluster: &Cluster, team: &Team) -> Result<(), ApiError> {
    let mut builders = team
        .grants
        .iter()
        .filter(|grant| matches!(grant, Grant::Builder(_)));
    if let (Some(first), Some(second)) = (builders.next(), builders.next()) {
        return Err(ApiError::bad_parameter(format!(
            "a team has one builder: withdraw {first} or {second} with --allow-rm"
        )));
    }
    let Some(engine) = team.builder() else {
        return Ok(());
    };
    check_host(engine, &[])?;
    match cluster
        .teams()
        .find(|other| other.name != team.name && other.builder() == Some(engine))
    {
        Some(other) => Err(unsuitable(
            engine,
            &format!("it is the builder of team {}", other.name),
        )),
        None => Ok(()),
    }
}

/// Fails if an engine is local, or on the host of one of these managers, which are given as `HOST:PORT`.
pub fn check_host(engine: &Endpoint, managers: &[String]) -> Result<(), ApiError> {
    if is_on_manager(engine, managers) {
        return Err(unsuitable(
            engine,
            "it is on a manager's host, which has the cluster's keys",
        ));
    }
    Ok(())
}

/// Returns a warning if a new builder is not empty, and fails if its contents are another team's. `info` is its response to
/// `GET /info`.
pub fn check_contents(
    cluster: &Cluster,
    team: &Team,
    engine: &Endpoint,
    info: &[u8],
) -> Result<Option<String>, ApiError> {
    let is_empty = |info: Json<'_>| info.int_of("Images") == 0 && info.int_of("Containers") == 0;
    if Json::parse(info).is_ok_and(is_empty) {
        return Ok(None);
    }
    let is_this_builder = |grant: &Grant| matches!(grant, Grant::Builder(_)) && team.has(grant);
    let has_had_it = |team: &Team| team.withdrawn.iter().any(is_this_builder);
    let is_returned = cluster
        .team(&team.name)
        .is_ok_and(|before| has_had_it(before));
    match cluster
        .teams()
        .find(|other| !is_returned && has_had_it(other))
    {
        Some(former) => Err(ApiError::conflict(format!(
            "{} was the builder of team {}, and is not empty: reinstall its host, or at least run `docker system prune \
             --all --volumes` there",
            engine.shown(),
            former.name
        ))),
        None => Ok(Some(format!(
            "the builder {} already has images or containers, and team {} can read them all",
            engine.shown(),
            team.name
        ))),
    }
}

/// Fails if the engine with this ID is one of the cluster's nodes.
pub fn check_engine(cluster: &Cluster, engine: &Endpoint, engine_id: &str) -> Result<(), ApiError> {
    let mut nodes = cluster.nodes();
    match nodes.find(|node| {
        node.engine
            .as_ref()
            .is_some_and(|it| it.engine_id == engine_id)
    }) {
        Some(node) => Err(unsuitable(
            engine,
            &format!("it is node {} of the cluster", node.name),
        )),
        None => Ok(()),
    }
}

/// Returns the error for an engine that cannot be a team's builder.
pub fn unsuitable(engine: &Endpoint, why: &str) -> ApiError {
    ApiError::conflict(format!(
        "{} cannot be a team's builder, because {why}: builds are root there, so use an engine that does nothing else",
        engine.shown()
    ))
}

/// Returns the warning for a builder that everybody can use.
pub(super) fn warning(team: &Team) -> Option<String> {
    let engine = team
        .builder()
        .filter(|it| matches!(it, Endpoint::Tcp { tls: None, .. }))?;
    Some(format!(
        "the builder {} accepts requests without TLS, so whoever reaches it can read and change the team's images",
        engine.shown()
    ))
}

/// Returns the cluster's name for an image of the team's builder: `shop/web:1` for `web:1` and for `shop/web:1`. Returns
/// `None` for an ID, and for a digest without a tag.
pub fn name_in_cluster(team: &Team, name: &str) -> Option<ImageRef> {
    if is_id_prefix(name) && name.len() >= 12 {
        return None;
    }
    let image = ImageRef::parse(name)
        .ok()
        .filter(|it| it.tag.is_some() || it.digest.is_none())?;
    let tag = image.tag.as_deref().unwrap_or("latest");
    let mut repository = image.familiar_name();
    if !is_in_namespace(team, &image) {
        // A registry's port is not valid in a path.
        repository = format!(
            "{}/{}",
            team.name,
            repository.to_ascii_lowercase().replace(':', "-")
        );
    }
    ImageRef::parse(&format!("{repository}:{tag}"))
        .ok()
        .filter(|it| is_in_namespace(team, it))
}

/// Fails if the cluster must not look for an image in a registry by itself. The cluster chooses the names of built images,
/// and on Docker Hub anybody may have the team's name. That holds for every owner's service, because a pull moves the tag.
pub fn check_implicit_pull(cluster: &Cluster, name: &str) -> Result<(), ApiError> {
    let has_had_builder = |team: &&Team| {
        let mut grants = team.grants.iter().chain(&team.withdrawn);
        grants.any(|grant| matches!(grant, Grant::Builder(_)))
    };
    let tag = ImageRef::parse(name)
        .ok()
        .filter(|image| image.digest.is_none());
    let owner = tag.and_then(|tag| namespace_owner(cluster, &tag));
    if let Some(team) = owner.filter(has_had_builder) {
        return Err(ApiError::not_found(format!(
            "No such image: {name} (images below {}/ come from the team's builder: build it, or run `docker pull`)",
            team.name
        )));
    }
    Ok(())
}

fn is_on_manager(engine: &Endpoint, managers: &[String]) -> bool {
    let host = match engine {
        Endpoint::Unix(_) => return true,
        Endpoint::Tcp { host, .. } => host,
        Endpoint::Ssh { target, .. } => &target.host,
    };
    let host = host.trim_matches(['[', ']']);
    let address = host.parse::<std::net::IpAddr>();
    let managers = managers
        .iter()
        .filter_map(|manager| manager.rsplit_once(':'));
    let mut hosts = managers
        .map(|(host, _)| host.trim_matches(['[', ']']))
        .chain(["localhost"]);
    hosts.any(|other| other.eq_ignore_ascii_case(host))
        || address.is_ok_and(|it| it.is_loopback() || it.is_unspecified())
}

#[cfg(test)]
mod tests {
    use flotilla_state::{Command, TeamStep};

    use super::*;
    use crate::view::testing::World;

    #[test]
    fn a_built_name_is_not_looked_up_in_a_registry() {
        let mut world = World::with_teams(1);
        assert!(check_implicit_pull(&world.cluster, "shop/web").is_ok());
        let before = Box::new(Team::new("shop".parse().unwrap()));
        let mut after = before.clone();
        after.grants.insert("builder:ssh://build1".parse().unwrap());
        let before = Some(before);
        let step = TeamStep::Set { before, after };
        world.apply(Command::StepTeam { step });
        let pinned = format!("shop/web@sha256:{}", "0".repeat(64));
        for (name, expected) in [
            ("shop/web", false),
            ("docker.io/shop/web:1", false),
            ("nginx", true),
            ("blog/web", true),
            (&pinned, true),
        ] {
            assert_eq!(
                check_implicit_pull(&world.cluster, name).is_ok(),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn built_images_are_named_below_the_team() {
        let team = Team::new("shop".parse().unwrap());
        for (built, expected) in [
            ("web", Some("shop/web:latest")),
            ("docker.io/library/redis:7", Some("shop/redis:7")),
            ("shop/web:1", Some("shop/web:1")),
            ("blog/web:1", Some("shop/blog/web:1")),
            (
                "Registry.test:5000/web",
                Some("shop/registry.test-5000/web:latest"),
            ),
            ("0123456789abcdef", None),
            ("../web", None),
        ] {
            let name = name_in_cluster(&team, built).map(|it| it.familiar());
            assert_eq!(name.as_deref(), expected, "{built}");
        }
    }

    #[test]
    fn a_builder_is_on_another_host() {
        let check = |grants: &[&str]| {
            let mut team = Team::new("shop".parse().unwrap());
            team.grants
                .extend(grants.iter().map(|it| it.parse::<Grant>().unwrap()));
            check_grants(&Cluster::new(), &team).is_ok()
        };
        assert!(check(&["builder:ssh://ci@build"]));
        assert!(!check(&["builder:ssh://a", "builder:ssh://b"]));
        for local in [
            "unix:///run/docker.sock",
            "tcp://127.0.0.1:2375",
            "ssh://localhost",
        ] {
            assert!(!check(&[&format!("builder:{local}")]), "{local}");
        }
    }
}

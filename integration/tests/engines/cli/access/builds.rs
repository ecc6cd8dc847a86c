//! A team builds on its own builder, and its results replace nobody else's images.

use anyhow::{Result, ensure};
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains};

pub(super) fn cases() -> Vec<Case> {
    vec![case("a_team_builds_on_its_own_builder", own_builder)]
}

const DOCKERFILE: &str = "FROM busybox\nCOPY version /\nCMD [\"sleep\", \"600\"]\n";
const PROJECT: &str = "services: {web: {build: ., stop_grace_period: 0s}}";

fn own_builder(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = User::deployer(&cluster, "shop", "--default-memory 32m")?;
    let blog = User::deployer(&cluster, "blog", "--default-memory 32m")?;
    shop.write("Dockerfile", DOCKERFILE)?;
    shop.write("compose.yaml", PROJECT)?;
    shop.write("version", "1")?;
    for build in [
        "docker build .",
        "DOCKER_BUILDKIT=0 docker build .",
        "docker compose -p app build",
    ] {
        shop.fails(build, "--allow builder:")?;
    }
    let grant = |team: &str, host: usize| {
        cluster.flotilla(&format!(
            "team update {team} --allow builder:{}",
            lab.host(host).tcp()
        ))
    };
    contains(&grant("shop", 1)?.error_text()?, "it is node")?;
    let on_manager = format!("team update shop --allow builder:tcp://{}", shop.address);
    contains(
        &cluster.flotilla(&on_manager)?.error_text()?,
        "a manager's host",
    )?;
    contains(&grant("shop", 2)?.stderr, "team shop can read them all")?;
    let builder = lab.host(2).tcp();
    let added = cluster.flotilla(&format!("node add {builder}"))?;
    contains(&added.error_text()?, "it is the builder of team shop")?;
    contains(
        &grant("blog", 2)?.error_text()?,
        "it is the builder of team shop",
    )?;

    for version in ["1", "2"] {
        shop.write("version", version)?;
        shop.ok("docker compose -p app up -d --build")?;
        shop.prints("docker exec app-web-1 cat /version", version)?;
    }
    // An admin's container inherits the project's label from the image.
    let image = shop.ok("docker inspect -f {{.Image}} app-web-1")?;
    cluster.ok(&format!("create {image}"))?;
    contains(&cluster.flotilla("audit")?.ok()?, "image.built")?;
    shop.ok("docker compose -p app up -d --force-recreate")?;
    let id = shop.ok("docker ps -q")?;
    shop.ok("docker compose -p app up -d")?;
    shop.prints("docker ps -q", &id)?;
    for (version, build) in [
        ("3", "docker build"),
        ("4", "DOCKER_BUILDKIT=0 docker build"),
    ] {
        shop.write("version", version)?;
        shop.ok(&format!("{build} -q -t tool ."))?;
        shop.prints("docker run --rm tool cat /version", version)?;
    }
    // A cached build moves a tag back, and a refused removal leaves the builder alone.
    shop.ok("docker build -q -t tool .; docker tag app-web shop/tool")?;
    shop.prints("docker run --rm tool cat /version", "2")?;
    shop.ok("docker build -q -t tool .")?;
    shop.prints("docker run --rm tool cat /version", "4")?;
    cluster.ok("tag busybox shop/tool")?;
    shop.ok("docker build -q -t tool .")?;
    shop.prints("docker run --rm tool cat /version", "4")?;
    shop.fails("docker rmi app-web", "conflict")?;
    lab.host(2).docker(&["image", "inspect", "app-web"])?;
    shop.ok("docker service create --name tool --stop-grace-period 0s tool")?;
    shop.gets(
        "GET /distribution/tool/json",
        "",
        404,
        "from the team's builder",
    )?;
    // Before API 1.30, the manager looks up a service's image. In a lab that fails, with a warning.
    let spec = r#"{"Name":"old","TaskTemplate":{"ContainerSpec":{"Image":"shop/tool"}},"Mode":{"Replicated":{"Replicas":0}}}"#;
    let (status, response) = shop.call("POST /v1.29/services/create", spec)?;
    ensure!(
        status == 201 && !response.contains("registry"),
        "{response}"
    );
    shop.ok("docker service rm old")?;
    // An admin's service would move the team's tag by a pull.
    cluster.ok("service create -d --name admins --no-resolve-image shop/gone")?;
    wait::until("the admin's task to be rejected", WAIT_TIMEOUT, || {
        let tasks = cluster.ok("service ps --no-trunc --format {{.Error}} admins")?;
        contains(&tasks, "come from the team's builder").map(Some)
    })?;
    cluster.ok("service rm admins")?;

    // A service that is handed over keeps its image when it is scaled.
    cluster.ok("tag busybox admins:1")?;
    cluster.ok("service create -d --name gift --no-resolve-image --replicas 0 admins:1")?;
    cluster.flotilla("owner set shop service/gift")?.ok()?;
    shop.ok("docker build -q -t admins:1 .; docker service scale -d gift=0")?;
    shop.prints(
        "docker service ls -f name=gift --format {{.Image}}",
        "admins:1",
    )?;

    // A name that others use stays theirs.
    shop.ok("docker build -q -t busybox -t blog/app .")?;
    shop.prints("docker run --rm busybox cat /version", "4")?;
    blog.fails("docker run --rm busybox cat /version", "No such file")?;
    cluster.assert_error("run --rm busybox cat /version", "No such file")?;
    let images = blog.ok("docker images --format '{{.Repository}}'")?;
    ensure!(!images.contains("app"), "{images}");
    shop.ok("docker rmi blog/app")?;
    shop.fails("docker image inspect blog/app", "No such image")?;
    for node in &lab.hosts()[..2] {
        let names = node.docker(&["images", "--format={{.Repository}}"])?;
        ensure!(
            names
                .lines()
                .all(|name| name != "tool" && name != "app-web"),
            "{names}"
        );
    }
    cluster
        .flotilla(&format!("team update shop --allow-rm builder:{builder}"))?
        .ok()?;
    contains(
        &grant("blog", 2)?.error_text()?,
        "was the builder of team shop",
    )
}

//! Images in a cluster: one catalogue, whatever node they are on.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::registry::Registry;
use integration::wire::Wire;
use integration::{images, wait};

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("an_image_of_all_nodes_is_listed_once", listed_once),
        case("a_tag_is_cluster_wide", tag),
        case("a_saved_image_is_loaded_again", save_and_load),
        case("a_repository_is_saved_and_pushed_whole", repository),
        case("a_file_system_is_imported_as_an_image", import),
        case(
            "an_image_is_pulled_for_the_cluster_and_pushed_from_it",
            registry,
        ),
        case("a_digest_overrides_the_tag", pinned),
        case("a_missing_image_gets_the_engine_error", nobody_has_it),
        case("the_classic_builder_builds", build_classic),
        case("a_classic_build_joins_a_single_host_network", build_joins),
        case("buildkit_builds", build_kit),
        case("two_clients_build_at_once", two_builds),
    ]
}

fn listed_once(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.assert_output("images --format {{.Repository}}:{{.Tag}}", "busybox:latest")?;
    let id = lab
        .host(0)
        .docker(&["images", "-q", "--no-trunc", "busybox"])?;
    cluster.assert_output("images -q --no-trunc", &id)?;
    cluster.assert_output("image inspect -f {{.Id}} busybox", &id)?;
    cluster.assert_output("image inspect -f {{.Id}} busybox:latest", &id)?;
    cluster.assert_output(&format!("image inspect -f {{{{.Id}}}} {}", &id[7..19]), &id)?;
    ensure!(
        cluster
            .ok("history -q --no-trunc busybox")?
            .starts_with(&id),
        "another history"
    );
    cluster.assert_output("images -q --filter reference=nosuch", "")?;
    cluster.assert_output(
        "images --filter reference=busy* --format {{.Tag}}",
        "latest",
    )
}

fn tag(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("tag busybox some:1")?;
    cluster.ok("tag some:1 other:2")?;
    let names = "images --format {{.Repository}}:{{.Tag}} --filter reference=";
    cluster.assert_output(&format!("{names}some"), "some:1")?;
    for _ in 0..3 {
        cluster.ok("run -d some:1 sleep 600")?;
    }
    let mut nodes: Vec<String> = cluster
        .ok("ps --format '{{.Label \"com.flotilla.node\"}}'")?
        .lines()
        .map(str::to_owned)
        .collect();
    nodes.sort();
    nodes.dedup();
    ensure!(nodes.len() == 3, "the new name is known on {nodes:?} only");
    cluster.assert_output("rmi other:2", "Untagged: other:2")?;
    cluster.assert_error("rmi nosuch", "No such image: nosuch:latest")?;
    let held = cluster.error_text("rmi some:1");
    // The image has another name, so this name can be removed although containers use the image.
    ensure!(held.is_err(), "the name cannot be removed: {held:?}");
    for host in lab.hosts() {
        let there = host.docker(&["images", "-q", "some"])?;
        ensure!(there.is_empty(), "{} has it still", host.name());
    }
    Ok(())
}

fn save_and_load(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    cluster.ok("tag busybox copy:1")?;
    cluster.ok(&format!("save -o {} copy:1", file.display()))?;
    cluster.ok("rmi copy:1")?;
    cluster.assert_output("images -q copy", "")?;
    contains(
        &cluster.ok(&format!("load -i {}", file.display()))?,
        "Loaded image: copy:1",
    )?;
    cluster.assert_output("run --rm copy:1 echo hi", "hi")?;
    let again = cluster.run_with("load", &std::fs::read(&file)?)?.ok()?;
    contains(&again, "Loaded image: copy:1")?;
    cluster.assert_output("rmi copy:1", "Untagged: copy:1")?;
    cluster.assert_error(
        &format!("save -o {} nosuch", file.display()),
        "No such image: nosuch",
    )?;
    // A base image without a name is no longer listed.
    images::create(lab.host(0), "base:1", 1 << 10)?;
    cluster.wait_for_output(
        "images --format {{.Tag}} base",
        "1",
        crate::cli::WAIT_TIMEOUT,
    )?;
    let id = cluster.ok("images -q --no-trunc base")?;
    cluster.ok("create --name=it base:1 true")?;
    cluster.ok("commit it child:1")?;
    cluster.ok("rm it")?;
    cluster.assert_output("rmi base:1", "Untagged: base:1")?;
    cluster.assert_output("images -q --filter dangling=true", "")?;
    cluster.ok(&format!("save -o {} {id}", file.display()))?;
    cluster.ok("rmi child:1").map(drop)
}

/// A name without a tag refers to the whole repository, of which each node may have a part.
fn repository(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::over(lab)?;
    let name = format!("{}/some/it", registry.address());
    for (host, tag) in [(0, "1"), (1, "2")] {
        images::create(lab.host(host), &format!("{name}:{tag}"), 1000 + host)?;
        let listed = format!("images --format {{{{.Tag}}}} {name}:{tag}");
        cluster.wait_for_output(&listed, tag, crate::cli::WAIT_TIMEOUT)?;
    }
    let output = cluster.ok(&format!("push -a {name}"))?;
    ensure!(
        output.matches("The push refers to").count() == 1,
        "{output}"
    );
    for tag in ["1: digest", "2: digest"] {
        contains(&output, tag)?;
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    cluster.ok(&format!("save -o {} {name}", file.display()))?;
    cluster.ok(&format!("rmi {name}:1 {name}:2"))?;
    let loaded = cluster.ok(&format!("load -i {}", file.display()))?;
    for tag in ["1", "2"] {
        contains(&loaded, &format!("Loaded image: {name}:{tag}"))?;
        cluster.ok(&format!("pull {name}:{tag}"))?;
    }
    cluster.ok(&format!("rmi {name}:1 {name}:2")).map(drop)
}

fn import(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("it.tar");
    cluster.ok("create --name=it busybox true")?;
    cluster.ok(&format!("export -o {} it", file.display()))?;
    cluster.ok("rm it")?;
    let id = cluster.ok(&format!(
        "import -c 'CMD echo imported' {} made:1",
        file.display()
    ))?;
    ensure!(id.starts_with("sha256:"), "{id}");
    cluster.assert_output("run --rm made:1", "imported")?;
    cluster.ok("rmi made:1")?;
    // An engine sends nothing for an import until it is done.
    for round in 0..8 {
        let mut wire = Wire::open(&cluster.manager.tcp())?;
        let path = format!("/images/create?fromSrc=-&repo=made&tag={round}");
        let content = images::noise(1000 + round);
        wire.request("POST", &path, &[], &images::archive("file", &content))?;
        ensure!(wire.head()?.status == 200);
        let found = cluster.call("GET", &format!("/images/made:{round}/json"), b"")?;
        ensure!(found.status == 200, "{round}: {found:?}");
        cluster.ok(&format!("rmi made:{round}"))?;
    }
    foreign(&cluster, &file.display().to_string())
}

/// An engine runs images for other platforms, because the host may have an interpreter for them.
fn foreign(cluster: &Cluster, archive: &str) -> Result<()> {
    cluster.ok(&format!(
        "import --platform linux/arm64 -c 'CMD echo imported' {archive} foreign:1"
    ))?;
    for _ in 0..cluster.size() {
        cluster.assert_output("run --platform linux/arm64 foreign:1", "imported")?;
    }
    let nodes = cluster
        .ok("ps -a --filter ancestor=foreign:1 --format '{{.Label \"com.flotilla.node\"}}'")?;
    let nodes: BTreeSet<_> = nodes.lines().collect();
    ensure!(nodes.len() == cluster.size(), "all ran on {nodes:?}");
    // Clients react to exactly this message by pulling the image for the right platform.
    for image in ["busybox", "foreign:1"] {
        cluster.assert_error(
            &format!("create --pull=never --platform linux/riscv64 {image}"),
            "does not match the specified platform (linux/riscv64)",
        )?;
    }
    Ok(())
}

fn registry(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::over(lab)?;
    let name = format!("{}/some/busybox", registry.address());
    cluster.ok(&format!("tag busybox {name}:1"))?;
    contains(&cluster.ok(&format!("push {name}:1"))?, "digest: sha256:")?;
    cluster.ok(&format!("rmi {name}:1"))?;
    contains(
        &cluster.ok(&format!("pull {name}:1"))?,
        "Status: Downloaded newer image",
    )
    .or_else(|_| {
        contains(
            &cluster.ok(&format!("pull {name}:1"))?,
            "Status: Image is up to date",
        )
    })?;
    for host in lab.hosts() {
        ensure!(
            !host.docker(&["images", "-q", &name])?.is_empty(),
            "{} has it not",
            host.name()
        );
    }
    cluster.ok(&format!("rmi {name}:1"))?;
    // As with one engine, a missing image is pulled.
    let run = cluster.run(&format!("run --rm {name}:1 echo hi"))?;
    ensure!(run.stdout == "hi\n", "{run:?}");
    cluster.ok(&format!("rmi {name}:1"))?;
    cluster.assert_error(&format!("pull {name}:2"), "not found")?;
    cluster.assert_error(&format!("push {name}:3"), "does not exist")
}

/// References with tag and digest, as compose files often have them.
fn pinned(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let cluster = Cluster::over(lab)?;
    let name = format!("{}/some/busybox", registry.address());
    cluster.ok(&format!("tag busybox {name}:1"))?;
    cluster.ok(&format!("push {name}:1"))?;
    cluster.ok(&format!("rmi {name}:1"))?;
    cluster.ok(&format!("pull {name}:1"))?;
    let all = "'{{range .RepoDigests}}{{println .}}{{end}}'";
    let digests = cluster.ok(&format!("image inspect -f {all} {name}:1"))?;
    let digest = digests
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name}@")))
        .with_context(|| digests.clone())?;
    let id = cluster.ok(&format!("images -q --no-trunc {name}:1"))?;
    // The second tag does not exist.
    for tag in [":1", ":7"] {
        let pinned = format!("{name}{tag}@{digest}");
        cluster.assert_output(&format!("image inspect -f {{{{.Id}}}} {pinned}"), &id)?;
        cluster.assert_output(&format!("run --rm --pull never {pinned} echo hi"), "hi")?;
        cluster.assert_output(&format!("run --rm {pinned} echo hi"), "hi")?;
        cluster.ok(&format!("create --name=it --pull never {pinned} true"))?;
        let of_it = format!("ps -a --format {{{{.Names}}}} --filter ancestor={pinned}");
        cluster.assert_output(&of_it, "it")?;
        cluster.ok("rm it")?;
    }
    let pinned = format!("{name}:1@{digest}");
    contains(&cluster.ok(&format!("rmi {pinned}"))?, "Untagged: ")?;
    for host in lab.hosts() {
        let left = host.docker(&["image", "inspect", "-f", "{{.RepoDigests}}", &id])?;
        ensure!(!left.contains(&name), "{} has {left}", host.name());
        ensure!(!host.docker(&["images", "-q", &name])?.is_empty());
    }
    cluster.assert_error(&format!("rmi {pinned}"), "No such image")?;
    cluster.ok(&format!("rmi {name}:1")).map(drop)
}

fn nobody_has_it(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let body = br#"{"Image":"nosuch:1"}"#;
    let response = cluster.call("POST", "/containers/create", body)?;
    ensure!(
        (response.status, response.message()?.as_str()) == (404, "No such image: nosuch:1"),
        "{response:?}"
    );
    cluster.assert_error("image inspect nosuch", "No such image: nosuch:latest")?;
    cluster.ends_with("run --rm nosuch true", 125)
}

/// Returns a directory with a Dockerfile whose image prints `word`.
fn context(word: &str) -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let file = "FROM busybox\nARG WORD=none\nCOPY word /word\nRUN echo and $WORD >>/word\nCMD [\"cat\", \"/word\"]\n";
    std::fs::write(dir.path().join("Dockerfile"), file)?;
    std::fs::write(dir.path().join("word"), format!("{word}\n"))?;
    Ok(dir)
}

fn build(cluster: &Cluster, kit: bool, line: &[&str], dir: &Path) -> Result<String> {
    let mut command = cluster.docker().command()?;
    command
        .env("DOCKER_BUILDKIT", if kit { "1" } else { "0" })
        .arg("build")
        .args(line)
        .arg(dir);
    let built = cluster.docker().finish(&mut command, b"")?;
    let output = built.stderr.clone();
    Ok(built.ok()? + &output)
}

fn build_classic(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = context("classic")?;
    let output = build(
        &cluster,
        false,
        &["--build-arg=WORD=arg", "-t", "it:1"],
        dir.path(),
    )?;
    contains(&output, "Successfully tagged it:1")?;
    cluster.assert_output("run --rm it:1", "classic\nand arg")?;
    std::fs::write(dir.path().join("Dockerfile"), "FROM busybox\nRUN exit 5\n")?;
    let error_text = build(&cluster, false, &["-t", "it:2"], dir.path()).map(drop);
    contains(&format!("{error_text:?}"), "returned a non-zero code: 5")?;
    cluster.ok("rmi it:1").map(drop)
}

fn build_joins(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = tempfile::tempdir()?;
    let asks = |step: &str| {
        let file = format!("FROM busybox\nRUN {step}\n");
        std::fs::write(dir.path().join("Dockerfile"), file)
    };
    let build = |network: &str| {
        let line = ["--no-cache", "--network", network, "-t", "it:1"];
        build(&cluster, false, &line, dir.path())
    };
    // Whichever node builds for this client, some of these networks are on another one.
    for name in ["server1", "server2", "server3"] {
        cluster.ok(&format!("network create net-{name}"))?;
        cluster.ok(&format!(
            "run -d --name={name} --network=net-{name} busybox sleep 600"
        ))?;
        asks(&format!("ping -c1 -W5 {name}"))?;
        build(&format!("net-{name}"))?;
        cluster.assert_output("run --rm it:1 echo built", "built")?;
        asks("ip -4 addr show eth0 >/mine")?;
        build(&format!("container:{name}"))?;
        let mine = cluster.ok(&format!("exec {name} ip -4 addr show eth0"))?;
        cluster.assert_output("run --rm --network=none it:1 cat /mine", &mine)?;
    }
    // A network that is on no node is created for the duration of the build.
    cluster.ok("network create empty")?;
    asks("ip addr show eth0")?;
    build("empty")?;
    for host in lab.hosts() {
        wait::until_true(
            "the network is gone from the node",
            crate::cli::WAIT_TIMEOUT,
            || {
                let networks = host.docker(&["network", "ls", "-q", "--filter", "name=empty"])?;
                Ok(networks.is_empty())
            },
        )?;
    }
    cluster.ok("network rm empty")?;
    let error_text = build("nosuch").map(drop);
    contains(&format!("{error_text:?}"), "network nosuch not found")?;
    let error_text = build("container:nosuch").map(drop);
    contains(&format!("{error_text:?}"), "No such container: nosuch")?;
    cluster.ok("rmi it:1").map(drop)
}

fn build_kit(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = context("kit")?;
    build(
        &cluster,
        true,
        &["--build-arg=WORD=arg", "-t", "it:1"],
        dir.path(),
    )?;
    cluster.assert_output("run --rm it:1", "kit\nand arg")?;
    let again = build(
        &cluster,
        true,
        &["--build-arg=WORD=arg", "-t", "it:1", "--progress=plain"],
        dir.path(),
    )?;
    contains(&again, "CACHED")?;
    std::fs::write(dir.path().join("Dockerfile"), "FROM busybox\nRUN exit 5\n")?;
    let error_text = build(&cluster, true, &["-t", "it:2"], dir.path()).map(drop);
    contains(&format!("{error_text:?}"), "exit code: 5")?;
    // The client used the engine's builder and did not create its own.
    cluster.assert_output("ps -aq --filter name=buildx", "")?;
    cluster.ok("rmi it:1")?;
    cluster.ok("builder prune -af").map(drop)
}

fn two_builds(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let other = integration::client::Docker::new(&cluster.manager.tcp())?;
    std::thread::scope(|scope| {
        let one = scope.spawn(|| {
            let dir = context("one")?;
            build(&cluster, true, &["-t", "one:1"], dir.path())
        });
        let dir = context("two")?;
        let path = dir.path().to_string_lossy().into_owned();
        other.run(&["build", "-t", "two:1", &path])?.ok()?;
        one.join().expect("no panic")
    })?;
    cluster.assert_output("run --rm one:1", "one\nand none")?;
    cluster.assert_output("run --rm two:1", "two\nand none")?;
    cluster.ok("rmi one:1 two:1").map(drop)
}

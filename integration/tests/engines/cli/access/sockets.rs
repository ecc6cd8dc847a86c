//! A container that binds the Docker socket gets its owner's rights, or those of `discovery`.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wait;

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_teams_socket_has_a_deployers_rights", deployer),
        case("a_label_limits_a_socket_to_discovery", discovery),
        case("a_scoped_task_never_gets_the_managers_socket", tasks),
        case(
            "compose_and_rollbacks_keep_a_socket_scoped",
            compose_and_rollback,
        ),
        case("a_scoped_socket_survives_restarts_and_moves", restarts),
        case(
            "a_deployers_reaper_removes_what_testcontainers_left",
            reaper,
        ),
    ]
}

/// The stock CLI and its libraries, as paths on a host and in a container.
const CLI: [(&str, &str); 3] = [
    ("/run/lab/engine/usr/bin/docker", "/usr/bin/docker"),
    ("/lib", "/lib"),
    ("/lib64", "/lib64"),
];
const SOCKET: &str = "-v /var/run/docker.sock:/var/run/docker.sock";
const NAMES: &str = "docker ps -a --format {{.Names}}";

/// Creates a team that may mount the CLI.
fn team(cluster: &Cluster, name: &str) -> Result<User> {
    let grants = CLI.map(|(path, _)| format!("--allow bind-ro:{path}"));
    User::deployer(
        cluster,
        name,
        &format!("--default-memory 128m {}", grants.join(" ")),
    )
}

/// Returns the arguments of the CLI that start a container with the CLI and the socket.
fn run(name: &str, options: &str) -> String {
    let cli = CLI
        .map(|(path, target)| format!("-v {path}:{target}:ro"))
        .join(" ");
    format!("run -d --name {name} --stop-timeout 0 {cli} {SOCKET} {options} busybox sleep 600")
}

/// Creates an image that has the CLI, with one more instruction of a Dockerfile.
fn cli_image(lab: &Lab, cluster: &Cluster, name: &str, instruction: &str) -> Result<()> {
    let host = lab.host(0);
    let files = host.shell(&format!("ldd {} | grep -o '/[^ ]*'", CLI[0].0))?;
    let files = files.lines().map(|file| (file, file)).chain([CLI[0]]);
    let mounts: Vec<_> = files
        .map(|(path, target)| format!("--volume={path}:/files{target}:ro"))
        .collect();
    let mut arguments = vec!["run", "--name=base"];
    arguments.extend(mounts.iter().map(String::as_str));
    host.docker(
        &[
            &arguments[..],
            &["busybox", "sh", "-c", "tar c -C /files . | tar x -C /"],
        ]
        .concat(),
    )?;
    host.docker(&["commit", "-c", instruction, "base", name])?;
    host.docker(&["rm", "base"])?;
    cluster.wait_for_output(
        &format!("images --format {{{{.Repository}}}} {name}"),
        name,
        WAIT_TIMEOUT,
    )
}

fn on(lab: &Lab, host: usize) -> String {
    format!("-l com.flotilla.constraint=node=={}", lab.host(host).name())
}

fn agents(lab: &Lab, host: usize) -> Result<String> {
    lab.host(host)
        .ps(&["-aq", "--filter=label=com.flotilla.switch=sockets"])
}

fn deployer(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = team(&cluster, "shop")?;
    let blog = team(&cluster, "blog")?;
    let here = on(lab, 1);
    cluster.ok(&format!(
        "run -d --name admins --stop-timeout 0 {here} busybox sleep 600"
    ))?;
    // The socket is there from the first instruction on.
    shop.prints(&format!("docker run --rm {here} -v /run/docker.sock:/a/b busybox sh -c 'test -S /a/b && echo yes' 2>&1"), "yes")?;
    shop.ok(&format!("docker {}", run("ci", &format!("{here} -u 1000"))))?;
    blog.ok(&format!(
        "docker {}",
        run("other", &format!("{here} --read-only"))
    ))?;
    ensure!(
        agents(lab, 0)?.is_empty(),
        "a node without such containers has an agent"
    );
    shop.prints(&format!("docker exec ci {NAMES}"), "ci")?;
    blog.prints(&format!("docker exec other {NAMES}"), "other")?;
    for (line, error) in [
        ("run --privileged busybox true", "not allowed for team shop"),
        ("run -v /:/host busybox true", "not allowed for team shop"),
        ("rm -f admins", "No such container"),
        ("exec other true", "No such container"),
    ] {
        contains(
            &shop.ok(&format!("docker exec ci docker {line} 2>&1 || true"))?,
            error,
        )?;
    }
    shop.fails(
        "docker exec -u 0 ci rm /.flotilla-socket/docker.sock",
        "Read-only",
    )?;
    lab.host(1)
        .shell("test $(stat -c %a /run/flotilla-sockets-*) = 700")?;

    let inside = "docker exec -i ci docker";
    shop.ok(&format!(
        "{inside} run -d --name sibling --stop-timeout 0 {} busybox sleep 600",
        on(lab, 0)
    ))?;
    shop.prints(&format!("head -c 20000000 /dev/urandom >data; {inside} exec -i sibling cat <data | cmp - data; echo same"), "same")?;
    shop.prints(
        &format!("echo hello | {inside} run -i --rm busybox cat"),
        "hello",
    )?;
    shop.prints(
        &format!("{inside} events --since 5m --until=-2s -f event=exec_die -f event=start -f container=sibling --format {{{{.Action}}}} | head -1"),
        "start",
    )?;

    let shown = cluster.inspect("ci")?;
    contains(
        &shown["HostConfig"]["Binds"].to_string(),
        "/var/run/docker.sock:/var/run/docker.sock",
    )?;
    let listed = cluster.call("GET", "/containers/json", b"")?.json()?;
    for text in [shown.to_string(), listed.to_string()] {
        contains(&text, "\"Destination\":\"/var/run/docker.sock\"")?;
        ensure!(!text.contains("flotilla-socket"), "{text}");
    }
    let audit = cluster.flotilla("audit --user 'socket of shop'")?.ok()?;
    ensure!(
        audit
            .lines()
            .any(|it| it.contains("deployer (shop)") && it.contains("sibling")),
        "{audit}"
    );

    cluster.ok("rm -f ci other sibling admins")?;
    wait::until_true("the agent's removal", WAIT_TIMEOUT, || {
        Ok(agents(lab, 1)?.is_empty())
    })
}

fn discovery(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = team(&cluster, "shop")?;
    let label = "-l com.flotilla.socket=Discovery";
    cluster.assert_error(
        &run("wrong", "-l com.flotilla.socket=viewer"),
        "the only value is discovery",
    )?;
    cluster.ok(&run(
        "proxy",
        &format!("{label} {} -e KEY=secret", on(lab, 0)),
    ))?;
    cluster.ok(&run("plain", &on(lab, 1)))?;
    shop.ok(&format!(
        "docker {}",
        run("watcher", &format!("{label} {}", on(lab, 1)))
    ))?;
    cluster.assert_output(&format!("exec proxy {NAMES}"), "watcher\nplain\nproxy")?;
    shop.prints(&format!("docker exec watcher {NAMES}"), "watcher")?;
    contains(
        &cluster.ok("exec proxy docker inspect -f {{.Config.Env}} proxy")?,
        "KEY=(hidden)",
    )?;
    cluster.assert_output("exec proxy docker service ls -q", "")?;
    for name in ["proxy", "watcher"] {
        cluster.assert_error(
            &format!("exec {name} docker kill watcher"),
            "not allowed for the role discovery",
        )?;
    }
    cluster.assert_output(
        "exec plain docker info -f {{.ID}}",
        &lab.host(1).docker(&["info", "-f", "{{.ID}}"])?,
    )?;
    // An image of such a container passes on neither its socket nor its label.
    cluster.ok("commit proxy copy")?;
    let copy = cluster
        .run("run --rm copy test -S /var/run/docker.sock")?
        .error_text()?;
    contains(
        &copy,
        "the image's label com.flotilla.socket was not applied",
    )?;
    cluster.ok("commit -c 'VOLUME /var/run/docker.sock' proxy with-volume")?;
    cluster.ok(&format!(
        "run --rm {label} {SOCKET} with-volume test -S /var/run/docker.sock"
    ))?;
    cluster.ok("rm -f proxy plain watcher")?;
    cluster.ok("rmi copy with-volume").map(drop)
}

const STACK: &str = "
services:
  bot: &bot
    image: busybox
    command: sleep 600
    stop_grace_period: 0s
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - /run/lab/engine/usr/bin/docker:/usr/bin/docker:ro
      - /lib:/lib:ro
      - /lib64:/lib64:ro
    deploy: {placement: {constraints: [node.role == manager]}}
  each:
    <<: *bot
    secrets: [key]
    deploy: {mode: global}
secrets: {key: {file: ./stack.yaml}}
";

/// Waits for this many running containers whose names match, and returns their IDs.
fn running(cluster: &Cluster, name: &str, count: usize) -> Result<Vec<String>> {
    wait::until(name, WAIT_TIMEOUT * 2, || {
        let listed = cluster.ok(&format!("ps -q -f name={name}"))?;
        let ids: Vec<_> = listed.lines().map(str::to_owned).collect();
        Ok((ids.len() == count).then_some(ids))
    })
}

fn compose_and_rollback(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    cluster.ok("volume create admins")?;
    let shop = team(&cluster, "shop")?;
    let mut volumes = CLI
        .map(|(path, target)| format!("'{path}:{target}:ro'"))
        .to_vec();
    volumes.push("'/var/run/docker.sock:/var/run/docker.sock'".to_owned());
    let service = format!(
        "image: busybox, command: sleep 600, stop_grace_period: 0s, volumes: [{}]",
        volumes.join(", ")
    );
    shop.write("compose.yaml", &format!("services: {{bot: {{{service}, deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}}}}}"))?;
    shop.ok("docker compose -p project up -d")?;
    shop.fails(
        "docker compose -p project exec -T bot docker volume rm admins",
        "no such volume",
    )?;
    shop.ok("docker compose -p project down")?;

    shop.ok("docker stack deploy -q --detach=false --resolve-image never -c compose.yaml app")?;
    let remove = "docker exec $(docker ps -q) docker volume rm admins";
    shop.ok("docker service update -q --no-resolve-image --container-label-add com.flotilla.socket=discovery app_bot")?;
    shop.fails(remove, "not allowed for the role discovery")?;
    shop.ok("docker service rollback -q app_bot")?;
    shop.fails(remove, "no such volume")?;
    shop.ok("docker stack rm app")?;
    cluster.ok("volume rm admins").map(drop)
}

fn tasks(lab: &Lab) -> Result<()> {
    let listen = format!("--listen=tcp://{}:0", lab.host(0).ip());
    let mut manager = Flotilla::prepared_on(lab.host(0), &lab.endpoints()[..2], &[&listen])?;
    manager.start_again()?;
    let cluster = Cluster::behind(manager, 2)?;
    cluster.ok("swarm init")?;
    let role = format!("node inspect -f {{{{.Spec.Role}}}} {}", lab.host(0).name());
    cluster.wait_for_output(&role, "manager", WAIT_TIMEOUT)?;
    cluster.ok("volume create admins")?;
    let shop = team(&cluster, "shop")?;
    shop.write("stack.yaml", STACK)?;
    shop.ok("docker stack deploy --detach=true --resolve-image never -c stack.yaml app")?;
    for task in running(&cluster, "app_", 3)? {
        cluster.assert_output(
            &format!("exec {task} docker service ls --format {{{{.Name}}}}"),
            "app_bot\napp_each",
        )?;
        cluster.assert_error(
            &format!("exec {task} docker volume rm admins"),
            "no such volume",
        )?;
    }

    let mounts = CLI
        .iter()
        .chain(&[("/run/docker.sock", "/run/docker.sock")]);
    let mounts: String = mounts
        .map(|(path, target)| format!("--mount type=bind,readonly,src={path},dst={target} "))
        .collect();
    let create = format!(
        "service create -d --no-resolve-image --name proxy --mode global --stop-grace-period 0s -e DOCKER_HOST=unix:///run/docker.sock {mounts}"
    );
    cluster.assert_error(
        &format!("{create} --container-label com.flotilla.socket= busybox true"),
        "the only value is discovery",
    )?;
    cluster.ok(&format!(
        "{create} -l com.flotilla.socket=discovery busybox sleep 600"
    ))?;
    for task in running(&cluster, "proxy", 2)? {
        cluster.assert_output(
            &format!("exec {task} docker service ls --format {{{{.Name}}}}"),
            "app_bot\napp_each\nproxy",
        )?;
        cluster.assert_error(
            &format!("exec {task} docker service rm app_bot"),
            "not allowed for the role discovery",
        )?;
    }
    cluster.ok("service rm proxy")?;
    shop.ok("docker stack rm app")?;
    cluster.ok("volume rm admins").map(drop)
}

fn restarts(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab, 2)?;
    let shop = team(&cluster, "shop")?;
    cluster.ok(&format!(
        "run -d --name admins --stop-timeout 0 {} busybox sleep 600",
        on(lab, 1)
    ))?;
    let first = lab.host(0).name();
    let second = lab.host(1).name();
    cluster.ok(&format!("node update --availability pause {second}"))?;
    // Paths of a host would keep the containers there.
    cli_image(lab, &cluster, "shop/cli", r#"CMD ["sleep", "600"]"#)?;
    for options in ["--name linked", "--name mounted --read-only"] {
        shop.ok(&format!(
            "docker run -d --restart always --stop-timeout 0 {SOCKET} {options} shop/cli"
        ))?;
    }
    cluster.ok(&format!("node update --availability active {second}"))?;
    let list = "docker ps -q | wc -l";
    let both_work = |cluster: &Cluster| {
        ["linked", "mounted"]
            .iter()
            .try_for_each(|name| cluster.assert_output(&format!("exec {name} sh -c '{list}'"), "2"))
    };
    both_work(&cluster)?;

    // A request that is sent without a leader waits for the next one.
    cluster.manager.kill()?;
    lab.host(0).docker(&[
        "exec",
        "-d",
        "linked",
        "sh",
        "-c",
        &format!("{list} >/count"),
    ])?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    cluster.wait_for_output("exec linked cat /count", "2", WAIT_TIMEOUT)?;
    both_work(&cluster)?;

    // Another version of the agent takes over the socket's file.
    let agent = agents(lab, 0)?;
    let program = shop.dir.path().join("agents");
    lab.host(0).docker(&[
        "cp",
        &format!("{agent}:/flotilla-switch"),
        &program.display().to_string(),
    ])?;
    std::fs::write(&program, [std::fs::read(&program)?, vec![0]].concat())?;
    cluster.manager.stop()?;
    cluster
        .manager
        .add_arguments(&[&format!("--switch-image={}", program.display())]);
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    wait::until_true("the agent's upgrade", WAIT_TIMEOUT, || {
        Ok(!agents(lab, 0)?.contains(&agent))
    })?;
    both_work(&cluster)?;

    lab.host(0).power_off()?;
    lab.host(0).power_on()?;
    for name in ["linked", "mounted"] {
        cluster.wait_for_output(
            &format!("exec {name} test -S /var/run/docker.sock"),
            "",
            WAIT_TIMEOUT * 2,
        )?;
    }
    both_work(&cluster)?;

    cluster.ok(&format!("node update --availability drain {first}"))?;
    // The originals run until their replacements do.
    let nodes = "ps -f ancestor=shop/cli --format '{{.Label \"com.flotilla.node\"}}'";
    cluster.wait_for_output(nodes, &format!("{second}\n{second}"), WAIT_TIMEOUT * 2)?;
    both_work(&cluster)?;
    cluster.ok("rm -f linked mounted admins").map(drop)
}

/// Stands in for Ryuk, whose image is not at hand: once its client has gone, it removes and prunes what has the
/// label that the client sent.
const REAPER: &str = r#"echo ' Started!'
filter=$(echo ACK | nc -l -p 8080 | head -1 | sed 's/%3D/=/g')
docker rm -fv $(docker ps -aq -f "$filter")
for kind in network volume image; do docker $kind prune -f --filter "$filter"; done
"#;

const TESTCONTAINERS: &str = r#"
import os
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network

DockerContainer("busybox").with_command("sleep 600").with_network(Network().create()).start()
os._exit(0)
"#;

fn reaper(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = team(&cluster, "shop")?;
    shop.write("test.py", TESTCONTAINERS)?;
    // Testcontainers gives its reaper no other mounts.
    let command = serde_json::json!(["sh", "-c", REAPER]);
    cli_image(lab, &cluster, "shop/reaper", &format!("CMD {command}"))?;
    let variables = format!(
        "env -u REQUESTS_CA_BUNDLE -u CURL_CA_BUNDLE RYUK_CONTAINER_IMAGE=shop/reaper TESTCONTAINERS_CONNECTION_MODE=docker_host TESTCONTAINERS_HOST_OVERRIDE={}",
        lab.gateway()
    );
    let python = integration::install::testcontainers_python()?;
    shop.ok(&format!(
        "docker create --name kept busybox; {variables} {} -B test.py",
        python.display()
    ))?;
    let left = format!("{NAMES}; docker network ls -q -f type=custom");
    wait::until("the reaper's work", WAIT_TIMEOUT * 2, || {
        shop.prints(&left, "kept").map(Some)
    })?;
    let audit = cluster.flotilla("audit --user 'socket of shop'")?.ok()?;
    for action in ["container.", "network.prune", "volume.prune", "image.prune"] {
        ensure!(
            audit
                .lines()
                .any(|it| it.contains(action) && it.ends_with("allowed")),
            "{action}: {audit}"
        );
    }
    shop.ok("docker rm kept")?;
    cluster.ok("rmi shop/reaper").map(drop)
}

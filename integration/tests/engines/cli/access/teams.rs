//! Teams work with the stock clients, and neither see nor starve each other.

use std::thread;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::connect::Connect;
use integration::counter::{Counter, WITHOUT_SAMPLING};
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::registry::{PASSWORD, Registry, USER};
use integration::wait;

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains, now};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("two_teams_deploy_stacks_and_do_not_see_each_other", stacks),
        case("a_deployer_uses_compose_with_local_files", compose),
        case(
            "a_deployer_uses_testcontainers_without_its_reaper",
            testcontainers,
        ),
        case("a_teams_lists_and_prunes_skip_other_nodes", other_nodes),
        case("a_quota_holds_under_sixteen_clients", quota),
        case(
            "a_teams_private_image_is_not_available_from_the_cache",
            images,
        ),
    ]
}

const STACK: &str = r#"
services:
  web:
    image: busybox
    command: sh -c "cp /run/secrets/key /data/index.html; exec httpd -f -h /data"
    stop_grace_period: 0s
    environment: {OWNER: "${NAME}"}
    secrets: [key]
    configs: [settings]
    volumes: ["data:/data"]
volumes: {data: {}}
secrets: {key: {file: ./key}}
configs: {settings: {file: ./key}}
"#;

const LISTS: &str = "docker ps -a; docker ps -n 1; docker service ls; docker network ls; docker volume ls; docker secret ls; \
                     docker config ls; docker stack ls; docker images; docker info; flotilla team ls; flotilla files ls";

fn stacks(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let since = now();
    let second = lab.host(1).name();
    let shop = User::deployer(
        &cluster,
        "shop",
        "--cpus 1 --memory 1g --default-cpus 0.1 --default-memory 32m",
    )?;
    let blog = User::deployer(
        &cluster,
        "blog",
        &format!("--default-memory 32m --constraint node.hostname=={second}"),
    )?;
    for (user, name) in [(&shop, "shop"), (&blog, "blog")] {
        user.write("stack.yml", STACK)?;
        user.write("key", name)?;
        user.ok(&format!(
            "NAME={name} docker stack deploy --detach=false -c stack.yml {name}"
        ))?;
        user.ok(&format!(
            "docker run -d --name {name}-tool --stop-timeout 0 busybox sleep 600"
        ))?;
        user.prints(
            &format!("docker exec $(docker ps -qf name={name}_web) wget -qO- web"),
            name,
        )?;
        user.ok(&format!(
            "docker commit {name}-tool {name}/image; docker create --name {name}-idle {name}/image"
        ))?;
        user.ok(&format!(
            "docker volume create {name}-idle; docker network create {name}-idle"
        ))?;
    }
    ensure!(cluster.node_of("blog-tool")? == second);
    blog.prints("docker stack ps --format '{{.Node}}' blog", second)?;
    let events = format!("docker events --since {since} --until {}", now());
    for line in [LISTS, &events] {
        let seen = shop.ok(line)?;
        ensure!(
            seen.contains("shop-tool") && seen.contains("shop_web") && !seen.contains("blog"),
            "{seen}"
        );
    }
    let task = blog.ok("docker service ps -q blog_web")?;
    for line in [
        "inspect blog-tool",
        "logs blog-tool",
        "exec blog-tool true",
        "cp blog-tool:/bin/sh .",
        "export blog-tool -o a",
        "kill blog-tool",
        "rename blog-tool a",
        "commit blog-tool shop/a",
        "run --volumes-from blog-tool busybox",
        "run --network container:blog-tool busybox",
        "network connect shop-idle blog-tool",
        "network connect blog-idle shop-tool",
        "network rm blog-idle",
        "volume inspect blog_data",
        "volume rm blog-idle",
        "service inspect blog_web",
        "service logs blog_web",
        "service rm blog_web",
        &format!("service logs {task}"),
        "secret inspect blog_key",
        "config inspect blog_settings",
        "save blog/image -o a",
        "tag blog/image shop/a",
    ] {
        let error = shop
            .run(&format!("docker {line}"))?
            .error_text()?
            .to_lowercase();
        ensure!(
            error.contains("no such") || error.contains("not found"),
            "{line}: {error}"
        );
    }
    shop.fails("docker run -v blog_data:/a busybox", "another owner")?;
    shop.fails(
        "docker run --network blog-idle busybox",
        "--allow network:blog-idle",
    )?;
    shop.fails("docker run blog/image", "--allow image:blog/image")?;
    shop.fails("flotilla secret rotate blog_key key", "not found")?;
    let secret = blog.ok("docker secret inspect -f '{{.ID}}' blog_key")?;
    let thief = format!(
        r#"{{"TaskTemplate":{{"ContainerSpec":{{"Image":"busybox","Secrets":[{{"SecretID":"{secret}","SecretName":"blog_key","File":{{"Name":"a","UID":"0","GID":"0","Mode":292}}}}]}}}}}}"#
    );
    shop.gets("POST /services/create", &thief, 400, "secret not found")?;
    let exec = blog
        .call(
            "POST /containers/blog-tool/exec",
            r#"{"Cmd":["true"],"AttachStdout":true}"#,
        )?
        .1;
    let exec = exec.split('"').nth(3).context("no ID")?;
    shop.gets(&format!("GET /exec/{exec}/json"), "", 404, "No such exec")?;
    // Without `Upgrade`, this one bypasses the HTTP server.
    shop.gets(
        &format!("POST /exec/{exec}/start"),
        "{}",
        404,
        "No such exec",
    )?;
    let warned = cluster.run("create --name admins -v blog-idle:/a busybox")?;
    contains(&warned.stderr, "volume blog-idle belongs to team blog")?;
    cluster.ok("rm admins")?;

    let left = || cluster.ok("ps -aqf name=idle").map(|it| it.lines().count());
    shop.ok("docker system prune -af; docker volume prune -af")?;
    ensure!(left()? == 1 && !shop.ok(LISTS)?.contains("shop-idle"));
    blog.ok("docker inspect blog/image; docker volume inspect blog-idle; docker network inspect blog-idle")?;
    contains(
        &cluster.flotilla("team rm shop")?.error_text()?,
        "still owns",
    )?;
    shop.ok("docker rm -f shop-tool; docker stack rm --detach=false shop")?;
    wait::until("the team to be removed", WAIT_TIMEOUT, || {
        shop.ok("docker volume prune -af")?;
        cluster.flotilla("team rm shop")?.ok().map(Some)
    })?;
    shop.fails("docker ps", "revoked certificate")?;
    blog.prints(
        "docker exec $(docker ps -qf name=blog_web) wget -qO- web",
        "blog",
    )
}

const PROJECT: &str = r#"
services:
  web:
    image: busybox
    command: sh -c "cat /etc/motto >> /state/index.html; exec httpd -f -h /state"
    init: true
    ports: ["80"]
    volumes: ["./motto:/etc/motto:ro", "./state:/state", "cache:/cache"]
    healthcheck: {test: [CMD, wget, -qO-, localhost], interval: 300ms}
volumes: {cache: {}}
"#;

fn compose(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = User::deployer(&cluster, "shop", "--default-memory 32m")?;
    let blog = User::deployer(&cluster, "blog", "")?;
    let connect = |user: &User| {
        let host = format!(
            "--host=tcp://{}?tls={}/tls",
            user.address,
            user.dir.path().display()
        );
        user.write("compose.yaml", PROJECT)?;
        let connect = Connect::start(&user.docker, &[&host])?;
        let compose = format!(
            "DOCKER_TLS_VERIFY= DOCKER_CERT_PATH= DOCKER_HOST={} docker compose -p app",
            connect.socket()
        );
        anyhow::Ok((connect, compose))
    };
    let (_shop, of_shop) = connect(&shop)?;
    let (_blog, of_blog) = connect(&blog)?;
    shop.write("motto", "shop")?;
    blog.write("motto", "blog")?;
    shop.fails("docker compose -p app up -d", "`flotilla connect`")?;
    shop.ok(&format!("{of_shop} up --wait"))?;
    shop.prints(
        &format!("{of_shop} run --rm -T --no-deps web wget -qO- app-web-1"),
        "shop",
    )?;
    shop.ok(&format!("{of_shop} logs; {of_shop} ps; {of_shop} top; {of_shop} cp motto web:/tmp; {of_shop} exec -T web true"))?;
    blog.fails(&format!("{of_blog} up -d"), "another owner")?;
    blog.ok(&format!("{of_blog} down -v"))?;
    let data = shop.ok("flotilla files ls")?;
    let data = data
        .split_whitespace()
        .find(|it| it.starts_with("flotilla-data"))
        .context("no data")?;
    blog.gets(
        &format!("GET /flotilla/v1/files/{data}/archive"),
        "",
        404,
        "No such data",
    )?;
    blog.fails(&format!("docker run -v {data}:/a busybox"), "not allowed")?;
    shop.ok(&format!("{of_shop} down -v"))?;
    // The same project name and paths lead to the team's own data.
    blog.ok(&format!("{of_blog} up --wait"))?;
    blog.prints(
        &format!("{of_blog} exec -T web cat /state/index.html"),
        "blog",
    )
}

const TESTCONTAINERS: &str = r#"
import urllib.request
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

web = DockerContainer("busybox").with_command(["sh", "-c", "httpd -p 8080 -h /; echo up; sleep 600"])
web = web.with_exposed_ports(8080).with_copy_into_container(b"hello", "/index.html").waiting_for(LogMessageWaitStrategy("up"))
with Network() as network, web.with_network(network).with_network_aliases("web"):
    print(web.exec(["wget", "-qO-", "http://web:8080"]).output.decode())
    print(urllib.request.urlopen(f"http://{web.get_container_host_ip()}:{web.get_exposed_port(8080)}").read().decode())
"#;

fn testcontainers(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = User::deployer(&cluster, "shop", "--default-memory 32m")?;
    shop.write("test.py", TESTCONTAINERS)?;
    let python = integration::install::testcontainers_python()?;
    // Python prefers these bundles to the CA in `DOCKER_CERT_PATH`.
    let variables = format!(
        "env -u REQUESTS_CA_BUNDLE -u CURL_CA_BUNDLE TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_CONNECTION_MODE=docker_host TESTCONTAINERS_HOST_OVERRIDE={}",
        lab.gateway()
    );
    shop.prints(
        &format!("{variables} {} -B test.py", python.display()),
        "hello\nhello",
    )?;
    shop.prints("docker ps -aq", "")
}

fn quota(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 3)?;
    let shop = User::deployer(&cluster, "shop", "--memory 160m --default-memory 32m")?;
    let body = r#"{"Image":"busybox","Cmd":["sleep","600"],"StopTimeout":0}"#;
    let responses: Vec<_> = thread::scope(|scope| {
        let clients: Vec<_> = (0..16)
            .map(|_| scope.spawn(|| shop.call("POST /containers/create", body)))
            .collect();
        clients
            .into_iter()
            .filter_map(|client| client.join().ok())
            .collect::<Result<_>>()
    })?;
    let count = |status, words| {
        responses
            .iter()
            .filter(|it| it.0 == status && it.1.contains(words))
            .count()
    };
    ensure!(
        (count(201, "Id"), count(403, "memory quota of team shop")) == (5, 11),
        "{responses:?}"
    );
    contains(&shop.ok("flotilla team ls")?, "160MiB / 160MiB")?;
    let first = shop.ok("docker start $(docker ps -aq) | head -1")?;
    shop.fails(
        &format!("docker update -m 33m --memory-swap 33m {first}"),
        "quota",
    )?;
    shop.ok(
        "docker service create -d --name web --replicas 2 --stop-grace-period 0s busybox sleep 600",
    )?;
    wait::until("the tasks to wait", WAIT_TIMEOUT, || {
        contains(&shop.ok("docker service ps --no-trunc web")?, "quota").map(Some)
    })?;
    cluster.ok("run --rm -m 64m busybox true")?;
    shop.ok(&format!("docker stop {first}"))?;
    cluster.wait_for_output("service ls --format {{.Replicas}}", "1/2", WAIT_TIMEOUT)?;
    shop.fails(&format!("docker start {first}"), "quota")?;
    cluster.flotilla("team update shop --memory 0")?.ok()?;
    cluster.wait_for_output("service ls --format {{.Replicas}}", "2/2", WAIT_TIMEOUT)
}

fn images(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let registry = Registry::private(lab)?;
    let address = registry.address();
    let grant = format!("--allow registry:{address}");
    let shop = User::deployer(&cluster, "shop", &grant)?;
    let blog = User::deployer(&cluster, "blog", &grant)?;
    let image = format!("{address}/app:1");
    let login = format!("login -u {USER} -p {PASSWORD} {address}");
    let publish = |version: &str| {
        let own = User::of(&cluster, "publisher --role admin")?;
        let engine = format!(
            "DOCKER_TLS_VERIFY= DOCKER_CERT_PATH= docker -H {}",
            lab.host(2).endpoint()
        );
        own.ok(&format!("{engine} {login}; printf 'FROM busybox\\nENV V={version}\\n' | {engine} build -q -t {image} -; {engine} push {image}"))
    };
    publish("old")?;
    shop.ok(&format!(
        "docker {login}; docker run -d --name app --stop-timeout 0 {image} sleep 600"
    ))?;
    shop.ok(&format!("docker service create -q --name app --with-registry-auth --stop-grace-period 0s {image} sleep 600"))?;
    let id = shop.ok(&format!("docker inspect -f '{{{{.Id}}}}' {image}"))?;
    blog.fails(
        &format!("docker run {image}"),
        "does not let team blog read",
    )?;
    blog.fails(
        &format!("docker service create -d {image}"),
        "does not let team blog read",
    )?;
    blog.fails(&format!("docker run --pull never {id}"), "No such image")?;
    ensure!(!blog.ok("docker images")?.contains("/app"));
    publish("new")?;
    contains(
        &blog.ok(&format!("docker {login}; docker pull {image}"))?,
        "others use it",
    )?;
    blog.prints(&format!("docker run --rm {image} sh -c 'echo $V'"), "old")?;
    shop.prints(
        &format!("docker pull -q {image} >/dev/null; docker run --rm {image} sh -c 'echo $V'"),
        "new",
    )
}

fn other_nodes(lab: &Lab) -> Result<()> {
    let own = lab.host(0);
    own.docker(&["create", "--name=base", "busybox"])?;
    own.docker(&["commit", "base", "shop/app"])?;
    let other = Counter::before(&lab.host(1).tcp())?;
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let options = [WITHOUT_SAMPLING, &[&listen]].concat();
    let cluster = Cluster::of(&[own.tcp(), other.endpoint()], &options)?;
    cluster.wait_until_measured()?;
    cluster
        .flotilla("team create shop --allow image:shop --default-memory 32m")?
        .ok()?;
    let shop = User::of(&cluster, "shop-ci --role deployer --team shop")?;
    shop.prints("docker container prune -f", "Total reclaimed space: 0B")?;
    let id = shop.ok(&format!(
        "docker network create spare >/dev/null; docker create -v data:/data -e constraint:node=={} shop/app",
        own.name()
    ))?;

    drop(other.take());
    shop.prints("docker images --all --format {{.Repository}}", "shop/app")?;
    contains(&shop.ok("docker container prune -f")?, &id)?;
    shop.prints("docker volume ls -qf dangling=true", "data")?;
    shop.prints(
        "docker network ls -f dangling=true --format {{.Name}}",
        "spare",
    )?;
    contains(&shop.ok("docker network prune -f")?, "spare")?;
    let requests = other.take();
    ensure!(requests.is_empty(), "the other node got {requests:?}");
    Ok(())
}

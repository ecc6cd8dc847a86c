//! The roles that view and operate.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::companion::Companion;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::{install, wait, wire};

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("viewers_and_operators_see_no_environment", viewers),
        case("traefik_routes_with_the_role_discovery", traefik),
        case(
            "prometheus_finds_targets_with_the_role_discovery",
            prometheus,
        ),
    ]
}

fn viewers(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    cluster.ok("run -d --name db -e PASSWORD=hunter2 --stop-timeout 0 busybox sh -c 'echo ready; sleep 600'")?;
    cluster.ok("service create -q --name web -e PASSWORD=hunter2 --stop-grace-period 0s --update-monitor 1s busybox sleep 600")?;
    let viewer = User::of(&cluster, "vera --role viewer")?;
    let operator = User::of(&cluster, "otto --role Operator")?;
    for user in [&viewer, &operator] {
        let seen = user.ok(
            "docker inspect db web $(docker service ps -q web); docker service inspect --pretty web; docker ps; docker logs db; \
             docker top db; docker info; docker system df; docker images; docker node ls; flotilla node ls; flotilla explain db",
        )?;
        ensure!(
            seen.contains("PASSWORD=(hidden)")
                && seen.contains("ready")
                && !seen.contains("hunter2"),
            "{seen}"
        );
        for line in [
            "docker exec db true",
            "docker export db -o a",
            "docker secret ls",
            "docker run busybox",
            "docker stop db",
            "docker service rm web",
            "docker history busybox",
            "flotilla client-cert a",
            "flotilla audit",
            "flotilla backup a",
            "flotilla settings strategy=binpack",
            "flotilla dashboard --link --role admin",
        ] {
            user.fails(
                line,
                if line.contains("--link") {
                    "your own role"
                } else {
                    "is not allowed for the role"
                },
            )?;
        }
        user.gets(
            "GET /containers/db/archive?path=/",
            "",
            403,
            "container.archive",
        )?;
        user.gets(
            "POST /containers/db/attach?logs=1&stdout=1",
            "",
            403,
            "container.attach",
        )?;
        user.gets("GET /flotilla/dashboard/container?name=db", "", 200, "db")?;
        user.gets(
            "GET /flotilla/dashboard/inspect-container?name=db",
            "",
            403,
            "role",
        )?;
    }
    let node = lab.host(1).name();
    for line in [
        "docker service scale -d web=2",
        "docker restart db",
        &format!("docker node update --availability drain {node}"),
    ] {
        viewer.fails(line, "needs the role admin or operator")?;
        operator.ok(line)?;
    }
    operator.ok(&format!("docker service update -d --force web; docker service rollback -d web; flotilla node update --availability active {node}"))?;
    operator.fails(
        "docker service update -d --env-add A=b web",
        "may only scale",
    )?;
    operator.fails("docker service update -d --args id web", "may only scale")?;
    operator.fails(
        &format!("docker node update --label-add a=b {node}"),
        "labels",
    )?;
    operator.fails(
        &format!("flotilla node update --label-add a=b {node}"),
        "labels",
    )?;
    let scaled = operator.call_as(
        "application/x-www-form-urlencoded",
        "POST /flotilla/dashboard/scale",
        "name=web&replicas=3",
    )?;
    ensure!(scaled.0 == 303, "{scaled:?}");
    let spec = "{{.Spec.Mode.Replicated.Replicas}},{{.Spec.TaskTemplate.ContainerSpec.Env}}";
    cluster.assert_output(
        &format!("service inspect -f {spec} web"),
        "3,[PASSWORD=hunter2]",
    )
}

fn traefik(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let user = User::of(&cluster, "traefik --role discovery")?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut traefik = Command::new(install::traefik()?);
    traefik.args([
        &format!("--entrypoints.web.address={address}"),
        "--global.checknewversion=false",
    ]);
    let manager = &user.address;
    let tls = user.dir.path().join("tls").display().to_string();
    let options = format!(
        "endpoint=tcp://{manager} tls.ca={tls}/ca.pem tls.cert={tls}/cert.pem tls.key={tls}/key.pem exposedbydefault=false"
    );
    for provider in ["docker", "swarm"] {
        traefik.args(
            options
                .split(' ')
                .map(|option| format!("--providers.{provider}.{option}")),
        );
    }
    traefik.arg("--providers.swarm.refreshseconds=1");
    let log = user.dir.path().join("log");
    let _traefik = Companion::start(&traefik, &log)?;
    let labels = |name: &str, port: u16| {
        format!(
            "-l traefik.enable=true -l traefik.http.routers.{name}.rule=PathPrefix(`/{name}`) \
             -l traefik.http.services.{name}.loadbalancer.server.url=http://{}:{port}",
            lab.host(0).address()
        )
    };
    let serve =
        "-e PASSWORD=hunter2 busybox sh -c 'echo hello | tee /plain > /task; exec httpd -f -h /'";
    let node = lab.host(0).name();
    cluster.ok(&format!(
        "run -d --name plain --stop-timeout 0 -p 18081:80 -l com.flotilla.constraint=node=={node} {} {serve}",
        labels("plain", 18081)
    ))?;
    cluster.ok("network create -d overlay front")?;
    let service = format!(
        "--network front --constraint node.hostname=={node} -p mode=host,published=18082,target=80"
    );
    cluster.ok(&format!(
        "service create -d --name task --stop-grace-period 0s {service} {} {serve}",
        labels("task", 18082)
    ))?;
    for path in ["/plain", "/task"] {
        wait::until("Traefik to route", Duration::from_secs(60), || {
            let response = wire::call(&format!("tcp://{address}"), "GET", path, b"")?.text();
            ensure!(
                response.trim() == "hello",
                "{path}: {response} {}",
                std::fs::read_to_string(&log)?
            );
            Ok(Some(()))
        })?;
    }
    cluster.ok("rm -f plain")?;
    wait::until("Traefik to drop the route", WAIT_TIMEOUT, || {
        Ok(
            (wire::call(&format!("tcp://{address}"), "GET", "/plain", b"")?.status == 404)
                .then_some(()),
        )
    })?;
    ensure!(
        !cluster
            .flotilla("audit --user traefik")?
            .ok()?
            .contains("denied")
    );
    let seen = user
        .ok("docker inspect $(docker ps -q); docker service inspect task; docker ps --no-trunc")?;
    ensure!(
        !seen.contains("hunter2") && !seen.contains("httpd"),
        "{seen}"
    );
    user.fails(
        "docker service logs task",
        "not allowed for the role discovery",
    )?;
    contains(&user.call("GET /metrics", "")?.1, "flotilla_")
}

fn prometheus(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let user = User::of(&cluster, "prometheus --role discovery")?;
    cluster.ok("run -d --name plain --stop-timeout 0 --expose 9100 busybox sleep 600")?;
    cluster.ok("service create -q --name task --stop-grace-period 0s --update-monitor 1s -p mode=host,published=18083,target=80 busybox sleep 600")?;
    let manager = &user.address;
    let dir = user.dir.path().display();
    let tls = "tls_config: {ca_file: tls/ca.pem, cert_file: tls/cert.pem, key_file: tls/key.pem}";
    let host = format!("host: 'https://{manager}', refresh_interval: 1s, {tls}");
    // The targets that are discovered are only listed, not scraped.
    let drop = "relabel_configs: [{action: drop, source_labels: [__address__], regex: '.*'}]";
    let settings = format!(
        "global: {{scrape_interval: 1s}}
scrape_configs:
- {{job_name: managers, scheme: https, {tls}, static_configs: [{{targets: ['{manager}']}}]}}
- {{job_name: containers, docker_sd_configs: [{{{host}}}], {drop}}}
- {{job_name: swarm, dockerswarm_sd_configs: [{{role: tasks, {host}}}, {{role: nodes, {host}}}], {drop}}}"
    );
    user.write("prometheus.yml", &settings)?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut prometheus = Command::new(install::prometheus()?);
    prometheus.args([
        format!("--config.file={dir}/prometheus.yml"),
        format!("--storage.tsdb.path={dir}/data"),
        format!("--web.listen-address={address}"),
    ]);
    let log = user.dir.path().join("log");
    let _prometheus = Companion::start(&prometheus, &log)?;
    wait::until_true(
        "Prometheus to find all targets",
        Duration::from_secs(60),
        || {
            let targets =
                wire::call(&format!("tcp://{address}"), "GET", "/api/v1/targets", b"")?.text();
            for expected in [
                r#""health":"up""#,
                r#""__meta_docker_container_name":"/plain""#,
                r#""__meta_dockerswarm_service_name":"task""#,
                r#""__meta_dockerswarm_node_engine_version""#,
            ] {
                contains(&targets, expected)
                    .with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
            }
            Ok(true)
        },
    )?;
    let audit = cluster.flotilla("audit --user prometheus")?.ok()?;
    ensure!(!audit.contains("denied"), "{audit}");
    Ok(())
}

//! Runs the same service and stack operations against a real swarm and against a cluster, and compares their effects.
//!
//! Services in overlay networks use `dnsrr`, so that the real swarm needs no IPVS in the kernel.

use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use integration::lab::Lab;

use crate::differential::first_host;
use crate::differential::transcript::Side;
use crate::differential::transcript::Step::{
    self, Create, Do, Exec, Inspect, Pipe, Refused, Run, SendBack, Tasks,
};

/// Prints what a task's process sees of its spec.
const PRINT_ENVIRONMENT: &str = "hostname; id; pwd; env | sort; grep locks /proc/1/limits; grep db /etc/hosts; \
     stat -Lc '%n %a %u:%g' /run/secrets/key /etc/app.conf; cat /run/secrets/key /etc/app.conf";

/// Which updates replace tasks, and what tasks see.
const UPDATES: &[Step] = &[
    Pipe("secret create key -", "secret\n"),
    Pipe(
        "config create --template-driver golang conf -",
        "{{.Service.Name}} {{env \"SLOT\"}}\n",
    ),
    Do(
        "service create -d --no-resolve-image --name web --stop-signal KILL \
        --hostname {{.Service.Name}}-{{.Task.Slot}} --env SLOT={{.Task.Slot}} --workdir /tmp --user 7:8 \
        --host db:10.1.1.1 --ulimit locks=500:600 --mount type=tmpfs,target=/cache,tmpfs-size=1m \
        --secret source=key,uid=7,mode=0400 --config source=conf,target=/etc/app.conf busybox sleep 600",
    ),
    Tasks("web"),
    Inspect("web"),
    Exec("web", PRINT_ENVIRONMENT),
    Run("secret rm key"),
    Run("config rm conf"),
    SendBack("web", ""),
    Tasks("web"),
    Do(
        "service update -d --no-resolve-image --label-add a=b --update-parallelism 0 --rollback-parallelism 0 web",
    ),
    Tasks("web"),
    Do("service update -d --no-resolve-image --constraint-add node.platform.os==linux web"),
    Tasks("web"),
    // The CLI shuffles the variables when it adds one, so this replaces the only one.
    Do("service update -d --no-resolve-image --env-add SLOT=new-{{.Task.Slot}} web"),
    Tasks("web"),
    Exec("web", "env | sort"),
    Inspect("web"),
    Do("service rollback -d web"),
    Tasks("web"),
    Exec("web", "env | sort"),
    Do("service scale -d web=2"),
    Tasks("web"),
    Do("service update -d --no-resolve-image --force --secret-rm key web"),
    Tasks("web"),
    Exec("web", "test -e /run/secrets/key; echo $?"),
    // Only the previous spec has it now.
    Run("secret rm key"),
    Run("service rm web"),
    Run("config rm conf"),
];

/// Specs as SDKs write them.
const SPECS: &[Step] = &[
    Create(
        r#"{"name":"lower","version":1,"labels":null,"mode":{"replicated":{}},"updateconfig":{},
            "endpointspec":{"ports":[{"targetport":80,"publishmode":"HOST"}]},
            "tasktemplate":{"restartpolicy":{"delay":0},"resources":{"limits":{"pids":50}},"placement":{"constraints":null},
                "containerspec":{"image":"busybox","args":["sleep","600"],"env":[],"tty":false,"stopsignal":"KILL",
                    "privileges":{},"dnsconfig":{},"healthcheck":{"test":["NONE"],"interval":null},"unknown":{},
                    "mounts":[{"type":"TMPFS","target":"/t","consistency":"cached","tmpfsoptions":{"mode":448}}]}}}"#,
    ),
    Tasks("lower"),
    Inspect("lower"),
    SendBack("lower", ""),
    Tasks("lower"),
    Inspect("lower"),
    Create(
        r#"{"Name":"bare","Mode":{"Replicated":{"Replicas":0}},"TaskTemplate":{"ContainerSpec":{"Image":"busybox"}}}"#,
    ),
    Inspect("bare"),
    SendBack("bare", "insertDefaults=true"),
    Inspect("bare"),
    Run("service rm lower bare"),
];

/// Removals that are rejected even while a service has no task.
const NETWORKS: &[Step] = &[
    Run("network create -d overlay --subnet 10.77.0.1/24 bad"),
    Run("network create -d overlay used"),
    Run("network create -d overlay spare"),
    Run("network create --scope swarm scoped"),
    Run("network inspect -f '{{.Driver}} {{.Scope}}' scoped used"),
    Do(
        "service create -d --no-resolve-image --name idle --replicas 0 --endpoint-mode dnsrr \
        --network used --network scoped busybox",
    ),
    Refused("network rm used", "is in use by service"),
    Run("network prune -f"),
    Do("system prune -f"),
    Run(
        "network ls --filter scope=swarm --filter name=used --filter name=scoped --format {{.Name}}",
    ),
    Do("service update -d --no-resolve-image --network-rm used idle"),
    // Only the previous spec has it now.
    Run("network rm used"),
    Run("service rm idle"),
    Run("network rm scoped"),
];

const DEPLOY: &str = "stack deploy --detach --prune --resolve-image never -c - shop";

const STACK: &str = "
services:
  app:
    image: busybox
    command: sleep 600
    stop_signal: KILL
    hostname: app-{{.Task.Slot}}
    environment: {VERSION: '1'}
    volumes: [data:/data]
    deploy: {endpoint_mode: dnsrr}
  worker:
    image: busybox
    networks: [jobs]
    deploy: {endpoint_mode: dnsrr, replicas: 0}
networks: {jobs: {}}
volumes: {data: {}}
";

const NEXT_STACK: &str = "
services:
  app:
    image: busybox
    command: sleep 600
    stop_signal: KILL
    hostname: app-{{.Task.Slot}}
    environment: {VERSION: '2'}
    volumes: [data:/data]
    deploy: {endpoint_mode: dnsrr}
volumes: {data: {}}
";

/// A stack is deployed, deployed again, changed and removed.
const STACKS: &[Step] = &[
    Pipe(DEPLOY, STACK),
    Tasks("shop_app"),
    Inspect("shop_app"),
    Exec("shop_app", "hostname; env | sort; echo kept > /data/file"),
    Run("stack services --format '{{.Name}} {{.Mode}} {{.Replicas}} {{.Image}}' shop"),
    Refused("network rm shop_jobs", "is in use by service"),
    Pipe(DEPLOY, STACK),
    Tasks("shop_app"),
    Pipe(DEPLOY, NEXT_STACK),
    Tasks("shop_app"),
    Exec("shop_app", "echo $VERSION; cat /data/file"),
    Run("network rm shop_jobs"),
    Run("stack ls"),
    // Swarm mode stops the tasks of a removed service in the background, and refuses to remove their network until then.
    Do("service scale -d shop_app=0"),
    Tasks("shop_app"),
    Run("stack rm shop"),
    Run("service ls -q"),
];

pub(crate) fn agrees(lab: &Lab) -> Result<()> {
    let steps = [UPDATES, SPECS, NETWORKS, STACKS].concat();
    let cluster = first_host(lab)?;
    cluster.ok("swarm init")?;
    let engine = lab.host(1).client();
    engine
        .run(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?
        .ok()?;
    let (actual, reference) = thread::scope(|scope| {
        let reference = scope.spawn(|| Side::record(engine, &steps));
        (Side::record(cluster.docker(), &steps), reference.join())
    });
    engine.run(&["swarm", "leave", "--force"])?.ok()?;
    let reference = reference.map_err(|_| anyhow!("the script panicked"))?;
    let reference = reference.context("real swarm")?;
    let actual = actual.context("cluster")?;
    let differences: Vec<_> = steps
        .iter()
        .zip(actual.iter().zip(&reference))
        .filter(|(_, (actual, reference))| actual != reference)
        .map(|(step, (actual, reference))| difference(step, actual, reference))
        .collect();
    ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
    Ok(())
}

/// Shows both observations from the first line in which they differ.
fn difference(step: &Step, actual: &str, reference: &str) -> String {
    let pairs = actual.lines().zip(reference.lines());
    let same = pairs
        .take_while(|(actual, reference)| actual == reference)
        .count();
    let [actual, reference] = [actual, reference].map(|text| {
        let lines: Vec<_> = text.lines().skip(same.saturating_sub(2)).take(12).collect();
        lines.join("\n")
    });
    format!("{step:?}\n--- cluster\n{actual}\n--- real swarm\n{reference}")
}

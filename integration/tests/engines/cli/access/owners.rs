//! Ports, projects, volumes and rights keep their owners.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::{http, wait};

use super::{User, cluster};
use crate::cli::{WAIT_TIMEOUT, contains};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("a_port_has_one_owner", ports),
        case(
            "a_container_that_cannot_start_closes_no_port",
            refused_start,
        ),
        case("a_rollback_takes_no_route_or_grant_back", rollbacks),
        case("an_admins_deploy_replaces_nothing_of_a_team", deploys),
        case("a_quota_holds_after_an_engine_restart", quota),
        case("a_project_changes_hands_only_on_request", projects),
        case("a_withdrawn_grant_closes_older_containers", withdrawn_grant),
        case("a_renewal_keeps_role_and_team", renewal),
        case("a_team_gets_no_data_by_its_name", names),
        case("a_restored_volume_keeps_its_team", restore),
    ]
}

const SMALL: &str = "--default-memory 32m";
const SLEEP: &str = "--stop-timeout 0 busybox sleep 600";
const OTHER_OWNER: &str = "belongs to another owner";

/// Returns the end of a `service create` whose tasks serve this text on port 80.
fn server(text: &str) -> String {
    format!("--stop-grace-period 0s busybox sh -c 'echo {text} >index.html; exec httpd -f'")
}

fn until_served(address: &str, port: u16, text: &str) -> Result<()> {
    wait::until(&format!("{text} on {address}:{port}"), WAIT_TIMEOUT, || {
        let reply = http::get(&format!("tcp://{address}:{port}"), "/", WAIT_TIMEOUT / 10)?;
        contains(&reply.text(), text).map(Some)
    })
}

fn flotilla_fails(cluster: &Cluster, line: &str, error: &str) -> Result<()> {
    contains(&cluster.flotilla(line)?.error_text()?, error).with_context(|| line.to_owned())
}

fn ports(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let blog = User::deployer(&cluster, "blog", SMALL)?;
    blog.ok(&format!(
        "docker service create --name web -p 8081:80 {}",
        server("blog")
    ))?;
    let node = lab.host(0).address();
    for port in [
        format!("{node}:8081"),
        "8081".to_owned(),
        "8081-8081".to_owned(),
    ] {
        let refused = shop
            .run(&format!("docker run -d -p {port}:80 {SLEEP}"))?
            .error_text()?;
        ensure!(
            refused.contains("8081") && !refused.contains("blog") && !refused.contains("web"),
            "{refused}"
        );
    }
    shop.prints("docker ps -aq", "")?;
    until_served(node, 8081, "blog")?;
    cluster.assert_error(
        &format!("run -d -p 8081:80 {SLEEP}"),
        "belongs to team blog",
    )?;

    cluster.ok("create --name exposing --network host --expose 8081 busybox")?;
    cluster.assert_error("create -p 8081:80 busybox", "belongs to team blog")?;
    blog.ok("docker create -p 8080:80 busybox")?;
    cluster.assert_error("create -p 8080-8081:80 busybox", "are taken in the cluster")?;

    // A stopped container keeps its port.
    cluster.ok(&format!("run -d --name admin -p 8082:80 {SLEEP}"))?;
    blog.ok(&format!(
        "docker run -d --name tool -p 8083:80 {SLEEP}; docker stop tool"
    ))?;
    cluster.ok("stop admin")?;
    for port in ["8082:80", "published=8082,target=80,mode=host", "8083:80"] {
        shop.fails(
            &format!("docker service create -d -p {port} {}", server("shop")),
            OTHER_OWNER,
        )?;
    }
    shop.fails(&format!("docker run -d -p 8083:80 {SLEEP}"), OTHER_OWNER)?;
    cluster.ok("start admin")?;
    blog.ok("docker start tool; docker rm -f tool")?;
    shop.ok(&format!("docker run -d -p 8083:80 {SLEEP}"))?;

    // So do the manager, and a container that the cluster did not create.
    lab.host(1).docker(&[
        "run",
        "-d",
        "--stop-timeout=0",
        "--name=direct",
        "-p=8084:80",
        "busybox",
        "sleep",
        "600",
    ])?;
    cluster.wait_for_output(
        "inspect -f {{.State.Status}} direct",
        "running",
        WAIT_TIMEOUT,
    )?;
    let (_, api) = shop.address.rsplit_once(':').context("no port")?;
    for port in [api, "8084"] {
        shop.fails(&format!("docker run -d -p {port}:80 {SLEEP}"), OTHER_OWNER)?;
        shop.fails(
            &format!("docker service create -d -p {port}:80 {}", server("shop")),
            OTHER_OWNER,
        )?;
    }
    Ok(())
}

fn refused_start(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    cluster.ok(&format!(
        "service create --name web -p 8081:80 {}",
        server("first")
    ))?;
    cluster.assert_error(
        &format!("run -d -p 8081:80 {SLEEP}"),
        "already in use by service web",
    )?;
    // Once this port is open, the node has a configuration from after the refusal.
    cluster.ok(&format!(
        "service create --name other -p 8082:80 {}",
        server("second")
    ))?;
    until_served(lab.host(0).address(), 8082, "second")?;
    until_served(lab.host(0).address(), 8081, "first")
}

fn quota(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", "--memory 64m --default-memory 64m")?;
    for name in ["web1", "web2", "web3"] {
        shop.ok(&format!(
            "docker run -d --name {name} --restart always --stop-timeout -1 busybox sleep 600; docker stop -t 0 {name}"
        ))?;
    }
    let host = lab.host(0);
    host.stop_engine()?;
    host.start_engine()?;
    wait::until_true("one container to run", WAIT_TIMEOUT * 2, || {
        let running = host.docker(&["ps", "-q", "--filter=name=^web"])?;
        Ok(running.lines().count() == 1
            && cluster.flotilla("team ls")?.ok()?.contains("64MiB / 64MiB"))
    })
}

const PROJECT: &str = "
services:
  web:
    image: busybox
    command: sleep 600
    stop_grace_period: 0s
    environment: {VERSION: '${VERSION:-1}'}
    volumes: ['data:/data']
volumes: {data: {}}
";

fn projects(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let blog = User::deployer(&cluster, "blog", SMALL)?;
    let admin = User::of(&cluster, "admin --role admin")?;
    for user in [&shop, &blog, &admin] {
        user.write("compose.yaml", PROJECT)?;
    }
    let up = |version: u8| format!("VERSION={version} docker compose -p app up -d");
    shop.ok(&format!(
        "{}; docker exec app-web-1 sh -c 'echo kept >/data/file'",
        up(1)
    ))?;
    let id = shop.ok("docker ps -q")?;
    admin.fails(&up(2), "project app belongs to team shop")?;
    shop.prints("docker ps -q", &id)?;
    admin.prints(
        "docker inspect -f '{{.Team}}' app-web-1 app_data app_default",
        "shop\nshop\nshop",
    )?;
    admin.prints(
        "docker ps -qf team=shop; docker ps -qf team=blog; docker volume ls -qf team=shop",
        &format!("{id}\napp_data"),
    )?;
    contains(
        &admin.ok("flotilla explain app-web-1")?,
        "It belongs to team shop.",
    )?;
    for page in [
        "container?name=app-web-1",
        "project?name=app",
        "volume?name=app_data",
    ] {
        admin.gets(
            &format!("GET /flotilla/dashboard/{page}"),
            "",
            200,
            "Team shop",
        )?;
    }

    admin.fails(
        "flotilla owner set blog volume/app_data",
        "container app-web-1 uses volume app_data",
    )?;
    admin.prints(
        "flotilla owner unset project/app",
        "container app-web-1\nnetwork app_default\nvolume app_data",
    )?;
    shop.prints("docker ps -aq; docker volume ls -q", "")?;
    admin.ok(&format!("{}; flotilla owner set blog project/app", up(2)))?;
    blog.prints("docker exec app-web-1 cat /data/file", "kept")?;
    let received = blog.ok("docker ps -q")?;
    blog.ok(&up(3))?;
    // The events of a removed container are its last owner's. The CLI rounds `--until` down to a whole second.
    let events = |id: &str| {
        format!("docker events --since 1h --until=-1s -f container={id} --format '{{{{.Action}}}}'")
    };
    shop.prints(&events(&id), "")?;
    contains(&blog.ok(&events(&received))?, "exec_start")?;
    blog.prints(
        "docker exec app-web-1 sh -c 'echo $VERSION; cat /data/file'",
        "3\nkept",
    )?;

    admin.ok(&format!("docker run -d --name root --privileged {SLEEP}"))?;
    admin.fails("flotilla owner set blog container/root", "Privileged")?;
    admin.ok(&format!(
        "docker create --name ci -v /var/run/docker.sock:/var/run/docker.sock busybox
         docker create --name soft -m 32m --memory-reservation 8m busybox
         docker run -d --name main {SLEEP}; docker run -d --name side --pid container:main {SLEEP}
         docker volume create -o type=none -o o=bind -o device=/etc --label com.docker.compose.project=host etc"
    ))?;
    for (object, error) in [
        ("container/soft", "without --memory-reservation"),
        ("container/ci", "its Docker socket"),
        ("container/main", "container side uses container main"),
        ("project/host", "add volume/etc"),
    ] {
        admin.fails(&format!("flotilla owner set blog {object}"), error)?;
    }
    admin.ok("docker rename main first")?;
    admin.fails(
        "flotilla owner set blog container/first",
        "container side uses container first",
    )?;
    admin.ok(&format!(
        "docker rename first main; flotilla owner set blog container/main container/side
         docker rename main first; docker run -d --name main -v /etc:/host {SLEEP}"
    ))?;
    blog.ok("docker exec side true")?;
    admin.ok(&format!(
        "docker service create --name web {}; flotilla owner set shop service/web",
        server("web")
    ))?;
    admin.gets(
        "GET /flotilla/dashboard/service?name=web",
        "",
        200,
        "Team shop",
    )?;
    let label = "com.docker.stack.namespace=prod";
    admin.ok(&format!(
        "docker service create -d --name prod_db --replicas 0 --label {label} busybox"
    ))?;
    shop.fails(
        &format!("docker service update -d --label-add {label} web"),
        "the stack name prod",
    )?;
    shop.prints("docker exec $(docker ps -q) cat index.html", "web")
}

fn deploys(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let admin = User::of(&cluster, "admin --role admin")?;
    for user in [&shop, &admin] {
        user.write("compose.yaml", PROJECT)?;
    }
    shop.ok("docker compose -p app up -d; docker compose -p app down")?;
    admin.fails(
        "docker compose -p app up -d",
        "project app belongs to team shop",
    )?;

    let deploy = "docker stack deploy -d -c compose.yaml prod";
    shop.ok(deploy)?;
    admin.fails(
        &format!("VERSION=2 {deploy}"),
        "stack prod belongs to team shop",
    )?;
    admin.ok(
        "docker service scale -d prod_web=0; docker service update -d --label-add checked=yes prod_web
         docker service rollback -d prod_web",
    )?;
    shop.prints(
        "docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} prod_web",
        "[VERSION=1]",
    )
}

fn withdrawn_grant(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    lab.host(0).shell("mkdir -p /tmp/shop")?;
    let shop = User::deployer(
        &cluster,
        "shop",
        &format!("{SMALL} --allow bind:/tmp/shop --allow subnets"),
    )?;
    shop.ok(&format!(
        "docker run -d --name old -v /tmp/shop:/a {SLEEP}; docker run -d --name plain {SLEEP}
         docker run -d --name beside --pid container:old {SLEEP}
         docker create --name source -v /tmp/shop:/a busybox; docker run -d --name heir --volumes-from source {SLEEP}
         docker rm source; docker network create --subnet 10.97.3.0/24 own
         docker service create -d --name web --mount type=bind,src=/tmp/shop,dst=/a {}",
        server("web")
    ))?;
    let warnings = cluster
        .flotilla("team update shop --allow-rm bind:/tmp/shop --allow-rm subnets")?
        .stderr;
    for object in ["container old", "container heir", "service web"] {
        contains(&warnings, &format!("{object} still uses bind:/tmp/shop"))?;
    }
    contains(&warnings, "network own still uses subnets")?;
    ensure!(!warnings.contains("plain"), "{warnings}");
    for line in [
        "exec old true",
        "exec heir true",
        "exec beside true",
        "cp old:/a .",
        "restart old",
        "run --volumes-from old busybox",
        "run --pid container:old busybox",
    ] {
        shop.fails(&format!("docker {line}"), "--allow bind:/tmp/shop")?;
    }
    shop.fails("docker network connect own plain", "--allow subnets")?;
    shop.ok("docker exec plain true; docker logs old; docker rm -f beside old heir")
        .map(drop)
}

fn rollbacks(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(
        &cluster,
        "shop",
        "--allow route:example.org --allow image:corp",
    )?;
    let create = "service create -d --replicas 0";
    let route = "com.flotilla.route";
    shop.ok(&format!(
        "docker {create} --name web -p 8081:80 -l {route}=a.example.org busybox
         docker service update -d --label-add {route}=b.example.org web"
    ))?;
    cluster.ok(&format!(
        "{create} --name site -p 8081:80 -l {route}=a.example.org busybox"
    ))?;
    shop.fails(
        "docker service rollback -d web",
        "in use by another owner's service",
    )?;

    cluster.ok("create --name base busybox")?;
    let image = cluster.ok("commit base corp/app")?;
    shop.ok(&format!(
        "docker {create} --name current corp/app; docker {create} --name updated corp/app
         docker service update -d --image busybox updated; docker create --name by-id {image}"
    ))?;
    let withdrawn = cluster.flotilla("team update shop --allow-rm image:corp")?;
    contains(&withdrawn.stderr, "container by-id still uses image:corp")?;
    shop.fails("docker service rollback -d updated", "--allow image:corp")?;
    shop.fails("docker export -o files by-id", "--allow image:corp")?;
    let operator = User::of(&cluster, "oncall --role operator --team shop")?;
    operator.fails("docker service scale -d current=1", "--allow image:corp")
}

fn renewal(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let renew = |options: &str| {
        let line = format!(
            "client-cert shop-ci --force --out {}/tls {options}",
            shop.dir.path().display()
        );
        cluster.flotilla(line.trim())?.ok()
    };
    contains(&renew("")?, "shop-ci (role deployer, team shop)")?;
    shop.fails("flotilla node ls", "not allowed for the role deployer")?;
    let id = shop.ok("docker create --name web busybox")?;
    shop.ok(&format!("docker rm {}", &id[..5]))?;
    contains(&renew("--role viewer")?, "shop-ci (role viewer, team shop)")?;
    flotilla_fails(&cluster, "client-cert shop-ci --force", "different roles")?;
    shop.fails("flotilla team update shop --allow builds", "not allowed")?;
    let tool = cluster.ok("create --name tool busybox")?;
    let image = cluster.ok(&format!("commit {}", &tool[..12]))?;
    cluster.ok("network create --label com.docker.compose.project=app front")?;
    cluster.flotilla("owner set shop project/app")?.ok()?;
    cluster.ok(&format!("network connect front {}", &tool[..12]))?;
    cluster.flotilla("client-cert revoke shop-ci")?.ok()?;
    let log = cluster.flotilla("audit")?.ok()?;
    for entry in [
        "shop AddGrants=builds".to_owned(),
        format!("Id={image}"),
        "Team=shop Objects=network front".to_owned(),
        format!("Container=tool ContainerID={tool}"),
        "; Name=shop-ci ID=".to_owned(),
        "shop AddGrants=image:busybox".to_owned(),
        "shop-ci Role=viewer Team=shop".to_owned(),
        format!("web {}", &id[..12]),
        format!("{} web {}", &id[..5], &id[..12]),
    ] {
        contains(&log, &entry)?;
    }
    Ok(())
}

fn names(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 2)?;
    cluster.ok("tag busybox acme/private")?;
    flotilla_fails(&cluster, "team create acme", "--allow image:acme")?;
    let acme = User::deployer(&cluster, "acme", &format!("{SMALL} --allow image:acme"))?;
    acme.ok("docker run --rm acme/private true; docker volume create data")?;
    lab.host(1).docker(&[
        "run",
        "--rm",
        "-v",
        "data:/v",
        "busybox",
        "sh",
        "-c",
        "echo private >/v/file",
    ])?;
    wait::until_true("the volume to be closed", WAIT_TIMEOUT, || {
        Ok(acme.ok("docker volume ls -q")?.is_empty())
    })?;
    let read = "run --rm -v data:/v busybox cat /v/file";
    acme.fails(&format!("docker {read}"), "an admin must decide")?;
    acme.fails("docker volume rm data", "no such volume")?;
    cluster.ok("create --name root --privileged busybox")?;
    flotilla_fails(
        &cluster,
        "owner set acme volume/data container/root",
        "Privileged",
    )?;
    cluster.assert_error(read, "an admin must decide")?;
    cluster.flotilla("owner set acme volume/data")?.ok()?;
    acme.prints(&format!("docker {read}"), "private")
}

fn restore(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, 1)?;
    let shop = User::deployer(&cluster, "shop", SMALL)?;
    let blog = User::deployer(&cluster, "blog", SMALL)?;
    let admin = User::of(&cluster, "admin --role admin")?;
    admin.write("password", "secret")?;
    shop.ok("docker run --rm -v data:/v busybox sh -c 'echo orders >/v/file'")?;
    admin.ok(&format!(
        "flotilla volume repository {}:/srv/owners --create --no-state --password-file password
         flotilla volume backup data; flotilla volume restore data --to copy",
        lab.host(0).name()
    ))?;
    shop.prints("docker run --rm -v copy:/v busybox cat /v/file", "orders")?;
    shop.ok("docker volume rm data")?;
    blog.ok("docker volume create data")?;
    admin.fails("flotilla volume restore data", "belongs to team blog")?;
    blog.ok("docker volume rm data")?;
    admin.ok("flotilla volume restore data")?;
    shop.prints("docker run --rm -v data:/v busybox cat /v/file", "orders")
}

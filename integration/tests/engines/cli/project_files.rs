//! Projects whose files are only on the client's machine. The lab's hosts have file systems of their own.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::client::{Docker, Output};
use integration::cluster::{Cluster, words};
use integration::compose::Project;
use integration::connect::Connect;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::wait;

use crate::cli::contains;

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case(
            "project_files_follow_edits_and_outlive_client_and_host",
            configuration,
        ),
        case("project_files_that_are_written_become_data", data),
        case("project_files_on_a_node_attract_the_project", on_a_node),
        case("project_files_that_cannot_be_uploaded_are_named", refusals),
        case(
            "project_files_of_any_size_pass_through_connect_and_a_follower",
            remote,
        ),
        case("project_files_are_collected_unless_written", collection),
    ]
}

/// Returns a Compose file whose services sleep, and have these additional keys.
fn compose_file(services: &[(&str, &str)], rest: &str) -> String {
    let service = |(name, keys): &(&str, &str)| {
        format!(
            "  {name}: {{image: busybox, command: sleep 600, stop_signal: SIGKILL, restart: always, {keys}}}\n"
        )
    };
    format!(
        "services:\n{}{rest}",
        services.iter().map(service).collect::<String>()
    )
}

/// Runs `up -d`, and returns its messages.
fn up(project: &Project<'_>) -> Result<String> {
    let output = project.run("up -d")?;
    ensure!(output.code == 0, "{output:?}");
    Ok(output.stderr)
}

fn shell(host: &Host, script: &str) -> Result<String> {
    let output = host.command("sh")?.args(["-c", script]).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn run(docker: &Docker, line: &str) -> Result<Output> {
    docker
        .clone()
        .timeout(FAILOVER_TIMEOUT)
        .finish(docker.command()?.args(words(line)), b"")
}

fn until_output(docker: &Docker, line: &str, expected: &str) -> Result<()> {
    wait::until_true(line, FAILOVER_TIMEOUT, || {
        Ok(run(docker, line)?.ok()? == expected)
    })
}

fn plan_for_loss(cluster: &Cluster, host: &Host) -> Result<String> {
    let output = cluster.flotilla(&format!("plan --lose {}", host.name()))?;
    Ok(format!("{output:?}"))
}

fn configuration(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let services = [
        ("web", "volumes: ['./conf:/conf:ro', './motd:/etc/group']"),
        (
            "api",
            "read_only: true, user: '1000', secrets: [key], configs: [settings]",
        ),
    ];
    let rest = "secrets: {key: {file: key.txt}}\nconfigs: {settings: {file: settings}}\n";
    let project = Project::new(&cluster, "files", &compose_file(&services, rest))?;
    for (path, text) in [
        ("conf/run ä", "one"),
        ("conf/old", ""),
        ("motd", "#1"),
        ("key.txt", "opensesame"),
        ("settings", "!"),
    ] {
        project.write(path, text)?;
    }
    let conf = project.dir().join("conf");
    fs::set_permissions(conf.join("run ä"), Permissions::from_mode(0o751))?;
    symlink("run ä", conf.join("link"))?;
    symlink("../key.txt", conf.join("outside"))?;
    up(&project)?;
    let web = "exec files-web-1 cat /conf/link /etc/group";
    let api = "exec files-api-1 cat /run/secrets/key /settings";
    cluster.assert_output(web, "one#1")?;
    cluster.assert_output(api, "opensesame!")?;
    cluster.assert_output(
        "exec files-web-1 sh -c '! cat /conf/outside && ! touch /conf/x && stat -Lc %a /conf/link'",
        "751",
    )?;
    let shown = cluster.inspect("files-web-1")?;
    contains(
        &shown["HostConfig"]["Binds"].to_string(),
        &format!("{}:/conf:ro", conf.display()),
    )?;
    ensure!(!shown.to_string().contains("flotilla-upload"), "{shown}");
    cluster.assert_output("volume ls -q", "")?;
    let host = lab.host_named(&project.node()?)?;
    shell(
        host,
        "! grep -rq opensesame /var/lib/docker/volumes /var/lib/docker/containers",
    )?;
    cluster.assert_output("exec files-api-1 stat -fc %T /run/secrets/key", "tmpfs")?;
    // `flotilla uninstall` recognises such a container by the source of this mount.
    let stored = cluster.call("GET", "/flotilla/v1/files", b"")?.json()?;
    let mut stored = stored.as_array().into_iter().flatten();
    let secret = stored
        .find(|it| it["IsSecret"] == true)
        .context("no secret")?;
    let mounts = cluster.ok("ps --no-trunc --format {{.Mounts}} --filter name=files-api-1")?;
    contains(&mounts, secret["Source"].as_str().context("no source")?)?;
    project.write("settings", "!")?;
    project.is_up_to_date()?;

    project.write("conf/run ä", "two")?;
    project.write("motd", "#2")?;
    fs::remove_file(conf.join("old"))?;
    contains(
        &project.run("restart web")?.error_text()?,
        "only a new container gets",
    )?;
    let output = up(&project)?;
    ensure!(
        !output
            .lines()
            .any(|line| line.contains("api-1") && line.contains("Recreate")),
        "{output}"
    );
    cluster.assert_output(web, "two#2")?;
    cluster.ok("exec files-web-1 test ! -e /conf/old")?;
    drop(project);

    wait::until_true("a check of the writable file", FAILOVER_TIMEOUT, || {
        Ok(!plan_for_loss(&cluster, host)?.contains("the data of"))
    })?;
    host.power_off()?;
    until_output(cluster.docker(), web, "two#2")?;
    until_output(cluster.docker(), api, "opensesame!")?;
    cluster.assert_error(
        "create -v /srv/on/the/lost/node:/x busybox",
        "unreachable node",
    )?;
    let file = compose_file(&[("db", "volumes: ['./data:/data', './new:/new']")], "");
    let unrelated = Project::new(&cluster, "unrelated", &file)?;
    unrelated.write("data/seed", "1")?;
    up(&unrelated)?;
    unrelated.ok("down")?;

    // A reboot erases the secret, so the engine cannot restart its container.
    cluster.flotilla("settings on-node-loss=hold")?.ok()?;
    let host = lab.host_named(&cluster.node_of("files-api-1")?)?;
    host.power_off()?;
    host.power_on()?;
    until_output(host.client(), api, "opensesame!")
}

fn data(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let services = [
        ("reader", "volumes: ['./data/sub:/sub:ro']"),
        (
            "db",
            "depends_on: [reader], volumes: ['./data:/data', './new:/new', './state:/state', './compose.yaml:/data/nested:ro']",
        ),
    ];
    let project = Project::new(&cluster, "kept", &compose_file(&services, ""))?;
    for path in ["data/sub/seed", "data/old", "state"] {
        project.write(path, "1")?;
    }
    let began = crate::cli::now();
    contains(&up(&project)?, "./new is stored in volume")?;
    project.write("data/sub/seed", "2")?;
    fs::remove_file(project.dir().join("data/old"))?;
    up(&project)?;
    cluster.ok("exec kept-db-1 sh -c 'test ! -e /data/old && printf w | tee -a /data/sub/seed /new/file /state'")?;
    cluster.assert_output("exec kept-reader-1 cat /sub/seed", "2w")?;
    cluster.assert_output("run --rm --volumes-from kept-reader-1 busybox sh -c 'cat /sub/seed; ls /.flotilla/*/content'", "2w")?;
    cluster.assert_output(
        &format!(
            "events -f type=image --since {began} --until {}",
            crate::cli::now()
        ),
        "",
    )?;
    for path in ["data/sub/seed", "state"] {
        project.write(path, "3")?;
    }
    contains(&project.run("up -d")?.error_text()?, "./data/sub/seed")?;
    project.write("data/sub/seed", "2")?;
    contains(&project.run("up -d")?.error_text()?, "./state")?;
    project.write("state", "1")?;
    project.is_up_to_date()?;
    let node = project.node()?;
    let dir = project.dir().display();
    contains(
        &cluster
            .flotilla(&format!("files rm {dir}/data"))?
            .error_text()?,
        "in use",
    )?;

    project.ok("down -v")?;
    cluster.ok("volume prune -af")?;
    let host = lab.host_named(&node)?;
    for volume in cluster.ok("volume ls -q")?.lines() {
        cluster.assert_error(&format!("volume rm -f {volume}"), "flotilla files rm")?;
        let filter = format!("volume={volume}");
        wait::until_true("a container that holds the data", FAILOVER_TIMEOUT, || {
            Ok(!host.docker(&["ps", "-q", "--filter", &filter])?.is_empty())
        })?;
        host.docker(&["container", "prune", "-f"])?;
        ensure!(host.docker(&["volume", "rm", volume]).is_err());
    }
    // This includes the file `state`, which the next start must find.
    cluster.ok("system prune -f --volumes")?;
    host.docker(&["container", "prune", "-f"])?;
    host.docker(&["volume", "prune", "-af"])?;
    // Without its data, the project would avoid this node.
    cluster.ok(&format!("create -m 64m -e constraint:node=={node} busybox"))?;
    contains(&up(&project)?, "the client's copy does not replace it")?;
    cluster.assert_output(
        "exec kept-db-1 cat /data/sub/seed /new/file /state",
        "2ww1w",
    )?;
    project.ok("down")?;

    project.write("data/later/file", "4")?;
    cluster.assert_output(
        &format!(
            "run --rm -v {dir}/data/sub:/s -v {dir}/data/later/file:/f busybox cat /s/seed /f"
        ),
        "2w4",
    )?;
    ensure!(cluster.flotilla("files ls")?.ok()?.matches(&node).count() == 3);
    contains(
        &cluster
            .flotilla(&format!("files pull {dir}/data"))?
            .error_text()?,
        "not empty",
    )?;
    cluster
        .flotilla(&format!("files pull {dir}/data {dir}/copy"))?
        .ok()?;
    ensure!(fs::read_to_string(project.dir().join("copy/sub/seed"))? == "2w");
    cluster
        .flotilla(&format!("files rm {dir}/data {dir}/state"))?
        .ok()?;
    let left = cluster.flotilla("files ls -q")?.ok()?;
    let other = lab
        .hosts()
        .iter()
        .find(|host| host.name() != node)
        .context("one host")?;
    cluster
        .flotilla(&format!("volume move {left} {}", other.name()))?
        .ok()?;
    cluster.assert_output(
        &format!("run --rm -v {dir}/new:/n -v {dir}/state:/s busybox cat /n/file /s"),
        "w1",
    )
}

fn on_a_node(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let services = [
        ("store", ""),
        (
            "web",
            "depends_on: [store], volumes: ['./site:/site', './logs:/logs']",
        ),
    ];
    let project = Project::new(&cluster, "there", &compose_file(&services, ""))?;
    project.write("site/page", "client")?;
    let host = lab.host(2);
    let dir = project.dir().display();
    shell(
        host,
        &format!("mkdir -p {dir}/site && printf node >{dir}/site/page"),
    )?;
    cluster.ok(&format!(
        "create -m 64m -e constraint:node=={} busybox",
        host.name()
    ))?;
    contains(&up(&project)?, "differs from the client's copy")?;
    cluster.assert_output("exec there-web-1 cat /site/page", "node")?;
    shell(host, &format!("test -d {dir}/logs"))?;
    project.write("site/page", "node")?;
    let output = project.run("create --force-recreate web")?;
    ensure!(
        output.code == 0 && !output.stderr.contains("differs"),
        "{output:?}"
    );

    let bind = format!("volumes: ['/srv{dir}:/shared'], networks: [spread]");
    let file = compose_file(
        &[("a", &bind), ("b", &bind)],
        "networks: {spread: {driver: overlay, attachable: true}}",
    );
    let sharing = Project::new(&cluster, "sharing", &file)?;
    sharing.ok("create")?;
    shell(
        lab.host_named(&sharing.node()?)?,
        &format!("rmdir /srv{dir}"),
    )
    .map(drop)
}

fn refusals(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--upload-max-files=2"])?;
    let project = Project::new(&cluster, "refused", "")?;
    for path in [
        "many/a",
        "many/modules/a",
        "many/modules/b",
        "conf/private",
        "run/a",
    ] {
        project.write(path, "x")?;
    }
    let dir = project.dir().display();
    let create = |path: &str| format!("create -v {dir}/{path}:/x:ro busybox");
    cluster.assert_error(
        &create("many"),
        &format!("the largest directory is {dir}/many/modules"),
    )?;
    let _socket = std::os::unix::net::UnixListener::bind(project.dir().join("run/s"))?;
    cluster.assert_error(&create("run"), &format!("{dir}/run/s: it is a socket"))?;
    contains(
        &run(&Docker::new(&cluster.manager.tcp())?, &create("conf"))?.error_text()?,
        "flotilla connect",
    )?;

    let socket = cluster.manager.unix().replace("unix://", "");
    let socket = std::path::Path::new(&socket);
    let private = project.dir().join("conf/private");
    for (path, mode) in [
        (socket, 0o666),
        (socket.parent().context("no directory")?, 0o755),
        (project.dir(), 0o755),
        (&private, 0o640),
    ] {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    std::os::unix::fs::chown(&private, None, Some(4711))?;
    let as_nobody = |groups: &str| {
        let mut command = std::process::Command::new("setpriv");
        cluster.docker().point(&mut command)?;
        command
            .args(["--reuid=65534", "--regid=65534", groups, "docker"])
            .args(words(&create("conf")));
        cluster.docker().finish(&mut command, b"")
    };
    contains(
        &as_nobody("--clear-groups")?.error_text()?,
        &format!("{dir}/conf/private: Permission denied"),
    )?;
    cluster.assert_output("ps -aq", "")?;
    as_nobody("--groups=4711")?.ok().map(drop)
}

fn remote(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, 3)?;
    let leader = managers.leader()?;
    let follower = (leader + 1) % 3;
    let connect = Connect::start(managers.docker(follower), &[])?;
    let dir = tempfile::tempdir()?;
    let keys = format!(
        "volumes: ['./large:/large:ro', './small:/small:ro'], environment: ['constraint:node==~{}']",
        lab.host(leader).name()
    );
    let write = |path: &str, data: &[u8]| fs::write(dir.path().join(path), data);
    write(
        "compose.yaml",
        compose_file(&[("web", &keys)], "").as_bytes(),
    )?;
    for (name, size) in [("large", 17 << 20), ("small", 1 << 20)] {
        fs::create_dir(dir.path().join(name))?;
        write(&format!("{name}/b"), &vec![b'x'; size])?;
    }
    let docker = Docker::new(connect.socket())?;
    let up = || {
        run(
            &docker,
            &format!(
                "compose -p far --project-directory {} up -d",
                dir.path().display()
            ),
        )?
        .ok()
    };
    for version in [b"1", b"2", b"2"] {
        write("large/a", version)?;
        write("small/a", version)?;
        up()?;
    }
    let log = connect.log()?;
    ensure!(
        log.matches("Uploaded").count() == 4 && log.matches("iB sent").count() == 2,
        "{log}"
    );
    drop((connect, dir));

    let docker = managers.docker(follower).clone();
    ensure!(run(&docker, "inspect -f {{.Node.Name}} far-web-1")?.ok()? == lab.host(leader).name());
    managers.kill(leader)?;
    lab.host(leader).power_off()?;
    until_output(
        &docker,
        "exec far-web-1 sh -c 'cat /large/a /small/a; cat /large/b /small/b | wc -c'",
        &format!("22{}", 18 << 20),
    )
}

fn collection(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "collected", "")?;
    for name in ["used", "unused", "secret", "written"] {
        project.write(name, name)?;
    }
    let host = lab.host(0);
    let dir = project.dir().display();
    let there = format!("-e constraint:node=={}", host.name());
    cluster.ok(&format!(
        "create --name=it {there} -v {dir}/used:/u:ro busybox cat /u"
    ))?;
    cluster.ok(&format!("run --rm {there} -v {dir}/unused:/u -v {dir}/secret:/run/secrets/s:ro -v {dir}/written:/w busybox cp /u /w"))?;
    wait::until_true("garbage collection", 2 * FAILOVER_TIMEOUT, || {
        Ok(host.docker(&["volume", "ls", "-q"])?.lines().count() == 2)
    })?;
    shell(host, "! grep -rqx secret /run/flotilla-secrets")?;
    let left = cluster.flotilla("files ls -a")?.ok()?;
    ensure!(
        left.lines().count() == 3 && left.contains("/used") && left.contains("/written"),
        "{left}"
    );
    cluster.assert_output("start -a it", "used")?;
    cluster.assert_output(
        &format!("run --rm -v {dir}/written:/w busybox cat /w"),
        "unused",
    )?;

    project.write("fresh", "seed")?;
    cluster.ok(&format!(
        "run -d --restart always {there} -v {dir}/fresh:/f busybox sh -c 'echo paid >/f; sleep 600'"
    ))?;
    contains(&plan_for_loss(&cluster, host)?, "the data of")
}

//! Engines reached without encryption, by TLS and by ssh, in one cluster. All of them support everything, each error
//! says what to do, and broken connections recover without leaving anything behind.

mod doctor;
mod manual;
mod pages;
mod quick_start;
mod shell;
mod users;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::flotilla::{self, Flotilla};
use integration::harness::{Case, Suite, case};
use integration::images::noise;
use integration::lab::{Authority, Host, HostSpec, Lab, Spec};
use integration::wait;
use tempfile::TempDir;

/// Timeout for operations that normally finish at once, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for detecting a loss.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(12);
/// Larger than all buffers along the path combined.
const PAYLOAD_BYTES: usize = 6 << 20;

/// An ssh setting that delays each login by five seconds. `ssh` runs the command several times for a login, once with the
/// reason `HOSTNAME`, and never for a connection that shares a login.
const SLOW_LOGIN: &str = "KnownHostsCommand /bin/sh -c 'test %I != HOSTNAME || /bin/sleep 5'";

/// The indices of the hosts in the lab.
const PLAIN: usize = 0;
const TLS: usize = 1;
const SSH: usize = 2;

pub(crate) fn suite() -> Suite {
    let hosts = vec![
        HostSpec::default(),
        HostSpec::default().tls(),
        HostSpec::default().ssh(),
    ];
    Suite::new(
        "reach",
        Spec { hosts, keep: false },
        cases().into_iter().chain(pages::cases()).collect(),
    )
}

fn cases() -> Vec<Case> {
    vec![
        case("all_operations_work_over_every_transport", all_of_it),
        case("all_operations_work_without_ssh_forwarding", |lab| {
            let _sessions_only = lab.host(SSH).forbid_forwarding()?;
            all_of_it(lab)
        }),
        case(
            "the_quick_start_of_the_readme_works",
            quick_start::works_as_written,
        ),
        case("a_node_known_by_name_shows_its_ip_address", known_by_name),
        case("a_node_outlasts_its_dns_record", without_dns_record),
        case("concurrent_requests_share_ssh_logins", many_at_once),
        case("a_slow_additional_login_fails_no_request", slow_login),
        case("a_host_with_a_slow_login_can_be_added", slow_first_login),
        case(
            "a_node_with_slow_ssh_connections_recovers",
            slow_connections,
        ),
        case("a_restarted_engine_is_reconnected", restarts),
        case("a_killed_login_is_reopened", login_killed),
        case("a_killed_login_with_sessions_is_reopened", |lab| {
            let _sessions_only = lab.host(SSH).forbid_forwarding()?;
            login_killed(lab)
        }),
        case("a_hung_login_is_abandoned", login_hangs),
        case("a_killed_manager_leaves_no_ssh", |lab| kill_manager(lab, 1)),
        case("a_killed_manager_leaves_no_ssh_session", |lab| {
            let _sessions_only = lab.host(SSH).forbid_forwarding()?;
            kill_manager(lab, 2)
        }),
        case("a_manager_elsewhere_is_reached_by_a_context", by_context),
        case("an_account_has_its_users_role_over_ssh", users::sign_in),
        case("connection_errors_include_advice", failures),
        case("doctor_passes_healthy_hosts", doctor::healthy_hosts),
        case("doctor_finds_faults_and_fixes", doctor::faulty_hosts),
        case("doctor_cleans_up_after_ctrl_c", doctor::interrupted),
        case(
            "doctor_cleans_up_over_a_broken_connection",
            doctor::broken_connection,
        ),
        case("a_missing_ssh_binary_is_reported", no_ssh),
        case("a_certificate_name_mismatch_is_reported", another_name),
        case("renewed_tls_files_apply_immediately", renewed_files),
        case("invalid_tls_files_prevent_startup", bad_files),
        case("only_one_manager_needs_the_tls_files", one_has_the_files),
    ]
}

/// Returns the endpoints of the engines, each with its kind of connection.
fn engines(lab: &Lab) -> Vec<String> {
    vec![
        lab.host(PLAIN).tcp(),
        by_tls(lab, &lab.tls()),
        lab.host(SSH).ssh(),
    ]
}

/// Returns the endpoint of the engine with TLS, with the files in this directory.
fn by_tls(lab: &Lab, files: &Path) -> String {
    format!("{}?tls={}", lab.host(TLS).tcp(), files.display())
}

/// Returns a manager that finds the lab's `ssh`.
fn manager(lab: &Lab, engines: &[String]) -> Result<Flotilla> {
    Flotilla::start_with_path(Some(&lab.ssh()?.path()), engines, &[])
}

fn cluster(lab: &Lab) -> Result<Cluster> {
    let engines = engines(lab);
    Cluster::behind(manager(lab, &engines)?, engines.len())
}

/// Starts one container on each node. Returns their names in the order of the hosts.
fn one_each(lab: &Lab, cluster: &Cluster) -> Result<Vec<String>> {
    for number in 0..lab.hosts().len() {
        cluster.ok(&format!(
            "run -d --stop-signal=KILL --name=on-{number} busybox sh -c 'echo begun; exec sleep 600'"
        ))?;
    }
    let on = |host: &Host| {
        let filter = format!("ps --filter node={} --format {{{{.Names}}}}", host.name());
        let name = cluster.ok(&filter)?;
        ensure!(name.lines().count() == 1, "{} has {name:?}", host.name());
        Ok(name)
    };
    lab.hosts().iter().map(on).collect()
}

fn contains(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "{text:?} lacks {expected:?}");
    Ok(())
}

fn all_of_it(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab)?;
    let info = cluster.ok("info")?;
    contains(&info, &format!("host2: {}\n", lab.host(TLS).tcp()))?;
    contains(&info, &format!("host3: {}\n", lab.host(SSH).ssh()))?;
    let table = cluster.flotilla("node ls")?.ok()?;
    contains(&table, &lab.host(TLS).tcp())?;
    ensure!(
        !info.contains("?tls=") && !table.contains("?tls="),
        "{table}{info}"
    );
    let events = cluster.on_terminal("events --filter event=die")?;
    let names = one_each(lab, &cluster)?;
    let bytes = noise(PAYLOAD_BYTES);
    let files = TempDir::new()?;
    let there = files.path().join("there");
    let back = files.path().join("back");
    fs::write(&there, &bytes)?;
    for name in &names {
        cluster.assert_output(&format!("exec {name} echo hi"), "hi")?;
        cluster.ends_with(&format!("exec {name} sh -c 'exit 7'"), 7)?;
        // Input that is never read does not make the command fail.
        cluster
            .run_with(&format!("exec -i {name} head -c 1"), &bytes)?
            .ok()?;
        let logs = cluster.on_terminal(&format!("logs -f {name}"))?;
        logs.expect("begun", WAIT_TIMEOUT)?;
        assert_echoes(
            &cluster,
            &format!("exec -i {name} sh -c 'cat; echo end'"),
            &bytes,
        )?;
        let beside = format!("run -i --rm --volumes-from {name} busybox sh -c 'cat; echo end'");
        assert_echoes(&cluster, &beside, &bytes)?;
        cluster.ok(&format!("cp {} {name}:/it", there.display()))?;
        cluster.ok(&format!("cp {name}:/it {}", back.display()))?;
        ensure!(fs::read(&back)? == bytes, "{name} has another file");
        let mut shell = cluster.on_terminal(&format!("exec -it {name} sh"))?;
        shell.expect("/ # ", WAIT_TIMEOUT)?;
        shell.send("echo $((6*7)); exit 3\n")?;
        shell.expect("42", WAIT_TIMEOUT)?;
        ensure!(shell.finish(WAIT_TIMEOUT)?.code == 3, "another exit code");
        cluster.ok(&format!("kill {name}"))?;
        events.expect(&format!("name={name}"), WAIT_TIMEOUT)?;
        logs.finish(WAIT_TIMEOUT)?;
    }
    ensure!(!events.screen().contains("?tls="), "{}", events.screen());
    cluster.manager.stop()?;
    ends(lab)
}

/// Fails unless the command returns its input, followed by its own last line.
fn assert_echoes(cluster: &Cluster, line: &str, bytes: &[u8]) -> Result<()> {
    let output = cluster.run_with(line, bytes)?;
    let received = output.stdout.as_bytes();
    ensure!(
        received.strip_prefix(bytes) == Some(b"end\n".as_slice()),
        "{} bytes came back from `{line}`: {}",
        received.len(),
        output.stderr
    );
    Ok(())
}

/// Waits until no `ssh` process is left.
fn ends(lab: &Lab) -> Result<()> {
    wait::until_true("the end of all ssh", WAIT_TIMEOUT, || {
        Ok(lab.ssh()?.count() == 0)
    })
}

/// Waits until the manager has no zombies. A login looks for those of its closed sessions every two seconds.
fn reaps(cluster: &Cluster) -> Result<()> {
    wait::until_true("ended ssh to be waited for", WAIT_TIMEOUT, || {
        Ok(cluster.manager.zombies() == 0)
    })
}

/// Runs `count` commands in a container at the same time, each for `seconds`.
fn exec_at_once(cluster: &Cluster, name: &str, count: usize, seconds: u32) -> Result<()> {
    let line = format!("exec {name} sh -c 'sleep {seconds}; echo hi'");
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..count)
            .map(|_| scope.spawn(|| cluster.assert_output(&line, "hi")))
            .collect();
        all.into_iter()
            .try_for_each(|one| one.join().expect("no panic"))
    })
}

fn many_at_once(lab: &Lab) -> Result<()> {
    const MANY: usize = 24;
    let _sessions_only = lab.host(SSH).forbid_forwarding()?;
    let mut cluster = cluster(lab)?;
    let names = one_each(lab, &cluster)?;
    exec_at_once(&cluster, &names[SSH], MANY, 1)?;
    // Idle connections stay open for a while, so there are more of them than commands.
    let logins = lab.ssh()?.count_logins();
    ensure!(logins <= MANY / 2, "{logins} logins");
    reaps(&cluster)?;
    cluster.manager.stop()?;
    ends(lab)
}

fn slow_login(lab: &Lab) -> Result<()> {
    let _sessions_only = lab.host(SSH).forbid_forwarding()?;
    let address = lab.host(SSH).address();
    let ssh = lab.ssh()?;
    ssh.put_settings(&format!("Host slow\n  HostName {address}"))?;
    let cluster = Cluster::behind(manager(lab, &["ssh://slow".to_owned()])?, 1)?;
    cluster.ok("run -d --stop-signal=KILL --name=web busybox sleep 600")?;
    ssh.put_settings(&format!("Host slow\n  {SLOW_LOGIN}"))?;
    // These exceed the session limit of the first login.
    exec_at_once(&cluster, "web", 9, 4)?;
    ensure!(ssh.count_logins() > 1, "no additional login was needed");
    Ok(())
}

fn slow_first_login(lab: &Lab) -> Result<()> {
    let address = lab.host(SSH).address();
    let settings = format!("Host slow\n  HostName {address}\n  {SLOW_LOGIN}");
    lab.ssh()?.put_settings(&settings)?;
    let cluster = Cluster::behind(manager(lab, &engines(lab)[..=PLAIN])?, 1)?;
    cluster.flotilla("settings node-timeout=10s")?.ok()?;
    let refused = cluster.flotilla("node add ssh://slow")?.error_text()?;
    ensure!(refused.contains("node-timeout"), "{refused}");
    cluster.flotilla("settings node-timeout=30s")?.ok()?;
    cluster.flotilla("node add ssh://slow")?.ok()?;
    cluster.wait_until_ready(2)
}

fn slow_connections(lab: &Lab) -> Result<()> {
    let _sessions_only = lab.host(SSH).forbid_forwarding()?;
    let host = lab.host(SSH);
    let ssh = lab.ssh()?;
    ssh.put_settings(&format!("Host busy\n  HostName {}", host.address()))?;
    let cluster = Cluster::behind(manager(lab, &["ssh://busy".to_owned()])?, 1)?;
    host.kill_engine()?;
    wait::until_true("the node to be down", DETECTION_TIMEOUT, || {
        Ok(cluster.ok("info")?.contains("└ Status: Down ("))
    })?;
    // `ssh` runs this command for every connection, which then takes longer than the interval of the probes.
    ssh.put_settings("Match originalhost busy exec \"/bin/sleep 1.1\"")?;
    host.start_engine()?;
    cluster.wait_until_ready(1)?;
    cluster.assert_output("run --rm busybox echo back", "back")
}

fn restarts(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab)?;
    let names = one_each(lab, &cluster)?;
    for (place, reason) in [
        (TLS, "connection refused by"),
        (SSH, "nothing listens at the socket"),
    ] {
        let host = lab.host(place);
        let name = &names[place];
        let logs = cluster.on_terminal(&format!("logs -f {name}"))?;
        logs.expect("begun", WAIT_TIMEOUT)?;
        host.kill_engine()?;
        let down = format!("WARNING: node {} is down: {reason}", host.name());
        wait::until_true(&down, DETECTION_TIMEOUT, || {
            let info = cluster.run("info")?;
            Ok(format!("{}{}", info.stdout, info.stderr).contains(&down))
        })?;
        logs.finish(WAIT_TIMEOUT)?;
        host.start_engine()?;
        cluster.wait_until_ready(3)?;
        cluster.ok(&format!("start {name}"))?;
        cluster.assert_output(&format!("exec {name} echo back"), "back")?;
    }
    reaps(&cluster)
}

fn login_killed(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab)?;
    let name = &one_each(lab, &cluster)?[SSH];
    let logs = cluster.on_terminal(&format!("logs -f {name}"))?;
    logs.expect("begun", WAIT_TIMEOUT)?;
    let exec = cluster.on_terminal(&format!("exec {name} sh -c 'echo begun; sleep 600'"))?;
    exec.expect("begun", WAIT_TIMEOUT)?;
    lab.ssh()?.kill_logins()?;
    logs.finish(WAIT_TIMEOUT)
        .context("a stream whose login ended")?;
    exec.expect("may be incomplete", WAIT_TIMEOUT)?;
    wait::until_true("an answer", WAIT_TIMEOUT, || {
        cluster.assert_output(&format!("exec {name} echo back"), "back")?;
        Ok(true)
    })?;
    cluster.wait_until_ready(3)?;
    wait::until_true("one login, and no zombies", WAIT_TIMEOUT, || {
        Ok(lab.ssh()?.count_logins() == 1 && cluster.manager.zombies() == 0)
    })
}

fn login_hangs(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab)?;
    let name = &one_each(lab, &cluster)?[SSH];
    lab.ssh()?.hang_logins()?;
    wait::until_true("the loss to be noticed", DETECTION_TIMEOUT, || {
        Ok(cluster.ok("info")?.contains("└ Status: Down ("))
    })?;
    // The login stays suspended, so the manager must open another.
    cluster.wait_until_ready(3)?;
    cluster.assert_output(&format!("exec {name} echo back"), "back")?;
    cluster.manager.stop()?;
    ends(lab)
}

/// Kills a manager that streams logs and has at least this many `ssh` processes.
fn kill_manager(lab: &Lab, processes: usize) -> Result<()> {
    let mut cluster = cluster(lab)?;
    let name = &one_each(lab, &cluster)?[SSH];
    let logs = cluster.on_terminal(&format!("logs -f {name}"))?;
    logs.expect("begun", WAIT_TIMEOUT)?;
    ensure!(lab.ssh()?.count() >= processes, "there is no ssh");
    cluster.manager.kill()?;
    ends(lab)
}

/// Waits until the manager reports these texts.
fn wait_for_output(manager: &Flotilla, expected: &[&str]) -> Result<()> {
    let docker = manager.docker()?;
    let mut last = String::new();
    wait::until_true(&format!("{expected:?}"), WAIT_TIMEOUT, || {
        last = docker.run(&["info"])?.ok()?;
        Ok(expected.iter().all(|expected| last.contains(expected)))
    })
    .with_context(|| format!("it said {last}"))
}

/// `docker` and `flotilla` find the manager in the same way: through a context with an ssh address and a socket.
fn by_context(lab: &Lab) -> Result<()> {
    let host = lab.host(SSH);
    let socket = host.dir().join("pool.sock");
    let listen = format!("--listen=unix://{}", socket.display());
    // The engine's address also names a socket.
    let engines = [format!("{}/var/run/docker.sock", host.ssh())];
    let programs = lab.ssh()?.path();
    let manager = Flotilla::start_with_path(Some(&programs), &engines, &[&listen])?;
    let cluster = Cluster::behind(manager, 1)?;
    let run = |mut command: Command, line: &str| {
        let configured = cluster.docker().command()?;
        for (name, value) in configured.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let path = std::env::var("PATH")?;
        let path = format!("{}:{path}", programs.display());
        command.env("PATH", path).env_remove("DOCKER_HOST");
        cluster
            .docker()
            .finish(command.args(line.split_whitespace()), b"")
    };
    let docker = |line: &str| {
        run(
            Command::new(cluster.docker().command()?.get_program()),
            line,
        )
    };
    let flotilla = |line: &str| run(flotilla::command()?, line);
    // The path of the directory as the host sees it.
    let address = format!("{}/run/lab/host/pool.sock", host.ssh());
    docker(&format!("context create pool --docker host={address}"))?.ok()?;
    let names = "info --format {{.Name}}";
    let name = docker(&format!("--context pool {names}"))?.ok()?;
    ensure!(name == cluster.ok(names)?, "{name}");
    contains(&flotilla("node ls -c pool")?.ok()?, &engines[0])?;
    docker("context use pool")?.ok()?;
    ensure!(flotilla("node ls -q")?.ok()? == host.name());
    let nowhere = format!("node ls -H {}/run/nothing.sock", host.ssh());
    contains(
        &flotilla(&nowhere)?.error_text()?,
        "nothing listens at the socket",
    )?;
    drop(cluster);
    ends(lab)
}

fn failures(lab: &Lab) -> Result<()> {
    let plain = lab.host(PLAIN);
    let tls = lab.host(TLS);
    let ssh = lab.host(SSH);
    let untrusted = Authority::new()?;
    let dir = TempDir::new()?;
    // One directory has the right CA and a foreign certificate, the other one the reverse.
    let refused = dir.path().join("refused");
    let deceived = dir.path().join("deceived");
    untrusted.write_client(&refused)?;
    lab.authority().write_client(&deceived)?;
    let own = dir.path().join("ca.pem");
    fs::rename(refused.join("ca.pem"), &own)?;
    fs::rename(deceived.join("ca.pem"), refused.join("ca.pem"))?;
    fs::rename(&own, deceived.join("ca.pem"))?;
    let keys = lab.ssh()?;
    for name in ["unknown-key", "changed-key"] {
        let address = ssh.address();
        keys.put_settings(&format!(
            "Host {name}\n  HostName {address}\n  HostKeyAlias {name}\n"
        ))?;
    }
    let other = keys.generate_key(&dir.path().join("other"))?;
    keys.add_known_host(&format!("changed-key {other}"))?;
    let nobody = format!("{}99", plain.address().trim_end_matches("11"));
    let address = ssh.address();
    let files = lab.tls();
    let files = files.display();
    let expected = [
        // Each engine has one endpoint, whatever its files are.
        (
            by_tls(lab, &refused),
            format!("the server refuses our certificate {}", refused.display()),
        ),
        (
            format!("{}?tls={files}", plain.tcp()),
            "the server does not speak TLS".to_owned(),
        ),
        (
            format!("tcp://{}:9?tls={files}", tls.address()),
            format!("connection refused by {}:9: is the engine running", tls.address()),
        ),
        (
            format!("tcp://{nobody}:2375"),
            format!("{nobody}:2375"),
        ),
        (
            "tcp://nosuch.invalid:2375".to_owned(),
            "no address is known for `nosuch.invalid`".to_owned(),
        ),
        (
            format!("ssh://guest@{address}"),
            format!("this user may not use the engine's socket on {address}"),
        ),
        (
            format!("ssh://bare@{address}"),
            format!("there is no `docker` on {address}"),
        ),
        (
            format!("ssh://stranger@{address}"),
            format!("{address} accepts none of the ssh keys: `ssh stranger@{address}`"),
        ),
        (
            "ssh://unknown-key".to_owned(),
            "the host key of unknown-key is not known: run `ssh unknown-key` once".to_owned(),
        ),
        (
            "ssh://changed-key".to_owned(),
            "the host key of changed-key has changed".to_owned(),
        ),
        (
            format!("ssh://{}", plain.address()),
            format!("connection refused by the ssh port of {}", plain.address()),
        ),
        (
            "ssh://nosuch.invalid".to_owned(),
            "no address is known for `nosuch.invalid`: is it spelt right, and in DNS, /etc/hosts or ~/.ssh"
                .to_owned(),
        ),
    ];
    let engines: Vec<String> = expected.iter().map(|(engine, _)| engine.clone()).collect();
    let all = manager(lab, &engines)?;
    let words: Vec<&str> = expected.iter().map(|(_, words)| words.as_str()).collect();
    wait_for_output(&all, &words)?;
    contains(&all.log(), "engine cannot join yet engine=")?;
    ensure!(!all.log().contains("?tls="), "{}", all.log());
    drop(all);
    let deceived = manager(lab, &[by_tls(lab, &deceived)])?;
    wait_for_output(
        &deceived,
        &["the server's certificate is not signed by the CA in"],
    )?;
    drop(deceived);
    let clear = manager(lab, &[tls.tcp()])?;
    wait_for_output(
        &clear,
        &["it requires TLS but received a plaintext request: give --engine-tls"],
    )?;
    drop(clear);
    ends(lab)
}

fn no_ssh(lab: &Lab) -> Result<()> {
    let nothing = TempDir::new()?;
    let engines = [lab.host(SSH).ssh()];
    let manager = Flotilla::start_with_path(Some(nothing.path()), &engines, &[])?;
    wait_for_output(
        &manager,
        &["the program `ssh` is not on this machine: install an OpenSSH client"],
    )
}

fn known_by_name(lab: &Lab) -> Result<()> {
    let host = lab.host(SSH);
    let ssh = lab.ssh()?;
    let address = host.address();
    ssh.put_settings(&format!("Host an-alias\n  HostName {address}"))?;
    let cluster = Cluster::behind(manager(lab, &["ssh://an-alias".to_owned()])?, 1)?;
    cluster.ok("run -d --stop-signal=KILL --name=web -p 8080:80 busybox sleep 600")?;
    cluster.assert_output("port web 80", &format!("{address}:8080"))?;
    cluster.assert_output("ps --format {{.Ports}}", &format!("{address}:8080->80/tcp"))?;
    cluster.assert_output("inspect --format {{.Node.IP}} web", address)
}

fn without_dns_record(lab: &Lab) -> Result<()> {
    let host = lab.host(PLAIN);
    let name = host.dns_name();
    let address = host.address();
    let mut cluster = Cluster::of(&[format!("tcp://{name}:2375")], &[])?;
    cluster.ok("run -d --stop-signal=KILL --name=web -p 8080:80 busybox sleep 600")?;
    let published = format!("{address}:8080");
    lab.name_server().remove(&name);
    // An exec needs a new connection to the engine.
    cluster.assert_output("exec web echo hi", "hi")?;
    cluster.assert_output("port web 80", &published)?;
    // A manager that starts now has no address for the node until the name resolves again.
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.assert_output("inspect --format '[{{.Node.IP}}]' web", "[]")?;
    lab.name_server().add(&name, address.parse()?);
    cluster.wait_for_output("port web 80", &published, WAIT_TIMEOUT)
}

fn another_name(lab: &Lab) -> Result<()> {
    let host = lab.host(TLS);
    host.certify(lab.authority(), &["elsewhere.example"])?;
    host.kill_engine()?;
    host.start_engine()?;
    let manager = manager(lab, &[by_tls(lab, &lab.tls())])?;
    let address = host.address();
    let message = format!("the server's certificate is not for `{address}` but for");
    let outcome = wait_for_output(&manager, &[&message, "elsewhere.example", "subjectAltName"]);
    host.certify(lab.authority(), &[address, host.name(), &host.dns_name()])?;
    host.kill_engine()?;
    host.start_engine()?;
    outcome?;
    Cluster::behind(manager, 1).map(drop)
}

fn renewed_files(lab: &Lab) -> Result<()> {
    let dir = TempDir::new()?;
    Authority::new()?.write_client(dir.path())?;
    let all = format!("--engine-tls={}", dir.path().display());
    let engines = [lab.host(TLS).tcp()];
    let manager = Flotilla::start(&engines, &[&all])?;
    wait_for_output(
        &manager,
        &["the server's certificate is not signed by the CA in"],
    )?;
    lab.authority().write_client(dir.path())?;
    Cluster::behind(manager, 1).map(drop)
}

fn bad_files(lab: &Lab) -> Result<()> {
    let dir = TempDir::new()?;
    lab.authority().write_client(dir.path())?;
    let engine = format!("a={}", lab.host(TLS).tcp());
    let tls = format!("--engine-tls=a={}", dir.path().display());
    let refused = |file: &PathBuf, why: &str| {
        let error =
            Flotilla::start(std::slice::from_ref(&engine), &[&tls]).expect_err("it cannot start");
        contains(&format!("{error:#}"), &format!("{}: {why}", file.display()))
    };
    let key = dir.path().join("key.pem");
    fs::write(&key, "")?;
    refused(&key, "it has no private key in PEM form")?;
    let ca = dir.path().join("ca.pem");
    fs::remove_file(&ca)?;
    refused(&ca, "No such file or directory")
}

/// Runs `flotilla <line>` at a manager.
fn flotilla(manager: &Flotilla, line: &[&str]) -> Result<String> {
    let mut command = flotilla::command()?;
    command.args(line).env("FLOTILLA_HOST", manager.unix());
    manager.docker()?.finish(&mut command, b"")?.ok()
}

/// Managers that join, and one that is restored from a backup, reach the engine without its TLS files on their machine.
fn one_has_the_files(lab: &Lab) -> Result<()> {
    let dir = TempDir::new()?;
    lab.authority().write_client(dir.path())?;
    let beside = |host: &Host, engines: &[String], arguments: &[&str]| {
        let advertise = format!("--advertise={}:2376", host.address());
        let listen = ["--listen=tcp://0.0.0.0:2376", &advertise];
        let mut manager = Flotilla::prepared(engines, &[&listen, arguments].concat())?;
        manager.move_beside(host)?;
        manager.start_again()?;
        anyhow::Ok(manager)
    };
    let mut first = beside(lab.host(PLAIN), &[by_tls(lab, dir.path())], &[])?;
    let is_shared = || {
        Ok(first
            .log()
            .contains("all managers have the node's TLS files"))
    };
    wait::until_true("shared files", WAIT_TIMEOUT, is_shared)?;
    dir.close()?;

    let join = flotilla(&first, &["manager", "token"])?;
    let join: Vec<&str> = join.split_whitespace().skip(2).collect();
    let mut second = beside(lab.host(SSH), &[], &join)?;
    let works = |manager: &Flotilla, name: &str| {
        let docker = manager.docker()?;
        let ok = |line: &[&str]| docker.run(line)?.ok();
        ok(&["run", "-d", "--name", name, "busybox", "sleep", "600"])?;
        let output = ok(&["exec", name, "echo", "reached"])?;
        ensure!(output == "reached", "{output}");
        ok(&["rm", "-f", name])
    };
    works(&second, "joined")?;

    let backups = TempDir::new()?;
    let backup = backups.path().join("backup").display().to_string();
    let data = backups.path().join("data");
    flotilla(&second, &["backup", &backup])?;
    second.stop()?;
    first.stop()?;
    let restore = ["restore", &backup, "--data", &data.display().to_string()];
    flotilla(&first, &restore)?;
    let restored = Cluster::behind(Flotilla::start_on(&data, &[])?, 1)?;
    works(&restored.manager, "restored").map(drop)
}

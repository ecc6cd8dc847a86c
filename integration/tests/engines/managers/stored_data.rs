//! Managers that use the fixtures in `src/manager/peers/tests/stored`.
//!
//! **Invariant**: a manager on a stored data directory runs in an empty network namespace, so its addresses reach nothing.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use flotilla_model::admin_api::{self, Node};
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::{ClientNetwork, Lab};
use integration::managers::SETTLE_TIMEOUT;
use integration::{http, install, releases, wait};

use crate::managers::keys;
use crate::managers::operator::has;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The system calls by which a migration changes the data directory. C libraries differ in which of the last three they use.
const CALLS: [&str; 7] = [
    "openat",
    "ftruncate",
    "write",
    "pwrite64",
    "fsync",
    "fdatasync",
    "?rename,?renameat,?renameat2",
];

/// Kills a manager before each system call of its migration in turn. The next start must end with the same result each time.
pub(crate) fn killed_migration(_: &Lab) -> Result<()> {
    let strace = install::strace()?.display().to_string();
    in_empty_network(|| {
        for call in CALLS {
            let mut kills = 0;
            while migrate_with_kill(&strace, call, kills + 1)? {
                kills += 1;
            }
            ensure!(kills > 0, "the migration has no {call}");
            println!("{kills} kills at {call}");
        }
        Ok(())
    })
}

/// Returns false if the migration has fewer such calls than `nth`.
fn migrate_with_kill(strace: &str, call: &str, nth: u32) -> Result<bool> {
    let mut manager = manager_on("3f221b0", "entries", &[])?;
    let data = manager.data();
    let old = fs::read(data.join("log.redb"))?;
    let directory = data.display().to_string();
    let draft = data.join("log.redb.new");
    let inject = format!("--inject={call}:signal=KILL:when={nth}");
    let draft_path = draft.display().to_string();
    let traced = [
        strace,
        "-Df",
        "-o",
        "/dev/null",
        "-P",
        &directory,
        "-P",
        &draft_path,
        &inject,
    ];
    manager.run_under(traced.map(str::to_owned).to_vec());
    let Err(error) = manager.start_again() else {
        return Ok(false);
    };
    ensure!(format!("{error:#}").contains("SIGKILL"), error);
    manager.run_under(Vec::new());
    manager.start_again()?;
    let nodes = nodes(&manager)?;
    let containers: usize = nodes.iter().map(|node| node.containers).sum();
    let mut labels = nodes.iter().map(|node| &node.spec.labels);
    let backup = fs::read(data.join("log.redb.format1"))?;
    // The other files are `lock`, `cluster-id`, `seal-key` and `log.redb`.
    ensure!(
        (nodes.len(), containers) == (4, 8)
            && labels.any(|labels| labels.contains_key("zone"))
            && backup == old
            && fs::read_dir(&data)?.count() == 5,
        "after a kill at {call} {nth}: {nodes:?}"
    );
    manager.kill()?;
    Ok(true)
}

/// The managers of the fixture find each other, elect a leader and commit.
pub(crate) fn three_managers(_: &Lab) -> Result<()> {
    in_empty_network(|| {
        let start = |number: usize| {
            let listen = format!("tcp://0.0.0.0:238{number}");
            let advertise = format!("127.0.0.1:238{number}");
            let arguments = ["--listen", &listen, "--advertise", &advertise];
            let mut manager = manager_on("dae70c0", &format!("manager-{number}"), &arguments)?;
            manager.start_again()?;
            Ok(manager)
        };
        let managers = thread::scope(|scope| {
            let starting = [0, 1, 2].map(|number| scope.spawn(move || start(number)));
            starting.into_iter().map(join).collect::<Result<Vec<_>>>()
        })?;
        let docker = managers[0].docker()?;
        wait::until_true("a leader", SETTLE_TIMEOUT, || {
            let seen = http::get(&managers[0].unix(), admin_api::MANAGERS, REQUEST_TIMEOUT)?;
            let seen: Vec<admin_api::Manager> = serde_json::from_slice(&seen.body)?;
            Ok(seen
                .iter()
                .any(|one| one.role == admin_api::ManagerRole::Leader))
        })?;
        docker
            .run_with(&["secret", "create", "added", "-"], b"new")?
            .ok()?;
        let settings = http::get(&managers[0].unix(), admin_api::SETTINGS, REQUEST_TIMEOUT)?.text();
        ensure!(
            settings.contains(r#""node-ingress":"off""#),
            "an upgrade would open ports on the nodes: {settings}"
        );
        for manager in &managers {
            let docker = manager.docker()?;
            for (kind, expected) in [
                ("secret", "added password"),
                ("service", "agent nightly web"),
            ] {
                // Only the manager that took the request shows its result at once.
                wait::until_true("each manager to list the same", SETTLE_TIMEOUT, || {
                    let names = docker.run(&[kind, "ls", "--format", "{{.Name}}"])?.ok()?;
                    ensure!(names.lines().eq(expected.split(' ')), "{kind}s: {names}");
                    Ok(true)
                })?;
            }
        }
        wait::until_true("the feature level to be raised", SETTLE_TIMEOUT, || {
            let seen = http::get(&managers[0].unix(), admin_api::MANAGERS, REQUEST_TIMEOUT)?;
            let seen: Vec<admin_api::Manager> = serde_json::from_slice(&seen.body)?;
            Ok(seen.iter().all(|one| !one.older))
        })?;
        keys::command(&managers[0], "rotate-keys --revoke-certificates")?
            .ok()
            .map(drop)
    })
}

/// A manager continues the audit log of version 0.3.0, and knows its team.
pub(crate) fn encrypted_manager(_: &Lab) -> Result<()> {
    in_empty_network(|| {
        let listen = ["--listen=tcp://0.0.0.0:2380", "--advertise=127.0.0.1:2380"];
        let mut manager = manager_on(releases::V0_3_0, "manager-0", &listen)?;
        manager.start_again()?;
        has(&keys::command(&manager, "team ls")?.ok()?, "shop")?;
        keys::command(&manager, "team create added")?.ok()?;
        let audit = keys::command(&manager, "audit")?;
        ensure!(audit.stderr.is_empty(), "{audit:?}");
        for entry in ["cluster.rotate_keys", "cart", "added"] {
            has(&audit.stdout, entry)?;
        }
        Ok(())
    })
}

/// A manager shows the users and revisions of version 0.4.0, and continues its audit log.
pub(crate) fn projects(_: &Lab) -> Result<()> {
    in_empty_network(|| {
        let listen = ["--listen=tcp://0.0.0.0:2380", "--advertise=127.0.0.1:2380"];
        let mut manager = manager_on(releases::V0_4_0, "manager-0", &listen)?;
        manager.start_again()?;
        keys::command(&manager, "user add added --role viewer")?.ok()?;
        for (line, parts) in [
            ("user ls", ["alice", "bob", "added"]),
            (
                "history blog",
                ["web: created", "files", "variable VERSION"],
            ),
            (
                "history mail",
                ["mail_worker: created", "secrets", "variable VERSION"],
            ),
            ("audit", ["carol", "mail", "added"]),
        ] {
            let output = keys::command(&manager, line)?;
            ensure!(output.stderr.is_empty(), "{output:?}");
            let output = output.ok()?;
            parts.into_iter().try_for_each(|part| has(&output, part))?;
        }
        Ok(())
    })
}

/// A new cluster restores a volume from a repository that a release wrote.
pub(crate) fn repository(lab: &Lab, release: &str) -> Result<()> {
    let host = lab.host(0);
    let path = format!("srv/repository-{release}");
    unpack(release, "repository", &host.dir().join(&path))?;
    let cluster = Cluster::of(&[host.tcp()], &[])?;
    let password = cluster.manager.data().with_file_name("password");
    fs::write(&password, "not a real password")?;
    let node = host.name();
    let password = password.display();
    cluster
        .flotilla(&format!(
            "volume repository {node}:/{path} --no-state --password-file {password}"
        ))?
        .ok()?;
    cluster.flotilla("volume restore data")?.ok()?;
    cluster.assert_output("volume inspect -f {{.Labels.keep}} data", "yes")?;
    let script = "seq 20000 | cmp - soft && stat -c \"%u:%g %a %h\" hard";
    let check = format!("run --rm -v data:/v -w /v busybox sh -c '{script}'");
    cluster.assert_output(&check, "12:34 640 2")
}

/// Returns a manager, not yet started, with a copy of one directory of a release's fixture.
fn manager_on(release: &str, directory: &str, arguments: &[&str]) -> Result<Flotilla> {
    // Without any engine in its arguments, a manager might assume that of this machine.
    let engines = ["tcp://127.0.0.1:2375".to_owned()];
    let manager = Flotilla::prepared(&engines, &[arguments, &["--entry-point", "off"]].concat())?;
    unpack(release, directory, &manager.data())?;
    Ok(manager)
}

/// Copies one directory of a release's fixture to a new directory.
fn unpack(release: &str, directory: &str, to: &Path) -> Result<()> {
    let archive = format!(
        "{}/../src/manager/peers/tests/stored/{release}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    fs::create_dir(to)?;
    let mut tar = Command::new("tar");
    tar.args([
        "-xzf",
        &archive,
        "--strip-components=2",
        &format!("./{directory}"),
    ]);
    ensure!(
        tar.current_dir(to).status()?.success(),
        "cannot unpack {archive}"
    );
    Ok(())
}

fn nodes(manager: &Flotilla) -> Result<Vec<Node>> {
    let reply = http::get(&manager.unix(), admin_api::NODES, REQUEST_TIMEOUT)?;
    let mut nodes: Vec<Node> = serde_json::from_slice(&reply.body)?;
    // Engines that have not joined have no name.
    nodes.retain(|node| node.spec.name.is_some());
    Ok(nodes)
}

fn in_empty_network(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let network = ClientNetwork::new()?;
    thread::scope(|scope| join(scope.spawn(|| network.enter().and_then(|()| work()))))
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}

//! People sign in over ssh, with the roles of their accounts.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::{Docker, Output};
use integration::connect::Connect;
use integration::lab::{Host, Lab};
use integration::{flotilla, wait};

use super::{PLAIN, SSH, WAIT_TIMEOUT};
use crate::cli::contains;

/// The program and its files, as the host sees them.
const PROGRAM: &str = "/run/lab/host/flotilla";
const DIRECTORY: &str = "/run/users";
/// The user and group ID of the account `guest`. Its group stands for the package's group `flotilla`.
const GUEST: u32 = 22002;
/// The user ID of an account that never gets a role.
const NOBODY: u32 = 65534;

/// A manager that runs inside a host, and so knows its accounts.
struct Manager<'a>(&'a Host);

impl<'a> Manager<'a> {
    fn start(host: &'a Host, other: &Host) -> Result<Self> {
        std::fs::copy(flotilla::binary()?, host.dir().join("flotilla"))?;
        let manager = Self(host);
        host.shell(&format!(
            "mkdir -p -m 755 {DIRECTORY}; cd {DIRECTORY}
             timeout 600 setpriv --regid {GUEST} --clear-groups {PROGRAM} serve --data data \
             --listen unix://{DIRECTORY}/f.sock --listen tcp://127.0.0.1:12375 \
             --dashboard {}:18443 --engine unix:///var/run/docker.sock --engine {} </dev/null >log 2>&1 &
             echo $! >pid",
host.address(), other.tcp()
        ))?;
        wait::until_true("both nodes", WAIT_TIMEOUT, || {
            Ok(manager.ok("node ls")?.matches("Ready").count() == 2)
        })?;
        Ok(manager)
    }

    fn ok(&self, line: &str) -> Result<String> {
        self.0.shell(&format!(
            "DOCKER_HOST=unix://{DIRECTORY}/f.sock {PROGRAM} {line}"
        ))
    }
}

impl Drop for Manager<'_> {
    fn drop(&mut self) {
        let stop = format!(
            "pid=$(cat {DIRECTORY}/pid); kill $pid; timeout 30 tail --pid $pid -f /dev/null; rm -rf {DIRECTORY} {PROGRAM}"
        );
        drop(self.0.shell(&stop));
    }
}

pub(super) fn sign_in(lab: &Lab) -> Result<()> {
    let host = lab.host(SSH);
    let manager = Manager::start(host, lab.host(PLAIN))?;
    let login = format!("guest@{}", host.address());
    let docker = Docker::new(&format!("ssh://{login}{DIRECTORY}/f.sock"))?;
    let run = |line: &str| -> Result<Output> {
        let mut shell = Command::new("sh");
        let line = format!("PATH={}:$PATH; {line}", lab.ssh()?.path().display());
        docker.point(shell.args(["-ec", &line]))?;
        docker.finish(&mut shell, b"")
    };
    let fails = |line: &str, expected: &str| {
        let error = run(line)?.error_text()?;
        ensure!(error.contains(expected), "{line}: {error}");
        Ok(())
    };
    let on_host = |endpoint: &str, line: &str| format!("ssh {login} docker -H {endpoint} {line}");
    let node_socket = format!("unix://{DIRECTORY}/f-{}.sock", host.name());

    // Until there is a user, every account is an admin.
    run("docker create --name of-admin --privileged busybox")?.ok()?;
    run(&on_host(&node_socket, "ps"))?.ok()?;
    let files = tempfile::tempdir()?;
    let curl = format!(
        "{0} -sSk --noproxy '*' -b {1}/cookies -c {1}/cookies",
        integration::install::curl()?.display(),
        files.path().display()
    );
    let link = run(&format!(
        "{} dashboard --link --role admin",
        flotilla::binary()?.display()
    ))?
    .ok()?;
    let link = link
        .split_whitespace()
        .find(|word| word.starts_with("https://"));
    let link = link.context("no link")?;
    let cookie = run(&format!("{curl} -X POST -o /dev/null -D - '{link}'"))?.ok()?;
    let path = cookie
        .split("; ")
        .find_map(|part| part.strip_prefix("Path="));
    let page = format!(
        "{curl} https://{}:18443{}containers",
        host.address(),
        path.context("no session")?
    );
    contains(&run(&page)?.ok()?, "of-admin")?;

    manager.ok("team create shop --allow image:busybox --default-memory 32m")?;
    // The account that adds the first user stays an admin, and all others are refused.
    let as_account = |uid: u32, endpoint: &str, line: &str| {
        host.shell(&format!(
            "DOCKER_HOST={endpoint} setpriv --reuid {uid} --regid {GUEST} --clear-groups {PROGRAM} {line} 2>&1 || true"
        ))
    };
    let (socket, loopback) = (
        format!("unix://{DIRECTORY}/f.sock"),
        "tcp://127.0.0.1:12375",
    );
    contains(&as_account(NOBODY, &socket, "node ls")?, "Ready")?;
    contains(
        &as_account(GUEST, &socket, "user add guest --role viewer")?,
        "your own account",
    )?;
    contains(
        &as_account(GUEST, &socket, "user add ann --role viewer --team none")?,
        "No such team",
    )?;
    contains(&as_account(NOBODY, loopback, "node ls")?, "Ready")?;
    let added = as_account(GUEST, loopback, "user add ann --role viewer")?;
    contains(&added, "your account guest was added as an admin")?;
    contains(&added, "ann (role viewer)")?;
    for endpoint in [&*socket, loopback] {
        contains(&as_account(GUEST, endpoint, "user ls")?, "ann")?;
        contains(&as_account(NOBODY, endpoint, "node ls")?, "has no role")?;
    }
    contains(&manager.ok("audit")?, "guest Role=admin")?;

    manager.ok("user add guest --role deployer --team shop")?;
    run("docker run -d --name web --stop-timeout 0 busybox sleep 600; docker exec web true")?
        .ok()?;
    contains(&run(&page)?.ok()?, "You are not signed in")?;
    let names = "ps -a --format {{.Names}}";
    for line in [
        format!("docker {names}"),
        on_host("tcp://127.0.0.1:12375", names),
    ] {
        let listed = run(&line)?.ok()?;
        ensure!(listed == "web", "{line}: {listed}");
    }
    let from_own_address = format!(
        "nsenter --net --target {} setpriv --reuid {GUEST} {} -sS --noproxy 127.0.0.1 --interface {} \
         http://127.0.0.1:12375/flotilla/v1/users",
        host.first_pid()?,
        integration::install::curl()?.display(),
        host.address()
    );
    let response = run(&from_own_address)?.ok()?;
    ensure!(
        response.contains("not allowed for the role deployer"),
        "{response}"
    );
    fails(
        "docker run --privileged busybox",
        "not allowed for team shop",
    )?;
    fails(
        &on_host(&node_socket, "ps"),
        "a node's socket is not allowed",
    )?;
    let for_containers = format!("unix://{DIRECTORY}/f-containers/docker.sock");
    fails(&on_host(&for_containers, "ps"), "permission denied")?;

    // `flotilla connect` signs in as the same user.
    let connect = Connect::over_ssh(&docker, lab)?;
    let motto = files.path().join("motto");
    std::fs::write(&motto, "from the laptop")?;
    let read = format!(
        "run --rm -v {}:/motto:ro busybox cat /motto",
        motto.display()
    );
    contains(&connect.run_with(&read, b"")?.ok()?, "from the laptop")?;
    let refused = connect.run_with("run --privileged busybox", b"")?;
    contains(&refused.error_text()?, "not allowed for team shop")?;
    drop(connect);

    let log = manager.ok("audit --user guest")?;
    ensure!(
        log.contains("deployer (shop)") && log.contains("container.create"),
        "{log}"
    );

    // A removed user is disconnected, and does not become an admin.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| run("docker exec web sh -c 'touch /begun; sleep 600'"));
        wait::until_true("the exec", WAIT_TIMEOUT, || {
            Ok(run("docker exec web ls /begun")?.ok().is_ok())
        })?;
        manager.ok("user rm guest")?;
        wait::until_true(
            "the exec to end",
            WAIT_TIMEOUT,
            || Ok(waiting.is_finished()),
        )
    })?;
    fails("docker ps", "the account guest has no role")?;

    // The session from before does not return with the rights.
    manager.ok("user add guest --role admin")?;
    run("docker ps")?.ok()?;
    contains(&run(&page)?.ok()?, "You are not signed in")
}

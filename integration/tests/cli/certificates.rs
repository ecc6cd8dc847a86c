//! Clients on other machines: they come in by TLS with a certificate, until it is revoked.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::Output;
use integration::harness::{Case, case};
use integration::images::noise;
use integration::lab::{Authority, Lab};
use integration::pool::Pool;
use integration::{flotilla, wire};
use tempfile::TempDir;

use crate::{SOON, contains};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_client_with_a_certificate_does_it_all", by_context),
        case("a_revoked_client_is_cut_off", revoked),
        case("a_client_without_a_certificate_stays_out", without),
        case("other_authorities_certificates_are_taken", own_files),
    ]
}

/// More than all buffers on the way can hold.
const MUCH: usize = 6 << 20;

/// A cluster whose manager listens for clients of other machines, with further arguments.
fn pool(lab: &Lab, arguments: &[&str]) -> Result<Pool> {
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let arguments: Vec<&str> = [listen.as_str()].iter().chain(arguments).copied().collect();
    Pool::of(&lab.endpoints()[..1], &arguments)
}

/// A person at another machine, with a folder and a shell.
struct Person<'a> {
    pool: &'a Pool,
    folder: TempDir,
}

impl<'a> Person<'a> {
    /// Makes a certificate, and runs the commands that are printed.
    fn with_certificate(pool: &'a Pool, name: &str) -> Result<Self> {
        let person = Self {
            pool,
            folder: TempDir::new()?,
        };
        let out = person.folder.path().join(name);
        let made = pool.flotilla(&format!("client-cert {name} --out {}", out.display()))?;
        let text = made.ok()?;
        let commands: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix("  "))
            .collect();
        ensure!(commands.len() == 2, "{text}");
        for command in commands {
            person.run(command, b"")?.ok()?;
        }
        Ok(person)
    }

    fn run(&self, line: &str, stdin: &[u8]) -> Result<Output> {
        let mut shell = Command::new("sh");
        self.pool.docker().point(&mut shell)?;
        let program = flotilla::binary()?;
        let program = program.parent().context("the program has no folder")?;
        let path = format!("PATH={}:$PATH; {line}", program.display());
        shell.args(["-c", &path]).current_dir(self.folder.path());
        self.pool.docker().finish(&mut shell, stdin)
    }

    fn docker(&self, line: &str) -> Result<Output> {
        self.run(&format!("docker --context flotilla {line}"), b"")
    }
}

fn by_context(lab: &Lab) -> Result<()> {
    let mut pool = pool(lab, &[])?;
    let alice = Person::with_certificate(&pool, "alice")?;
    let sum = |text: &str| text.split_whitespace().next().map(str::to_owned);
    // The end of the input reaches the container, and its answer comes back.
    let input = noise(MUCH);
    let far = "docker --context flotilla run --rm -i busybox md5sum";
    let far = alice.run(far, &input)?.ok()?;
    let near = alice.run("md5sum", &input)?.ok()?;
    ensure!(sum(&far) == sum(&near), "{far} {near}");
    let words = [
        "--context",
        "flotilla",
        "run",
        "--rm",
        "-it",
        "busybox",
        "sh",
    ];
    let mut terminal = pool.docker().on_terminal(&words)?;
    terminal.send("echo $((40 + 2))\n")?;
    terminal.expect("42", SOON)?;
    terminal.send("exit 3\n")?;
    ensure!(terminal.finish(SOON)?.code == 3);
    alice
        .run(
            "printf 'FROM busybox\\nRUN echo a > /a\\n' > Dockerfile",
            b"",
        )?
        .ok()?;
    alice.docker("build -q -t built .")?.ok()?;
    ensure!(alice.docker("run --rm built cat /a")?.ok()? == "a");
    let nodes = alice.run("flotilla --version && flotilla node ls -q -c flotilla", b"")?;
    contains(&nodes.ok()?, lab.host(0).name())?;
    // The certificate is good for the next manager too.
    let context = alice.folder;
    pool.manager.stop()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(1)?;
    drop(context);
    Ok(())
}

fn revoked(lab: &Lab) -> Result<()> {
    let pool = pool(lab, &[])?;
    let alice = Person::with_certificate(&pool, "alice")?;
    pool.ok("run -d --name=web busybox sleep 600")?;
    let shell = ["--context", "flotilla", "exec", "-it", "web", "sh"];
    let mut shell = pool.docker().on_terminal(&shell)?;
    shell.send("echo $((40 + 2))\n")?;
    shell.expect("42", SOON)?;
    let events = pool
        .docker()
        .on_terminal(&["--context", "flotilla", "events"])?;
    let table = pool.flotilla("client-cert ls")?.ok()?;
    contains(&table, "alice")?;
    contains(&table, "Valid until")?;
    ensure!(pool.flotilla("client-cert revoke alice")?.ok()? == "alice");
    // What was open ends at once.
    shell.finish(SOON)?;
    events.finish(SOON)?;
    contains(&alice.docker("ps")?.refusal()?, "revoked certificate")?;
    let flotilla = alice.run("flotilla node ls -c flotilla", b"")?.refusal()?;
    contains(&flotilla, "CertificateRevoked")?;
    contains(&pool.flotilla("client-cert ls")?.ok()?, "Revoked")?;
    let folder = alice.folder.path().join("ci");
    let made = format!("client-cert ci@build-1 --out {}", folder.display());
    pool.flotilla(&made)?.ok()?;
    ensure!(pool.flotilla("client-cert revoke ci@build-1")?.ok()? == "ci@build-1");
    let again = pool.flotilla("client-cert revoke alice")?.refusal()?;
    contains(&again, "No such certificate: alice")
}

/// The address at which clients of other machines are met. The cluster's `ca.pem` is in the folder then.
fn address(pool: &Pool, folder: &TempDir) -> Result<String> {
    let made = pool.flotilla(&format!("client-cert x --out {}", folder.path().display()))?;
    let made = made.ok()?;
    let address = made.split("host=tcp://").nth(1);
    let address = address.and_then(|rest| rest.split(',').next());
    Ok(format!("tcp://{}", address.context("no address")?))
}

fn without(lab: &Lab) -> Result<()> {
    let pool = pool(lab, &[])?;
    let own = TempDir::new()?;
    let address = address(&pool, &own)?;
    let answer = wire::ask(&address, "GET", "/version", b"")?;
    ensure!(answer.status == 400, "{answer:?}");
    contains(&answer.message()?, "`flotilla client-cert NAME`")?;
    let nobody = TempDir::new()?;
    let stranger = TempDir::new()?;
    Authority::new()?.write_client(stranger.path())?;
    let person = Person {
        pool: &pool,
        folder: nobody,
    };
    let ca = own.path().join("ca.pem");
    let ca = ca.display();
    let plain = person.run(&format!("docker -H {address} ps"), b"")?;
    contains(&plain.refusal()?, "client-cert")?;
    let bare = person.run(
        &format!("docker -H {address} --tlscacert {ca} --tlsverify ps"),
        b"",
    )?;
    contains(&bare.refusal()?, "certificate required")?;
    let files = stranger.path().display();
    let strange = format!(
        "docker -H {address} --tlsverify --tlscacert {ca} --tlscert {files}/cert.pem --tlskey {files}/key.pem ps"
    );
    contains(
        &person.run(&strange, b"")?.refusal()?,
        "unknown certificate authority",
    )
}

fn own_files(lab: &Lab) -> Result<()> {
    let (server, client) = (TempDir::new()?, TempDir::new()?);
    let names = [lab.gateway()];
    let authority = Authority::new()?;
    authority.write_server(server.path(), &[&names[0]])?;
    authority.write_client(client.path())?;
    let port = std::net::TcpListener::bind("127.0.0.1:0")?
        .local_addr()?
        .port();
    let listen = format!("--listen=tcp://{}:{port}", lab.gateway());
    let files = format!("--tls={}", server.path().display());
    let pool = Pool::of(&lab.endpoints()[..1], &[&listen, &files])?;
    let person = Person {
        pool: &pool,
        folder: TempDir::new()?,
    };
    let ps = format!(
        "DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={} docker -H tcp://{}:{port} ps",
        client.path().display(),
        lab.gateway()
    );
    person.run(&ps, b"")?.ok()?;
    let nodes = ps
        .replace("docker -H", "flotilla node ls -H")
        .replace(" ps", "");
    person.run(&nodes, b"")?.ok()?;
    let asked = pool.flotilla("client-cert alice")?.refusal()?;
    contains(&asked, "another authority (--tls)")?;
    // Renewed files count for the next connection.
    let other = Authority::new()?;
    other.write_server(server.path(), &[&names[0]])?;
    person.run(&ps, b"")?.refusal()?;
    other.write_client(client.path())?;
    person.run(&ps, b"")?.ok().map(drop)
}

//! Remote clients authenticate with a TLS certificate until it is revoked.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::Output;
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::images::noise;
use integration::lab::{Authority, Lab};
use integration::{flotilla, wire};
use tempfile::TempDir;

use crate::cli::{WAIT_TIMEOUT, contains};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_client_certificate_grants_full_access", by_context),
        case("a_revoked_client_is_cut_off", revoked),
        case("a_client_without_a_certificate_is_rejected", without),
        case("certificates_from_an_external_ca_are_accepted", own_files),
    ]
}

/// Larger than all buffers along the path combined.
const PAYLOAD_BYTES: usize = 6 << 20;

/// Starts a cluster whose manager accepts remote clients, with extra arguments.
fn cluster(lab: &Lab, arguments: &[&str]) -> Result<Cluster> {
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let arguments: Vec<&str> = [listen.as_str()].iter().chain(arguments).copied().collect();
    Cluster::of(&lab.endpoints()[..1], &arguments)
}

/// A user on another machine, with a directory and a shell.
struct RemoteUser<'a> {
    cluster: &'a Cluster,
    dir: TempDir,
}

impl<'a> RemoteUser<'a> {
    /// Issues a certificate and runs the printed setup commands.
    fn with_certificate(cluster: &'a Cluster, name: &str) -> Result<Self> {
        let user = Self {
            cluster,
            dir: TempDir::new()?,
        };
        let out = user.dir.path().join(name);
        let created = cluster.flotilla(&format!(
            "client-cert {name} --role admin --out {}",
            out.display()
        ))?;
        let text = created.ok()?;
        let commands: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix("  "))
            .collect();
        ensure!(commands.len() == 2, "{text}");
        for command in commands {
            user.run(command, b"")?.ok()?;
        }
        Ok(user)
    }

    fn run(&self, line: &str, stdin: &[u8]) -> Result<Output> {
        let mut shell = Command::new("sh");
        self.cluster.docker().point(&mut shell)?;
        let program = flotilla::binary()?;
        let program = program.parent().context("the program has no directory")?;
        let path = format!("PATH={}:$PATH; {line}", program.display());
        shell.args(["-c", &path]).current_dir(self.dir.path());
        self.cluster.docker().finish(&mut shell, stdin)
    }

    fn docker(&self, line: &str) -> Result<Output> {
        self.run(&format!("docker --context flotilla {line}"), b"")
    }
}

fn by_context(lab: &Lab) -> Result<()> {
    let mut cluster = cluster(lab, &[])?;
    let alice = RemoteUser::with_certificate(&cluster, "alice")?;
    let sum = |text: &str| text.split_whitespace().next().map(str::to_owned);
    // EOF on stdin reaches the container, and its output is returned.
    let input = noise(PAYLOAD_BYTES);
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
    let mut terminal = cluster.docker().on_terminal(&words)?;
    terminal.send("echo $((40 + 2))\n")?;
    terminal.expect("42", WAIT_TIMEOUT)?;
    terminal.send("exit 3\n")?;
    ensure!(terminal.finish(WAIT_TIMEOUT)?.code == 3);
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
    // The certificate stays valid after a manager restart.
    let context = alice.dir;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(1)?;
    drop(context);
    Ok(())
}

fn revoked(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, &[])?;
    let alice = RemoteUser::with_certificate(&cluster, "alice")?;
    cluster.ok("run -d --name=web busybox sleep 600")?;
    let shell = ["--context", "flotilla", "exec", "-it", "web", "sh"];
    let mut shell = cluster.docker().on_terminal(&shell)?;
    shell.send("echo $((40 + 2))\n")?;
    shell.expect("42", WAIT_TIMEOUT)?;
    let events = cluster
        .docker()
        .on_terminal(&["--context", "flotilla", "events"])?;
    let table = cluster.flotilla("client-cert ls")?.ok()?;
    contains(&table, "alice")?;
    contains(&table, "Valid until")?;
    ensure!(cluster.flotilla("client-cert revoke alice")?.ok()? == "alice");
    // Open streams are closed immediately.
    shell.finish(WAIT_TIMEOUT)?;
    events.finish(WAIT_TIMEOUT)?;
    contains(&alice.docker("ps")?.error_text()?, "revoked certificate")?;
    let flotilla = alice
        .run("flotilla node ls -c flotilla", b"")?
        .error_text()?;
    contains(&flotilla, "CertificateRevoked")?;
    contains(&cluster.flotilla("client-cert ls")?.ok()?, "Revoked")?;
    let dir = alice.dir.path().join("ci");
    let created = format!(
        "client-cert ci@build-1 --role admin --out {}",
        dir.display()
    );
    cluster.flotilla(&created)?.ok()?;
    ensure!(cluster.flotilla("client-cert revoke ci@build-1")?.ok()? == "ci@build-1");
    let again = cluster.flotilla("client-cert revoke alice")?.error_text()?;
    contains(&again, "No such certificate: alice")
}

/// Returns the listen address for remote clients, and writes the cluster's `ca.pem` to the directory.
fn address(cluster: &Cluster, dir: &TempDir) -> Result<String> {
    let created = cluster.flotilla(&format!(
        "client-cert x --role admin --out {}",
        dir.path().display()
    ))?;
    let created = created.ok()?;
    let address = created.split("host=tcp://").nth(1);
    let address = address.and_then(|rest| rest.split(',').next());
    Ok(format!("tcp://{}", address.context("no address")?))
}

fn without(lab: &Lab) -> Result<()> {
    let cluster = cluster(lab, &[])?;
    let own = TempDir::new()?;
    let address = address(&cluster, &own)?;
    let response = wire::call(&address, "GET", "/version", b"")?;
    ensure!(response.status == 400, "{response:?}");
    contains(
        &response.message()?,
        "`flotilla client-cert NAME --role ROLE`",
    )?;
    let nobody = TempDir::new()?;
    let untrusted = TempDir::new()?;
    Authority::new()?.write_client(untrusted.path())?;
    let user = RemoteUser {
        cluster: &cluster,
        dir: nobody,
    };
    let ca = own.path().join("ca.pem");
    let ca = ca.display();
    let plain = user.run(&format!("docker -H {address} ps"), b"")?;
    contains(&plain.error_text()?, "client-cert")?;
    let bare = user.run(
        &format!("docker -H {address} --tlscacert {ca} --tlsverify ps"),
        b"",
    )?;
    contains(&bare.error_text()?, "certificate required")?;
    let files = untrusted.path().display();
    let strange = format!(
        "docker -H {address} --tlsverify --tlscacert {ca} --tlscert {files}/cert.pem --tlskey {files}/key.pem ps"
    );
    contains(
        &user.run(&strange, b"")?.error_text()?,
        "unknown certificate authority",
    )
}

fn own_files(lab: &Lab) -> Result<()> {
    let server = TempDir::new()?;
    let client = TempDir::new()?;
    let names = [lab.gateway()];
    let authority = Authority::new()?;
    authority.write_server(server.path(), &[&names[0]])?;
    authority.write_client(client.path())?;
    let port = std::net::TcpListener::bind("127.0.0.1:0")?
        .local_addr()?
        .port();
    let listen = format!("--listen=tcp://{}:{port}", lab.gateway());
    let files = format!("--tls={}", server.path().display());
    let cluster = Cluster::of(&lab.endpoints()[..1], &[&listen, &files])?;
    let user = RemoteUser {
        cluster: &cluster,
        dir: TempDir::new()?,
    };
    let ps = format!(
        "DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={} docker -H tcp://{}:{port} ps",
        client.path().display(),
        lab.gateway()
    );
    user.run(&ps, b"")?.ok()?;
    let nodes = ps
        .replace("docker -H", "flotilla node ls -H")
        .replace(" ps", "");
    user.run(&nodes, b"")?.ok()?;
    let message = cluster
        .flotilla("client-cert alice --role admin")?
        .error_text()?;
    contains(&message, "external CA for client certificates (--tls)")?;
    // Renewed files apply to the next connection.
    let other = Authority::new()?;
    other.write_server(server.path(), &[&names[0]])?;
    user.run(&ps, b"")?.error_text()?;
    other.write_client(client.path())?;
    user.run(&ps, b"")?.ok().map(drop)
}

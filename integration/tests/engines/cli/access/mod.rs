//! Roles, teams and the audit log, through TLS and the stock clients.

mod audit;
mod builds;
mod dedication;
mod hidden;
mod hosts;
mod owners;
mod revisions;
mod roles;
mod sockets;
mod teams;

use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::client::{Docker, Output};
use integration::cluster::Cluster;
use integration::harness::Case;
use integration::lab::Lab;
use integration::{flotilla, install};
use tempfile::TempDir;

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    [
        audit::cases(),
        builds::cases(),
        dedication::cases(),
        hidden::cases(),
        hosts::cases(),
        owners::cases(),
        revisions::cases(),
        roles::cases(),
        sockets::cases(),
        teams::cases(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Starts a cluster of the lab's first hosts that accepts remote clients and has services.
fn cluster(lab: &Lab, nodes: usize) -> Result<Cluster> {
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let cluster = Cluster::of(&lab.endpoints()[..nodes], &[&listen])?;
    cluster.ok("swarm init")?;
    Ok(cluster)
}

/// A client with a certificate, a directory and a shell.
struct User {
    docker: Docker,
    dir: TempDir,
    /// The manager's `HOST:PORT`.
    address: String,
}

impl User {
    /// Issues a certificate. `options` are those of `flotilla client-cert`.
    fn of(cluster: &Cluster, options: &str) -> Result<Self> {
        Self::issued_by(|line| cluster.flotilla(line), options)
    }

    fn issued_by(flotilla: impl Fn(&str) -> Result<Output>, options: &str) -> Result<Self> {
        let dir = TempDir::new()?;
        let printed = flotilla(&format!(
            "client-cert {options} --out {}/tls",
            dir.path().display()
        ))?
        .ok()?;
        let address = printed
            .split_once("host=tcp://")
            .and_then(|it| it.1.split(',').next());
        let address = address.context("no address")?.to_owned();
        Ok(Self {
            docker: Docker::new(&format!("tcp://{address}"))?,
            dir,
            address,
        })
    }

    /// Creates a team that may use the lab's image, and a deployer `TEAM-ci`.
    fn deployer(cluster: &Cluster, team: &str, options: &str) -> Result<Self> {
        cluster
            .flotilla(&format!(
                "team create {team} --allow image:busybox {options}"
            ))?
            .ok()?;
        Self::of(cluster, &format!("{team}-ci --role deployer --team {team}"))
    }

    /// Makes a program a client with this certificate.
    fn point(&self, program: &mut Command) -> Result<()> {
        self.docker.point(program)?;
        program
            .env("DOCKER_HOST", format!("tcp://{}", self.address))
            .env("DOCKER_TLS_VERIFY", "1");
        program
            .env("DOCKER_CERT_PATH", self.dir.path().join("tls"))
            .current_dir(self.dir.path());
        Ok(())
    }

    /// Runs a line of the shell, which has `docker` and `flotilla`.
    fn run(&self, line: &str) -> Result<Output> {
        let program = flotilla::binary()?;
        let line = format!(
            "PATH={}:$PATH; {line}",
            program.parent().context("no directory")?.display()
        );
        let mut shell = Command::new("sh");
        self.point(shell.args(["-ec", &line]))?;
        self.docker.finish(&mut shell, b"")
    }

    fn ok(&self, line: &str) -> Result<String> {
        self.run(line)?.ok()
    }

    fn prints(&self, line: &str, expected: &str) -> Result<()> {
        let printed = self.ok(line)?;
        ensure!(
            printed == expected,
            "`{line}` printed {printed:?}, not {expected:?}"
        );
        Ok(())
    }

    fn fails(&self, line: &str, error: &str) -> Result<()> {
        contains(&self.run(line)?.error_text()?, error).with_context(|| line.to_owned())
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.dir.path().join(name), text)?)
    }

    /// Sends a request such as `GET /info`, and returns the status and the body.
    fn call(&self, request: &str, body: &str) -> Result<(u16, String)> {
        self.call_as("application/json", request, body)
    }

    fn call_as(&self, content_type: &str, request: &str, body: &str) -> Result<(u16, String)> {
        let (method, path) = request.split_once(' ').context("no path")?;
        let mut curl = Command::new(install::curl()?);
        curl.args("-sSg --noproxy * --cacert tls/ca.pem --cert tls/cert.pem --key tls/key.pem -w \n%{http_code}".split(' '));
        curl.args([
            "-X",
            method,
            "-H",
            &format!("Content-Type: {content_type}"),
            "--data-binary",
            body,
        ]);
        curl.arg(format!("https://{}{path}", self.address))
            .current_dir(self.dir.path());
        let printed = self.docker.finish(&mut curl, b"")?.ok()?;
        let (body, status) = printed.rsplit_once('\n').unwrap_or(("", &printed));
        Ok((status.parse()?, body.to_owned()))
    }

    /// Fails unless a request gets this status, with these words.
    fn gets(&self, request: &str, body: &str, status: u16, words: &str) -> Result<()> {
        let response = self.call(request, body)?;
        ensure!(
            response.0 == status && response.1.contains(words),
            "{request} {body}: {response:?} is not {status} {words}"
        );
        Ok(())
    }
}

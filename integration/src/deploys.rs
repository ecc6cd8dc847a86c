//! A web application that Compose deploys again and again, and steady clients for it.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::client::{Docker, Output};
use crate::cluster::words;
use crate::wait;

/// Timeout for a command, and for the rollback of a deploy whose client was killed.
pub const TIMEOUT: Duration = Duration::from_secs(150);
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// Serves its version, after a second of start-up. The versions `crash…` and `sick…` are broken.
const WEB: &str = r#"
services:
  web:
    image: busybox
    restart: always
    stop_signal: SIGKILL
    expose: [3000]
    environment: [VERSION]
    deploy: {replicas: "${REPLICAS}"}
    command:
      - sh
      - -c
      - |
        echo "starting $$VERSION"
        mkdir -p /www/cgi-bin && cd /www && echo $$VERSION >index.html
        printf '#!/bin/sh\nread order\nsleep 1\necho Content-Type: text/plain\necho\ncat /www/index.html\n' >cgi-bin/order
        chmod +x cgi-bin/order
        sleep 1
        case $$VERSION in crash*) exit 3 ;; sick*) ;; *) touch up ;; esac
        exec httpd -f -p 3000
    healthcheck: {test: [CMD, wget, -qO-, "127.0.0.1:3000/up"], interval: 2s, retries: 4}
    labels:
      com.flotilla.route: shop.test
"#;

/// The Compose project `shop`. Its service `web` has the route `shop.test`.
#[derive(Debug)]
pub struct Shop {
    docker: Docker,
    dir: TempDir,
    replicas: usize,
}

/// What clients have experienced.
#[derive(Debug, Default)]
pub struct Served {
    /// The number of requests.
    pub requests: usize,
    /// The errors of those that failed.
    pub failures: Vec<String>,
    /// The versions that responded.
    pub versions: BTreeSet<String>,
}

impl Shop {
    /// Writes the project's files. `overrides` is a Compose file that adds to them.
    pub fn new(docker: &Docker, replicas: usize, overrides: &str) -> Result<Self> {
        let shop = Self {
            docker: docker.clone().timeout(TIMEOUT),
            dir: tempfile::tempdir()?,
            replicas,
        };
        shop.write("compose.yaml", WEB)?;
        shop.write("compose.override.yaml", overrides)?;
        Ok(shop)
    }

    /// Writes a file of the project.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.dir.path().join(name), text)?)
    }

    /// Runs `docker compose <line>` for a version.
    pub fn run(&self, version: &str, line: &str) -> Result<Output> {
        self.docker.finish(&mut self.command(version, line)?, b"")
    }

    /// Deploys a version, and checks that all containers have that version when `up` ends. Waits until the old ones are gone.
    pub fn deploy(&self, version: &str) -> Result<Output> {
        let output = self.run(version, "up -d --wait")?;
        ensure!(output.code == 0, "{output:?}");
        self.check_replaced(version)
            .with_context(|| format!("after {output:?}"))?;
        Ok(output)
    }

    fn check_replaced(&self, version: &str) -> Result<()> {
        let mut found = self.containers()?;
        found.retain(|line| !line.contains(".old-"));
        let running = self.version_of(&found)?;
        ensure!(running == version, "{running} runs");
        self.settled_version().map(drop)
    }

    /// Deploys a broken version, and checks that `up` fails and changes nothing. Returns its error output.
    pub fn deploy_broken(&self, version: &str) -> Result<String> {
        let before = self.containers()?;
        let output = self.run(version, "up -d")?;
        ensure!(
            output.code == 1 && output.stderr.contains("rolled back"),
            "{output:?}"
        );
        let after = self.containers()?;
        ensure!(after == before, "{before:?} became {after:?}");
        Ok(output.stderr)
    }

    /// Runs `flotilla rollback shop <arguments>` away from the project's files, and checks that this version then runs.
    pub fn roll_back(&self, arguments: &str, version: &str) -> Result<String> {
        let line = format!("rollback shop {arguments}");
        let output = self.docker.flotilla_in("/".as_ref(), &line)?.ok()?;
        self.check_replaced(version)
            .with_context(|| format!("after {output}"))?;
        Ok(output)
    }

    /// Starts `up`, and kills it when `wait` returns.
    pub fn kill_up(&self, version: &str, wait: impl FnOnce() -> Result<()>) -> Result<()> {
        kill_after(&mut self.command(version, "up -d")?, wait)
    }

    /// Waits until one version is whole, and returns it.
    pub fn settled_version(&self) -> Result<String> {
        wait::until("one whole version", TIMEOUT, || {
            self.version_of(&self.containers()?).map(Some)
        })
    }

    /// Returns the name, state and ID of each container of `web`, also those that Compose does not see.
    pub fn containers(&self) -> Result<BTreeSet<String>> {
        let listed =
            self.docker("ps -a --filter name=shop-web --format '{{.Names}} {{.State}} {{.ID}}'")?;
        Ok(listed.lines().map(str::to_owned).collect())
    }

    /// Returns the version of `web`. Fails unless exactly its replicas were found, and all run that version.
    fn version_of(&self, found: &BTreeSet<String>) -> Result<String> {
        let names = Vec::from_iter((1..=self.replicas).map(|number| format!("shop-web-{number}")));
        let runs = |name: &String| {
            found
                .iter()
                .any(|line| line.contains(&format!("{name} running")))
        };
        ensure!(
            found.len() == names.len() && names.iter().all(runs),
            "{found:?}"
        );
        let variables = self.docker(&format!(
            "inspect -f '{{{{join .Config.Env \" \"}}}}' {}",
            names.join(" ")
        ))?;
        let versions = variables
            .split_whitespace()
            .filter_map(|variable| variable.strip_prefix("VERSION="));
        let versions = BTreeSet::from_iter(versions);
        ensure!(versions.len() == 1, "the versions are {versions:?}");
        Ok(versions.into_iter().collect())
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.docker
            .finish(self.docker.command()?.args(words(line)), b"")?
            .ok()
    }

    fn command(&self, version: &str, line: &str) -> Result<Command> {
        let mut command = self.docker.command()?;
        command
            .current_dir(&self.dir)
            .env("VERSION", version)
            .env("REPLICAS", self.replicas.to_string());
        command.args(["compose", "-p", "shop"]).args(words(line));
        Ok(command)
    }
}

/// Starts a Compose command, and kills it when `wait` returns.
pub fn kill_after(command: &mut Command, wait: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut client = command
        .process_group(0)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let waited = wait();
    // Compose is a child process of the CLI. Both may have ended already.
    let _ = kill_process_group(Pid::from_child(&client), Signal::KILL);
    client.wait()?;
    waited
}

/// Sends requests to port 80 of these hosts during `work`. Some take a second and have a body, so the ingress cannot repeat them.
pub fn under_load<'a>(hosts: &[&'a str], work: impl FnOnce() -> Result<()>) -> Result<Served> {
    const REQUESTS: [&str; 2] = [
        "GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n",
        "POST /cgi-bin/order HTTP/1.0\r\nHost: shop.test\r\nContent-Length: 2\r\n\r\n1\n",
    ];
    for host in hosts {
        wait::until(&format!("the shop at {host}"), TIMEOUT, || {
            send(host, REQUESTS[0]).map(Some)
        })?;
    }
    let client = |host: &'a str, request: &'a str| {
        move || send(host, request).with_context(|| format!("{request:.4} at {host}"))
    };
    with_clients(
        hosts
            .iter()
            .flat_map(|host| REQUESTS.map(|request| client(host, request))),
        work,
    )
}

/// Repeats each of these requests during `work`. A request returns the version that has responded.
pub fn with_clients(
    requests: impl IntoIterator<Item = impl Fn() -> Result<String> + Send>,
    work: impl FnOnce() -> Result<()>,
) -> Result<Served> {
    thread::scope(|scope| {
        let mut running = Vec::new();
        let mut clients = Vec::new();
        for request in requests {
            let (is_running, ended) = mpsc::sync_channel::<()>(0);
            running.push(is_running);
            clients.push(scope.spawn(move || {
                let mut responses = Vec::new();
                while ended.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    responses.push(request());
                }
                responses
            }));
        }
        let outcome = work();
        drop(running);
        let mut served = Served::default();
        for client in clients {
            for response in client.join().map_err(|_| anyhow!("a client panicked"))? {
                served.requests += 1;
                match response {
                    Ok(version) => drop(served.versions.insert(version)),
                    Err(error) => served.failures.push(format!("{error:#}")),
                }
            }
        }
        outcome.map(|()| served)
    })
}

fn send(host: &str, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect((host, 80))?;
    stream.set_read_timeout(Some(Duration::from_secs(40)))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (headers, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    ensure!(
        headers.contains(" 200 ") && body.ends_with('\n'),
        "{response:?}"
    );
    Ok(body.trim().to_owned())
}

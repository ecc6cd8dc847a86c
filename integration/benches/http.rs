//! Compares HTTP mode with an nginx proxy in alternating rounds, with the same three tasks, headers and wrk load.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Table, quantile, time};
use integration::cluster::Cluster;
use integration::companion::Companion;
use integration::lab::Lab;
use integration::{http, images, install, wait};

/// Number of measured rounds, after one warm-up round.
const ROUNDS: usize = 7;
const LOAD: [&str; 3] = ["--threads=1", "--connections=32", "--duration=2s"];
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A wrk script that prints requests per second, the 99th percentile in seconds, and failures.
const REPORT: &str = "
function done(all, latency)
  local e = all.errors
  print(all.requests / all.duration * 1e6, latency:percentile(99) / 1e6, e.connect + e.read + e.write + e.status + e.timeout)
end";

const NGINX: &str = "
daemon off; worker_processes auto; pid pid;
events { worker_connections 1024; }
http {
    access_log off; keepalive_requests 1000000;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    upstream tasks { SERVERS keepalive 256; keepalive_requests 1000000; }
    server {
        listen 127.0.0.1:PORT reuseport;
        location / {
            proxy_pass http://tasks;
            proxy_http_version 1.1;
            proxy_set_header Connection '';
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header X-Forwarded-Proto $scheme;
        }
    }
}";

/// One run of wrk.
struct Run {
    rate: f64,
    p99: f64,
    failed: f64,
}

fn main() -> ExitCode {
    bench::in_lab(1, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let (cluster, dir, actual) = (Cluster::over(lab)?, tempfile::tempdir()?, free_port()?);
    cluster.ok("swarm init")?;
    cluster.ok(&format!("service create -d --no-resolve-image --replicas 3 -l com.flotilla.http=true -p {actual}:80 nginx"))?;
    cluster.wait_for_output("service ls --format {{.Replicas}}", "3/3", WAIT_TIMEOUT)?;
    let ports = [free_port()?, actual];
    let _nginx = nginx(&cluster, dir.path(), ports[0])?;
    for address in ports.map(|port| format!("tcp://127.0.0.1:{port}")) {
        wait::until_true(&address, WAIT_TIMEOUT, || {
            Ok(http::get(&address, "/", WAIT_TIMEOUT)?.status == 200)
        })?;
    }
    let script = dir.path().join("report.lua");
    fs::write(&script, REPORT)?;
    let rounds = (0..=ROUNDS).map(|_| Ok([load(&script, ports[0])?, load(&script, ports[1])?]));
    report(table, &rounds.collect::<Result<Vec<_>>>()?[1..]);
    Ok(())
}

fn report(table: &mut Table, rounds: &[[Run; 2]]) {
    let both = |at: f64, of: fn(&Run) -> f64| {
        [0_usize, 1].map(|side| {
            quantile(
                &mut Vec::from_iter(rounds.iter().map(|round| of(&round[side]))),
                at,
            )
        })
    };
    let whole = |number: f64| format!("{number:.0}");
    table.part(
        "32 kept-alive connections, median",
        ["nginx", "the manager", "ratio"],
    );
    let [its, actual] = both(0.5, |run| run.rate);
    table.at_least(
        "requests a second",
        &whole(its),
        &whole(actual),
        actual / its,
        0.8,
    );
    let [its, actual] = both(0.5, |run| run.p99);
    table.at_most(
        "99th percentile",
        &time(its),
        &time(actual),
        actual / its,
        1.5,
    );
    let [its, actual] = both(1.0, |run| run.failed);
    table.at_most(
        "failed, in the worst round",
        &whole(its),
        &whole(actual),
        actual,
        0.0,
    );
}

/// Starts nginx as a proxy for all tasks.
fn nginx(cluster: &Cluster, dir: &Path, port: u16) -> Result<Companion> {
    let mut servers = String::new();
    for task in cluster.ok("ps -q")?.lines() {
        let shown = cluster.ok(&format!("port {task} 80"))?;
        servers += &format!(
            "server {}; ",
            shown.lines().next().context("a task has no port")?
        );
    }
    fs::write(
        dir.join("nginx.conf"),
        NGINX
            .replace("SERVERS", &servers)
            .replace("PORT", &port.to_string()),
    )?;
    let mut nginx = Command::new(install::nginx()?.join("usr/sbin/nginx"));
    nginx.args(["-c", "nginx.conf", "-p"]).arg(dir);
    Companion::start(&nginx, &dir.join("log"))
}

fn load(script: &Path, port: u16) -> Result<Run> {
    let mut wrk = Command::new(install::wrk()?);
    wrk.args(LOAD).arg("--script").arg(script);
    let output = wrk.arg(format!("http://127.0.0.1:{port}/")).output()?;
    ensure!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout)?;
    let mut metrics = text.lines().last().unwrap_or_default().split_whitespace();
    let mut next = || {
        metrics
            .next()
            .and_then(|it| it.parse::<f64>().ok())
            .with_context(|| format!("wrk said {text}"))
    };
    Ok(Run {
        rate: next()?,
        p99: next()?,
        failed: next()?,
    })
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("0.0.0.0:0")?.local_addr()?.port())
}

//! HTTP mode beside nginx as a proxy: the same three tasks, the same headers, and the same load from wrk, in turns.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Table, quantile, time};
use integration::companion::Companion;
use integration::lab::Lab;
use integration::pool::Pool;
use integration::{http, images, install, wait};

/// Rounds that count. One more warms up.
const ROUNDS: usize = 7;
const LOAD: [&str; 3] = ["--threads=1", "--connections=32", "--duration=2s"];
const SOON: Duration = Duration::from_secs(60);

/// Has wrk end with a line of requests per second, the 99th percentile in seconds, and failures.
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
    let (pool, folder, ours) = (Pool::over(lab)?, tempfile::tempdir()?, free_port()?);
    pool.ok("swarm init")?;
    pool.ok(&format!("service create -d --no-resolve-image --replicas 3 -l com.flotilla.http=true -p {ours}:80 nginx"))?;
    pool.comes_to_say("service ls --format {{.Replicas}}", "3/3", SOON)?;
    let ports = [free_port()?, ours];
    let _nginx = nginx(&pool, folder.path(), ports[0])?;
    for address in ports.map(|port| format!("tcp://127.0.0.1:{port}")) {
        wait::until_true(&address, SOON, || {
            Ok(http::get(&address, "/", SOON)?.status == 200)
        })?;
    }
    let script = folder.path().join("report.lua");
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
    let [its, ours] = both(0.5, |run| run.rate);
    table.at_least(
        "requests a second",
        &whole(its),
        &whole(ours),
        ours / its,
        0.8,
    );
    let [its, ours] = both(0.5, |run| run.p99);
    table.at_most("99th percentile", &time(its), &time(ours), ours / its, 1.5);
    let [its, ours] = both(1.0, |run| run.failed);
    table.at_most(
        "failed, in the worst round",
        &whole(its),
        &whole(ours),
        ours,
        0.0,
    );
}

/// Starts nginx as a proxy for all tasks.
fn nginx(pool: &Pool, folder: &Path, port: u16) -> Result<Companion> {
    let mut servers = String::new();
    for task in pool.ok("ps -q")?.lines() {
        let shown = pool.ok(&format!("port {task} 80"))?;
        servers += &format!(
            "server {}; ",
            shown.lines().next().context("a task has no port")?
        );
    }
    fs::write(
        folder.join("nginx.conf"),
        NGINX
            .replace("SERVERS", &servers)
            .replace("PORT", &port.to_string()),
    )?;
    let mut nginx = Command::new(install::nginx()?.join("usr/sbin/nginx"));
    nginx.args(["-c", "nginx.conf", "-p"]).arg(folder);
    Companion::start(&nginx, &folder.join("log"))
}

fn load(script: &Path, port: u16) -> Result<Run> {
    let mut wrk = Command::new(install::wrk()?);
    wrk.args(LOAD).arg("--script").arg(script);
    let output = wrk.arg(format!("http://127.0.0.1:{port}/")).output()?;
    ensure!(output.status.success(), "{output:?}");
    let said = String::from_utf8(output.stdout)?;
    let mut figures = said.lines().last().unwrap_or_default().split_whitespace();
    let mut next = || {
        figures
            .next()
            .and_then(|it| it.parse::<f64>().ok())
            .with_context(|| format!("wrk said {said}"))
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

//! HTTP load from wrk, and an nginx proxy as its baseline.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::companion::Companion;
use crate::install;

/// A wrk script that prints requests per second, the 99th percentile in seconds, failures and requests.
const REPORT: &str = "
function done(all, latency)
  local e = all.errors
  print(all.requests / all.duration * 1e6, latency:percentile(99) / 1e6, e.connect + e.read + e.write + e.status + e.timeout, all.requests)
end";

const NGINX: &str = "
daemon off; worker_processes auto; pid pid;
events { worker_connections 1024; }
http {
    access_log off; keepalive_requests 1000000;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    upstream tasks { SERVERS keepalive 256; keepalive_requests 1000000; }
    server {
        listen ADDRESS reuseport;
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
#[derive(Debug)]
pub struct Run {
    /// Requests per second.
    pub rate: f64,
    /// The 99th percentile of the latency, in seconds.
    pub p99: f64,
    /// The number of failed requests.
    pub failed: f64,
    /// The number of completed requests.
    pub requests: f64,
}

/// Starts nginx as a proxy for all tasks.
pub fn nginx(cluster: &Cluster, dir: &Path, address: &str) -> Result<Companion> {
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
            .replace("ADDRESS", address),
    )?;
    let mut nginx = Command::new(install::nginx()?.join("usr/sbin/nginx"));
    nginx.args(["-c", "nginx.conf", "-p"]).arg(dir);
    Companion::start(&nginx, &dir.join("log"))
}

/// Runs wrk against `HOST:PORT` with these options.
pub fn load(address: &str, options: &[&str]) -> Result<Run> {
    let script = tempfile::NamedTempFile::new()?;
    fs::write(&script, REPORT)?;
    let mut wrk = Command::new(install::wrk()?);
    wrk.args(options).arg("--script").arg(script.path());
    let output = wrk.arg(format!("http://{address}/")).output()?;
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
        requests: next()?,
    })
}

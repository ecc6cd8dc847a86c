//! Clients that speak HTTP/2 and gRPC directly on the API socket. buildx's `remote` driver is one.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::images::noise;
use integration::install;
use integration::lab::Lab;
use tempfile::TempDir;

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case(
            "http2_with_prior_knowledge_serves_the_api_and_builds",
            prior_knowledge,
        ),
        case("http2_under_tls_serves_the_api_and_builds", under_tls),
    ]
}

fn curl(cluster: &Cluster, arguments: &str) -> Result<String> {
    let mut curl = Command::new(install::curl()?);
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "-w",
        " HTTP/%{http_version} %{http_code}",
    ]);
    cluster
        .docker()
        .finish(curl.args(arguments.split(' ')), b"")?
        .ok()
}

/// Builds through a gRPC connection to `endpoint`, with a context that is larger than the flow-control windows.
fn builds(cluster: &Cluster, endpoint: &str) -> Result<()> {
    let dir = TempDir::new()?;
    let context = dir.path().join("context");
    let out = dir.path().join("out");
    let data = noise(6 << 20);
    fs::create_dir(&context)?;
    fs::write(context.join("data"), &data)?;
    fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY data /\n")?;
    cluster.ok(&format!(
        "buildx create --name direct --driver remote {endpoint}"
    ))?;
    let build = format!("buildx build --builder direct {}", context.display());
    cluster.ok(&format!(
        "{build} --output type=local,dest={}",
        out.display()
    ))?;
    ensure!(fs::read(out.join("data"))? == data, "the file has changed");
    cluster.ok(&format!("{build} --output type=moby,name=direct:1"))?;
    cluster.ok("create direct:1 true")?;
    // The reason for a failure is in the trailers.
    cluster.assert_error(&format!("{build} --target nowhere"), "nowhere")
}

fn prior_knowledge(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let url = cluster.manager.tcp().replace("tcp://", "http://");
    let request = |arguments: &str| {
        curl(
            &cluster,
            &format!("--http2-prior-knowledge {url}{arguments}"),
        )
    };
    let create =
        r#"/containers/create?name=web -H Content-Type:application/json -d {"Image":"busybox"}"#;
    contains(&request(create)?, "HTTP/2 201")?;
    // This one is passed to an engine, by HTTP/1.1.
    contains(&request("/containers/web/changes")?, "HTTP/2 200")?;
    contains(&request("/_ping -H Host:rebound.example")?, "HTTP/2 403")?;
    builds(&cluster, &cluster.manager.unix())
}

fn under_tls(lab: &Lab) -> Result<()> {
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let cluster = Cluster::of(&lab.endpoints()[..1], &[&listen])?;
    let dir = TempDir::new()?;
    let files = dir.path().join("alice");
    let files = files.display();
    let advice = cluster
        .flotilla(&format!("client-cert alice --role admin --out {files}"))?
        .ok()?;
    let (_, address) = advice.split_once("tcp://").context("no address")?;
    let address = address.split(',').next().context("no address")?;
    let tls = format!("--cacert {files}/ca.pem --cert {files}/cert.pem --key {files}/key.pem");
    let ping = |version: &str| {
        curl(
            &cluster,
            &format!("{version} {tls} https://{address}/_ping"),
        )
    };
    contains(&ping("--http2")?, "OK HTTP/2 200")?;
    contains(&ping("--http1.1")?, "OK HTTP/1.1 200")?;
    let options = format!("cacert={files}/ca.pem,cert={files}/cert.pem,key={files}/key.pem");
    builds(&cluster, &format!("--driver-opt {options} tcp://{address}"))
}

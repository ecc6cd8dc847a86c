//! Very old clients: streams without upgrade headers, pings by GET, and the oldest API version.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;
use integration::wire::{Wire, frames};

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("attach_works_without_upgrade_headers", attach),
        case("exec_works_without_upgrade_headers", exec),
        case("the_oldest_version_is_served", oldest),
        case(
            "pings_versions_and_errors_are_served_on_raw_connections",
            |lab| {
                let cluster = Cluster::over(lab)?;
                attach_nothing(&cluster)?;
                ping(&cluster)?;
                window(lab, &cluster)?;
                keep_alive(&cluster)
            },
        ),
    ]
}

fn attach(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for name in ["first", "second", "third"] {
        cluster.ok(&format!("create -i --name={name} busybox cat"))?;
        cluster.ok(&format!("start {name}"))?;
        let mut wire = Wire::open(&cluster.manager.tcp())?;
        wire.request(
            "POST",
            &format!("/v1.24/containers/{name}/attach?stream=1&stdin=1&stdout=1"),
            &[("Content-Type", "text/plain")],
            b"",
        )?;
        let head = wire.head()?;
        ensure!(head.status == 200, "{head:?}");
        ensure!(
            head.header("content-type") == Some("application/vnd.docker.raw-stream"),
            "{head:?}"
        );
        wire.send(b"hello\n")?;
        let received = wire.until(b"hello\n")?;
        ensure!(
            frames(&received)? == [(1, "hello\n".to_owned())],
            "{received:?}"
        );
        wire.send(b"more\n")?;
        wire.end()?;
        let rest = wire.rest()?;
        ensure!(frames(&rest)? == [(1, "more\n".to_owned())], "{rest:?}");
        cluster.assert_output(&format!("wait {name}"), "0")?;
    }
    Ok(())
}

fn exec(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    let order = br#"{"AttachStdin":true,"AttachStdout":true,"AttachStderr":true,"Cmd":["sh","-c","cat; echo bad >&2; exit 4"]}"#;
    let created = cluster.call("POST", "/v1.24/containers/it/exec", order)?;
    let id = created.json()?["Id"].clone();
    let id = id.as_str().unwrap_or_default();
    let mut wire = Wire::open(&cluster.manager.tcp())?;
    wire.request(
        "POST",
        &format!("/v1.24/exec/{id}/start"),
        &[("Content-Type", "application/json")],
        br#"{"Detach":false,"Tty":false}"#,
    )?;
    let head = wire.head()?;
    ensure!(head.status == 200, "{head:?}");
    wire.send(b"hello")?;
    wire.end()?;
    // An engine reads the two outputs from separate pipes, so their order may vary.
    let mut parts = frames(&wire.rest()?)?;
    parts.sort();
    ensure!(
        parts == [(1, "hello".to_owned()), (2, "bad\n".to_owned())],
        "{parts:?}"
    );
    let code = cluster
        .call("GET", &format!("/v1.24/exec/{id}/json"), b"")?
        .json()?["ExitCode"]
        .clone();
    ensure!(code == 4, "{code}");
    // A detached exec is an ordinary request.
    let created = cluster.call(
        "POST",
        "/v1.24/containers/it/exec",
        br#"{"Cmd":["touch","/detached"]}"#,
    )?;
    let id = created.json()?["Id"].clone();
    let path = format!("/v1.24/exec/{}/start", id.as_str().unwrap_or_default());
    let started = cluster.call("POST", &path, br#"{"Detach":true}"#)?;
    ensure!(
        started.status == 200 && started.body.is_empty(),
        "{started:?}"
    );
    cluster.wait_for_output(
        "exec it ls /detached",
        "/detached",
        crate::cli::WAIT_TIMEOUT,
    )
}

fn attach_nothing(cluster: &Cluster) -> Result<()> {
    for path in [
        "/v1.24/containers/nosuch/attach?stream=1&stdout=1",
        "/v1.24/exec/nosuch/start",
    ] {
        let mut wire = Wire::open(&cluster.manager.tcp())?;
        wire.request("POST", path, &[("Content-Type", "application/json")], b"{}")?;
        let received = String::from_utf8_lossy(&wire.rest()?).into_owned();
        ensure!(received.starts_with("HTTP/1.1 404 "), "{received}");
        contains(&received, "nosuch")?;
    }
    Ok(())
}

fn ping(cluster: &Cluster) -> Result<()> {
    for path in ["/_ping", "/v1.24/_ping", "/v1.51/_ping"] {
        for method in ["HEAD", "GET"] {
            let response = cluster.call(method, path, b"")?;
            ensure!(response.status == 200, "{method} {path}: {response:?}");
            ensure!(
                response.header("api-version") == Some("1.51"),
                "{response:?}"
            );
            ensure!(response.header("ostype") == Some("linux"), "{response:?}");
            ensure!(
                response.header("builder-version") == Some("2"),
                "{response:?}"
            );
            let body = if method == "GET" { "OK" } else { "" };
            ensure!(response.text() == body, "{method} {path}: {response:?}");
        }
    }
    Ok(())
}

fn oldest(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    let list = cluster.call("GET", "/v1.24/containers/json", b"")?.json()?;
    ensure!(list[0]["Names"][0] == "/it", "{list}");
    ensure!(list[0].get("ImageManifestDescriptor").is_none(), "{list}");
    let created = cluster.call(
        "POST",
        "/v1.24/containers/create?name=old",
        br#"{"Image":"busybox","Cmd":["sleep","600"]}"#,
    )?;
    ensure!(created.status == 201, "{created:?}");
    for (path, expected) in [
        ("start", 204),
        ("start", 304),
        ("stop?t=0", 204),
        ("stop?t=0", 304),
    ] {
        let response = cluster.call("POST", &format!("/v1.24/containers/old/{path}"), b"")?;
        ensure!(response.status == expected, "{path}: {response:?}");
    }
    let removed = cluster.call("DELETE", "/v1.24/containers/old", b"")?;
    ensure!(removed.status == 204, "{removed:?}");
    let mut command = cluster.docker().command()?;
    command
        .env("DOCKER_API_VERSION", "1.24")
        .args(["ps", "--format={{.Names}}"]);
    ensure!(cluster.docker().finish(&mut command, b"")?.ok()? == "it");
    Ok(())
}

fn window(lab: &Lab, cluster: &Cluster) -> Result<()> {
    let host = lab.host(0).tcp();
    for path in [
        "/v1.52/info",
        "/v1.99/containers/json",
        "/v1.10/info",
        "/v1.23/containers/json",
        "/v2/info",
        "/v0/info",
    ] {
        let actual = cluster.call("GET", path, b"")?;
        let reference = integration::wire::call(&host, "GET", path, b"")?;
        ensure!(actual.status == 400, "{path}: {actual:?}");
        ensure!(
            (actual.status, actual.text()) == (reference.status, reference.text()),
            "{path}: {actual:?}, {reference:?}"
        );
    }
    Ok(())
}

fn keep_alive(cluster: &Cluster) -> Result<()> {
    let mut wire = Wire::open(&cluster.manager.tcp())?;
    for _ in 0..50 {
        for (path, status) in [
            ("/_ping", 200),
            ("/containers/json?all=1", 200),
            ("/containers/nosuch/json", 404),
            ("/nosuch", 404),
        ] {
            wire.request("GET", path, &[], b"")?;
            let response = wire.answer(false)?;
            ensure!(response.status == status, "{path}: {response:?}");
        }
    }
    Ok(())
}

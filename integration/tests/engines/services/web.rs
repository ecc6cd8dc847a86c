//! HTTP mode and the PROXY protocol, with curl as the client and nginx in the tasks.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use integration::cluster::{Cluster, words};
use integration::lab::Lab;
use integration::managers::Managers;
pub(crate) use integration::web::{connect, curl, gets, talk};
use integration::{http, images, wait};

use crate::services::clients::{Clients, Pace};
use crate::services::connectivity::free_port;
use crate::services::{SETTLE_TIMEOUT, container_of, create, runs, swarm, update};

/// A server that begins a response with the status in the request's path, and then returns what it gets.
const ECHO: &str = r#"read -r _ path _; while read -r line && [ ${#line} -gt 1 ]; do :; done; printf "HTTP/1.1 ${path#/} Yes\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nfirst"; cat"#;

pub(crate) fn routes(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let cluster = swarm(lab)?;
    let port = free_port()?;
    let routed = |route: &str| format!("-p {port}:80 -l com.flotilla.route={route}");
    let at = |rest: &str| format!("--connect-to ::127.0.0.1:{port} {rest}");
    create(
        &cluster,
        &format!(
            "--name web --replicas 3 --hostname web{{{{.Task.Slot}}}} {} nginx",
            routed("a.test")
        ),
    )?;
    create(
        &cluster,
        &format!(
            "--name api --hostname api {} nginx",
            routed("a.test/api,*.b.test")
        ),
    )?;
    create(
        &cluster,
        &format!(
            "--name echo {} -e 'ECHO={ECHO}' busybox sh -c 'echo \"$ECHO\" >/echo; exec nc -ll -p 80 -e sh /echo'",
            routed("echo")
        ),
    )?;
    let other = |rest: &str| format!("service create -d --no-resolve-image {rest} nginx");
    cluster.assert_error(&other(&routed("A.test/api/")), "in use by service api")?;
    cluster.assert_error(&other(&format!("-p {port}:80")), "is already in use")?;
    wait::until_true(
        "one connection to lead to all tasks",
        SETTLE_TIMEOUT,
        || {
            let output = curl(&at("-w %{num_connects}\\n a.test/[1-3]"))?;
            let tasks: BTreeSet<_> = output.lines().filter(|it| it.starts_with("web")).collect();
            Ok(tasks.len() == 3 && output.lines().filter(|it| *it == "0").count() == 2)
        },
    )?;
    gets(&at("a.test/api/1"), "here\napi")?;
    gets(&at("x.b.test"), "here\napi")?;
    gets(&at("-I a.test"), "content-length: 10")?;
    gets(&at("-i c.test"), "404 Not Found")?;
    gets(
        &at("-H X-Forwarded-For:192.0.2.1 a.test/seen?x"),
        "a.test /seen?x 127.0.0.1 http ",
    )?;
    carries_files(&at("-H Transfer-Encoding:chunked"), &at(""), "x.b.test")?;
    streams_pass_and_are_counted(&cluster, port)?;
    cluster.ok("service scale -d api=0")?;
    gets(&at("-i a.test/api"), "503 Service Unavailable")?;
    cluster.ok("service rm api")?;
    gets(&at("a.test/api"), "here\nweb")?;
    // A request sent to an unreachable host over an existing connection is retried on another task.
    let to_all = at("-f --fail-early a.test/[1-6]");
    curl(&to_all)?;
    lab.host(1).cut()?;
    let answered = curl(&to_all);
    lab.host(1).heal()?;
    answered.map(drop)
}

/// Sends a large file to a site and fetches it again, each with these options of curl.
pub(crate) fn carries_files(up: &str, down: &str, site: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let sent = images::noise(3 << 20);
    fs::write(file.path(), &sent)?;
    curl(&format!(
        "{up} -f -T {} {site}/files/it",
        file.path().display()
    ))?;
    let received = curl(&format!("{down} {site}/files/it"))?;
    ensure!(
        received.as_bytes() == sent,
        "{} other bytes came",
        received.len()
    );
    Ok(())
}

fn streams_pass_and_are_counted(cluster: &Cluster, port: u16) -> Result<()> {
    runs(cluster, "echo", "1/1")?;
    let address = format!("127.0.0.1:{port}");
    let mut socket = connect(&address)?;
    let mut stream = connect(&address)?;
    let upgrade =
        "GET /101 HTTP/1.1\r\nHost: echo\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    talk(&mut socket, upgrade, "first")?;
    talk(&mut socket, "second", "second")?;
    talk(
        &mut stream,
        "GET /200 HTTP/1.1\r\nHost: echo\r\n\r\n",
        "first",
    )?;
    let counts = |name: &str, count: u8| {
        let line = format!("flotilla_service_{name}{{service=\"echo\"}} {count}");
        wait::until_true(&line, SETTLE_TIMEOUT, || {
            Ok(
                http::get(&cluster.manager.unix(), "/metrics?usage=0", SETTLE_TIMEOUT)?
                    .text()
                    .contains(&line),
            )
        })
    };
    counts("open_requests", 2)?;
    drop((socket, stream));
    counts("open_requests", 0)?;
    counts("requests_total", 2)
}

pub(crate) fn lose_no_request(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let managers = Managers::start(lab, 3)?;
    let patient = managers.docker(0).clone().timeout(5 * SETTLE_TIMEOUT);
    let docker = |line: &str| {
        patient
            .finish(patient.command()?.args(words(line)), b"")?
            .ok()
    };
    docker("swarm init")?;
    // With an hour to drain, the update ends only if idle connections keep no task.
    docker(
        "service create --no-resolve-image --name web --hostname web --replicas 10 --stop-signal KILL --update-monitor 1s \
            -l com.flotilla.http=true -l com.flotilla.drain=1h -p 8099:80 nginx",
    )?;
    let addresses: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| format!("{}:8099", host.address()))
        .collect();
    addresses
        .iter()
        .try_for_each(|address| gets(address, "here"))?;
    let pace = Pace {
        timeout: SETTLE_TIMEOUT,
        pause: Duration::from_millis(10),
    };
    let others = Clients::come(
        addresses.iter().map(|it| format!("tcp://{it}")).collect(),
        pace,
    );
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let staying = scope.spawn(|| stay(&addresses, pace.pause, &is_over));
        let updated = docker("service update --no-resolve-image --force web");
        is_over.store(true, Ordering::Relaxed);
        others.assert_all_succeeded("on new connections")?;
        let count = staying.join().map_err(|_| anyhow!("a client panicked"))??;
        ensure!(count > 20, "only {count} requests on kept connections");
        updated.map(drop)
    })
}

/// Keeps a connection to each address, and sends requests that no proxy may repeat. Returns their number.
pub(crate) fn stay(addresses: &[String], pause: Duration, is_over: &AtomicBool) -> Result<u32> {
    let mut streams = addresses
        .iter()
        .map(|it| connect(it))
        .collect::<Result<Vec<_>>>()?;
    let started = Instant::now();
    let mut count = 0_u32;
    while !is_over.load(Ordering::Relaxed) {
        for stream in &mut streams {
            talk(
                stream,
                "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 1\r\n\r\nx",
                "here\nweb\n",
            )?;
            count += 1;
            thread::sleep((pause * count).saturating_sub(started.elapsed()));
        }
    }
    Ok(count)
}

pub(crate) fn proxy_protocol(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let cluster = swarm(lab)?;
    let port = free_port()?;
    let is_seen_at = |server: &str| {
        gets(
            &format!("--interface 127.0.0.9 {server}:{port}"),
            &format!("127.0.0.9 {server} {port}"),
        )
    };
    let has_v6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    for version in ["v1", "v2"] {
        cluster.run("service rm v1")?;
        create(
            &cluster,
            &format!(
                "--name {version} -p {port}:81 -l com.flotilla.proxy-protocol={version} nginx"
            ),
        )?;
        runs(&cluster, version, "1/1")?;
        is_seen_at("127.0.0.1")?;
        if has_v6 {
            gets(&format!("-g [::1]:{port}"), &format!("::1 ::1 {port}"))?;
        }
    }
    let task = container_of(&cluster, "v2")?;
    let host = lab.host_named(&cluster.node_of(&task)?)?;
    let bound = host.docker(&["port", &task, "81"])?;
    ensure!(
        bound.starts_with("127.0.0.1:") && bound.lines().count() == 1,
        "{bound}"
    );
    update(&cluster, "--label-add com.flotilla.listen=127.0.0.2 v2")?;
    wait::until_true("other addresses to be closed", SETTLE_TIMEOUT, || {
        Ok(TcpStream::connect(("127.0.0.1", port)).is_err())
    })?;
    is_seen_at("127.0.0.2")
}

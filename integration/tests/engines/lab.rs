//! Tests the lab itself, on real engines: hosts start, fail in every way, return, and leave nothing behind.

use std::io::{BufRead, BufReader};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::{Suite, case};
use integration::lab::{self, Host, HostSpec, Lab, Spec, Traffic};
use integration::registry::Registry;
use integration::{http, wait};

const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) fn suite() -> Suite {
    let mut spec = Spec::hosts(2).and(HostSpec::default().label("disk=ssd"));
    spec.hosts[0] = HostSpec::default()
        .flag("--default-shm-size=32m")
        .cpus(1)
        .memory_mib(1536);
    Suite::new(
        "lab",
        spec,
        vec![
            case(
                "every_host_runs_the_same_image_under_its_own_name",
                same_image,
            ),
            case("labels_and_flags_reach_the_engine", labels_and_flags),
            case("a_host_has_the_requested_size", sizes),
            case(
                "limits_are_kept_and_containers_reach_each_other",
                limits_and_networks,
            ),
            case(
                "a_published_port_is_reachable_from_this_machine",
                published_port,
            ),
            case("hosts_reach_each_other", neighbours),
            case(
                "no_host_shows_the_files_of_another_or_of_this_machine",
                private_files,
            ),
            case(
                "the_name_server_knows_the_hosts_and_records_queries",
                name_server,
            ),
            case("no_route_leads_out_of_the_lab", no_route_out),
            case("a_missing_image_fails_immediately", fast_refusal),
            case("an_image_travels_through_a_registry", registry),
            case("input_and_terminals_work", input_and_terminals),
            case("compose_and_buildx_are_installed", plugins),
            case(
                "a_partitioned_host_is_unreachable_until_healed",
                cut_and_heal,
            ),
            case("the_switch_blocks_loses_and_delays_packets", network_faults),
            case(
                "a_hung_engine_accepts_but_does_not_respond",
                hang_and_resume,
            ),
            case(
                "a_killed_engine_refuses_and_its_containers_run_on",
                kill_engine,
            ),
            case("an_engine_stops_and_starts_gracefully", stop_and_start),
            case("a_host_comes_back_after_a_power_loss", power_loss),
            case("an_old_engine_runs_the_same_image", old_engine),
            case("an_ended_lab_leaves_nothing", nothing_left),
            case("a_lab_is_removed_when_its_owner_is_killed", killed_owner),
        ],
    )
    // Some cases look for the links that a lab adds to this machine.
    .in_machine_network()
}

fn run(host: &Host, arguments: &[&str]) -> Result<String> {
    host.docker(&[&["run", "--rm"], arguments].concat())
}

fn image_id(host: &Host) -> Result<String> {
    host.docker(&["image", "inspect", "busybox", "--format", "{{.Id}}"])
}

fn same_image(lab: &Lab) -> Result<()> {
    let first = image_id(lab.host(0))?;
    lab.each(|host| {
        ensure!(
            image_id(host)? == first,
            "{} has another image",
            host.name()
        );
        ensure!(run(host, &["--net=host", "busybox", "hostname"])? == host.name());
        ensure!(host.docker(&["info", "--format", "{{.Name}}"])? == host.name());
        let kept = run(
            host,
            &["busybox", "sh", "-c", "ls -ld /tmp | cut -c10; id -un"],
        )?;
        ensure!(kept == "t\nroot", "the image is incomplete: {kept}");
        Ok(())
    })
}

fn labels_and_flags(lab: &Lab) -> Result<()> {
    let labels = lab.host(2).docker(&["info", "--format", "{{.Labels}}"])?;
    ensure!(labels == "[disk=ssd]", "labels are {labels}");
    let shm = run(lab.host(0), &["busybox", "df", "-m", "/dev/shm"])?;
    ensure!(shm.contains(" 32 "), "the flag was not heeded: {shm}");
    Ok(())
}

fn limits_and_networks(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    host.docker(&["network", "create", "net"])?;
    host.docker(&[
        "run",
        "-d",
        "--net=net",
        "--name=peer",
        "-m=64m",
        "--cpus=0.5",
        "busybox",
        "sleep",
        "60",
    ])?;
    run(
        host,
        &["--net=net", "busybox", "ping", "-c1", "-W5", "peer"],
    )?;
    let files = "cat /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || cat /sys/fs/cgroup/memory.max";
    let limit = host.docker(&["exec", "peer", "sh", "-c", files])?;
    ensure!(limit == (64 << 20).to_string(), "the limit is {limit}");
    run(host, &["--init", "busybox", "true"]).map(drop)
}

fn published_port(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    let serve = "echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    host.docker(&["run", "-d", "-p=8080:80", "busybox", "sh", "-c", serve])?;
    let endpoint = format!("tcp://{}:8080", host.address());
    wait::until_true("the page", WAIT_TIMEOUT, || {
        Ok(http::get(&endpoint, "/index.html", WAIT_TIMEOUT)?.text() == "hello\n")
    })
}

fn neighbours(lab: &Lab) -> Result<()> {
    let url = format!("http://{}:2375/_ping", lab.host(1).address());
    let fetched = run(lab.host(0), &["busybox", "wget", "-q", "-O-", &url])?;
    ensure!(fetched == "OK", "the neighbour says {fetched}");
    let gateway = lab.gateway();
    run(lab.host(0), &["busybox", "ping", "-c1", "-W5", &gateway]).map(drop)
}

fn private_files(lab: &Lab) -> Result<()> {
    let sees = |host: &Host, path: &Path| -> Result<bool> {
        Ok(host
            .command("test")?
            .arg("-e")
            .arg(path)
            .status()?
            .success())
    };
    let name = format!("flotilla-lab-{}", std::process::id());
    for dir in [
        "/",
        "/etc",
        "/home",
        "/opt",
        "/root",
        "/srv",
        "/tmp",
        "/usr/local",
        "/var/lib",
        "/var/tmp",
    ] {
        let bind = format!("--volume={dir}:/it");
        run(
            lab.host(0),
            &[&bind, "busybox", "touch", &format!("/it/{name}")],
        )?;
        let file = Path::new(dir).join(&name);
        ensure!(sees(lab.host(0), &file)?, "{dir} does not keep files");
        ensure!(!sees(lab.host(1), &file)?, "{dir} is shared among hosts");
        ensure!(!file.exists(), "{dir} is this machine's");
    }
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    ensure!(
        !sees(lab.host(0), &project)?,
        "a host sees the client's files"
    );
    ensure!(
        !sees(lab.host(0), lab.host(1).dir())?,
        "a host sees another one's disk"
    );
    Ok(())
}

fn name_server(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let neighbour = lab.host(1);
    let found = run(host, &["busybox", "ping", "-c1", "-W5", neighbour.name()])?;
    ensure!(found.contains(neighbour.address()), "{found}");
    let unknown = [
        "run",
        "--rm",
        "busybox",
        "nslookup",
        "-type=a",
        "unknown.example",
    ];
    let error_text = host.client().run(&unknown)?.error_text()?;
    ensure!(error_text.contains("NXDOMAIN"), "{error_text}");
    let queries = lab.name_server().queries();
    for name in [neighbour.dns_name(), "unknown.example".to_owned()] {
        ensure!(queries.contains(&name), "{name} is not among {queries:?}");
    }
    Ok(())
}

fn no_route_out(lab: &Lab) -> Result<()> {
    // This only reads the routing table, and sends nothing.
    let mut route = lab.host(0).command("ip")?;
    let found = route.args(["route", "get", "192.0.2.1"]).output()?;
    let error = String::from_utf8_lossy(&found.stderr);
    ensure!(error.contains("Network is unreachable"), "{found:?}");
    Ok(())
}

fn fast_refusal(lab: &Lab) -> Result<()> {
    let refused = lab.host(0).client().run(&["pull", "nobody-has-this"])?;
    let took = refused.took;
    refused.error_text()?;
    ensure!(took < Duration::from_secs(10), "the refusal took {took:?}");
    Ok(())
}

fn registry(lab: &Lab) -> Result<()> {
    let registry = Registry::start(lab)?;
    let name = format!("{}/some/busybox:1", registry.address());
    lab.host(0).docker(&["tag", "busybox", &name])?;
    lab.host(0).docker(&["push", "-q", &name])?;
    ensure!(
        run(lab.host(1), &[&name, "echo", "hi"])?.ends_with("hi"),
        "the pulled image does not run"
    );
    lab.each(|host| {
        if host.name() == "host3" {
            Ok(())
        } else {
            host.docker(&["rmi", &name]).map(drop)
        }
    })
}

fn input_and_terminals(lab: &Lab) -> Result<()> {
    let client = lab.host(0).client();
    let echoed = client
        .run_with(
            &["run", "-i", "--rm", "busybox", "wc", "-c"],
            &[b'x'; 100_000],
        )?
        .ok()?;
    ensure!(echoed == "100000", "{echoed} bytes arrived");
    let failed = client.run(&["run", "--rm", "busybox", "sh", "-c", "exit 7"])?;
    ensure!(failed.code == 7, "the exit code is {}", failed.code);
    let mut terminal = client.on_terminal(&["run", "-it", "--rm", "busybox"])?;
    terminal.expect("/ # ", WAIT_TIMEOUT)?;
    terminal.send("stty size; echo $((6*7)); exit 3\n")?;
    let shown = terminal.finish(WAIT_TIMEOUT)?;
    ensure!(
        shown.code == 3 && shown.stdout.contains("42"),
        "it showed: {}",
        shown.stdout
    );
    Ok(())
}

fn plugins(lab: &Lab) -> Result<()> {
    let client = lab.host(0).client();
    client.run(&["buildx", "version"])?.ok()?;
    let file = "services: {web: {image: busybox, command: sleep 60, stop_signal: SIGKILL}}";
    let compose = |rest: &[&str]| {
        client
            .run_with(
                &[&["compose", "-p", "it", "-f", "-"], rest].concat(),
                file.as_bytes(),
            )?
            .ok()
    };
    compose(&["up", "-d"])?;
    ensure!(
        compose(&["ps", "-q"])?.len() == 64,
        "compose shows no container"
    );
    compose(&["down"]).map(drop)
}

fn cut_and_heal(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    host.cut()?;
    ensure!(!host.answers(), "a cut host answers");
    ensure!(
        http::get(&host.unix(), "/_ping", WAIT_TIMEOUT)?.status == 200,
        "the engine must run on"
    );
    ensure!(lab.host(0).answers(), "the others must not notice");
    host.heal()?;
    host.wait_until_responsive()
}

fn network_faults(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    let here = lab.gateway().parse()?;
    let cut = lab.block(&Traffic::one_way(&[host.ip()], &[here]))?;
    ensure!(!host.answers(), "a response crossed the cut");
    ensure!(lab.host(0).answers(), "the cut affects another host");
    cut.end()?;
    host.wait_until_responsive()?;

    let each_way = Duration::from_millis(150);
    let latency = lab.delay(&Traffic::of(host.ip()), each_way)?;
    let started = Instant::now();
    TcpStream::connect_timeout(&(host.ip(), 2375).into(), WAIT_TIMEOUT)?;
    let took = started.elapsed();
    ensure!(took >= 2 * each_way, "the handshake took only {took:?}");
    latency.end()?;

    // The name server records the queries that reach it. 70 of 100 are expected, with a standard deviation below 5.
    let name_server = lab.name_server().address();
    let loss = lab.lose(&Traffic::one_way(&[here], &[name_server]), 30)?;
    let socket = UdpSocket::bind((here, 0))?;
    let query = |name: &[u8]| {
        let header: &[u8] = b"\0\0\x01\0\0\x01\0\0\0\0\0\0";
        let message = [header, b"\x04", name, b"\0\0\x01\0\x01"].concat();
        socket.send_to(&message, (name_server, 53))
    };
    let received = |name: &str| {
        let queries = lab.name_server().queries();
        queries.iter().filter(|query| *query == name).count()
    };
    for _ in 0..100 {
        query(b"loss")?;
    }
    loss.end()?;
    query(b"last")?;
    wait::until_true("the last query", WAIT_TIMEOUT, || Ok(received("last") == 1))?;
    let arrived = received("loss");
    ensure!((40..98).contains(&arrived), "{arrived} of 100 arrived");

    let unused = lab.block(&Traffic::one_way(&[name_server], &[name_server]))?;
    ensure!(unused.end().is_err(), "a fault without effect passed");
    Ok(())
}

fn hang_and_resume(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    host.hang()?;
    TcpStream::connect((host.address(), 2375))
        .context("a hung engine's host accepts connections")?;
    ensure!(!host.answers(), "a hung engine answers");
    host.resume()?;
    host.wait_until_responsive()
}

fn kill_engine(lab: &Lab) -> Result<()> {
    let host = lab.host(2);
    host.docker(&[
        "run",
        "-d",
        "--name=on",
        "--stop-signal=KILL",
        "busybox",
        "sleep",
        "4242",
    ])?;
    host.kill_engine()?;
    let refused = TcpStream::connect((host.address(), 2375))
        .err()
        .context("a connection")?;
    ensure!(
        refused.kind() == std::io::ErrorKind::ConnectionRefused,
        "{refused}"
    );
    let processes = host.command("ps")?.args(["-ef"]).output()?;
    ensure!(
        String::from_utf8_lossy(&processes.stdout).contains("sleep 4242"),
        "the container ended too"
    );
    host.start_engine()?;
    host.docker(&["inspect", "on"]).map(drop)
}

fn stop_and_start(lab: &Lab) -> Result<()> {
    let host = lab.host(2);
    host.stop_engine()?;
    ensure!(!host.answers(), "a stopped engine answers");
    host.start_engine()?;
    ensure!(host.answers(), "the engine is back, but not on the network");
    Ok(())
}

fn power_loss(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let id = host.docker(&["info", "--format", "{{.ID}}"])?;
    host.docker(&[
        "run",
        "-d",
        "--name=stays",
        "--restart=always",
        "busybox",
        "sleep",
        "600",
    ])?;
    host.docker(&["run", "-d", "--name=goes", "busybox", "sleep", "600"])?;
    host.docker(&[
        "run",
        "--rm",
        "-v",
        "data:/data",
        "-v",
        "/srv:/srv",
        "busybox",
        "touch",
        "/data/kept",
        "/srv/kept",
    ])?;
    host.power_off()?;
    ensure!(
        !host.answers() && !host.is_on(),
        "a host without power answers"
    );
    ensure!(lab.host(1).answers(), "the others must not notice");
    host.power_on()?;
    let running = || host.docker(&["ps", "--format", "{{.Names}}"]);
    wait::until_true("the container to come back", WAIT_TIMEOUT, || {
        Ok(running()? == "stays")
    })?;
    ensure!(
        host.docker(&["info", "--format", "{{.ID}}"])? == id,
        "it is another engine now"
    );
    run(
        host,
        &[
            "-v",
            "data:/data",
            "-v",
            "/srv:/srv",
            "busybox",
            "ls",
            "/data/kept",
            "/srv/kept",
        ],
    )
    .map(drop)
}

fn sizes(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let size = || host.docker(&["info", "--format", "{{.NCPU}} {{.MemTotal}}"]);
    ensure!(size()? == "1 1610612736", "it says {}", size()?);
    let cpus = run(host, &["busybox", "nproc"])?;
    ensure!(cpus == "1", "containers see {cpus} CPUs");
    let whole = lab.host(1).docker(&["info", "--format", "{{.MemTotal}}"])?;
    ensure!(whole != "1610612736", "another host says the same");
    host.power_off()?;
    host.power_on()?;
    ensure!(size()? == "1 1610612736", "now it says {}", size()?);
    Ok(())
}

fn old_engine(lab: &Lab) -> Result<()> {
    let other = Lab::start(&Spec::default().and(HostSpec::old()))?;
    let old = other.host(0);
    let new = lab.host(0);
    println!("engines: {} and {}", new.version()?, old.version()?);
    ensure!(
        old.version()?.starts_with("20.10."),
        "the old engine is {}",
        old.version()?
    );
    ensure!(image_id(old)? == image_id(new)?, "the image ids differ");
    ensure!(run(old, &["-m=64m", "--init", "busybox", "echo", "hi"])? == "hi");
    ensure!(
        run(new, &["busybox", "echo", "hi"])? == "hi",
        "two labs disturb each other"
    );
    let id = || old.docker(&["info", "--format", "{{.ID}}"]);
    let before = id()?;
    old.power_off()?;
    old.power_on()?;
    ensure!(id()? == before, "a power loss makes it another engine");
    other.end()?;
    ensure!(other.remains().is_empty(), "left: {:?}", other.remains());
    Ok(())
}

fn nothing_left(_: &Lab) -> Result<()> {
    let lab = Lab::start(&Spec::hosts(2))?;
    lab.host(0).docker(&[
        "run",
        "-d",
        "-m=64m",
        "-p=80:80",
        "--restart=always",
        "busybox",
        "sleep",
        "600",
    ])?;
    // A frozen process cannot be killed, yet it must end.
    lab.host(0)
        .docker(&["run", "-d", "--name=paused", "busybox", "sleep", "600"])?;
    lab.host(0).docker(&["pause", "paused"])?;
    ensure!(!lab.remains().is_empty(), "a running lab is not seen");
    lab.host(1).hang()?;
    lab.end()?;
    ensure!(lab.remains().is_empty(), "left: {:?}", lab.remains());
    Ok(())
}

fn killed_owner(_: &Lab) -> Result<()> {
    let mut owner = Command::new(env!("CARGO_BIN_EXE_lab"))
        .args(["up", "--hosts=1"])
        .stdout(Stdio::piped())
        .spawn()
        .context("`lab` does not start")?;
    let mut lines = BufReader::new(owner.stdout.take().context("no pipe")?).lines();
    let dir = lines.find_map(|line| Some(line.ok()?.strip_prefix("logs and data: ")?.to_owned()));
    owner.kill()?;
    owner.wait()?;
    let dir = dir.context("`lab` shows no directory")?;
    let started = Instant::now();
    let number = dir.rsplit('/').next().context("a number")?;
    let link = format!("/sys/class/net/flotilla{number}");
    wait::until_true("the link to go", WAIT_TIMEOUT, || {
        Ok(!Path::new(&link).exists())
    })?;
    ensure!(started.elapsed() < WAIT_TIMEOUT);
    lab::sweep()?;
    ensure!(!Path::new(&dir).exists(), "the folder is left");
    Ok(())
}

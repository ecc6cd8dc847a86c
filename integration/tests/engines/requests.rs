//! Counts the engine requests that each client request causes, to bound its cost.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::counter::{Counter, Moment, WITHOUT_SAMPLING, Watcher};
use integration::harness::{Case, Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::wait;
use integration::wire::Wire;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Requests are considered complete after this much idle time. The manager refreshes within a tenth of it after an
/// event.
const QUIET: Duration = Duration::from_millis(300);

pub(crate) fn suite() -> Suite {
    Suite::new(
        "requests",
        Spec::hosts(1).and(HostSpec::default().containerd()),
        cases(),
    )
}

fn cases() -> Vec<Case> {
    vec![
        case("create_and_start_cost_four_requests", create_and_start),
        case("an_existing_volume_needs_no_extra_requests", volume_there),
        case("lists_and_lookups_cost_nothing", lists),
        case("a_forwarded_read_costs_one_request", one_each),
        case("a_change_costs_itself_and_one_read", changes),
        case("a_name_conflict_costs_one_read", refused_name),
        case("an_out_of_band_create_costs_only_reads", out_of_band),
        case("metrics_cost_paced_stats_and_nothing_else", metrics),
        case("an_open_page_costs_the_stats_of_what_it_shows", open_pages),
        case("an_idle_cluster_sends_only_probes", idle),
        case("the_cli_runs_a_container_in_few_requests", cli_run),
        case("a_change_of_an_image_costs_itself_and_one_read", images),
        case("a_task_costs_only_its_changes_and_their_reads", tasks),
        case(
            "writable_binds_share_helpers_and_stay_on_their_node",
            writable_binds,
        ),
        case(
            "a_projects_creates_test_for_writes_at_once",
            concurrent_tests,
        ),
        case("a_listing_that_is_left_behind_is_removed", left_behind),
        case("an_edit_sends_only_its_file_to_the_node", edited_file),
        case("containerds_store_lists_its_images_once", listed_once),
    ]
}

/// Starts a cluster with a recording proxy in front of the engine, and discards the startup requests.
fn counted(lab: &Lab) -> Result<(Cluster, Counter)> {
    counted_on(lab.host(0))
}

fn counted_on(host: &Host) -> Result<(Cluster, Counter)> {
    let counter = Counter::events_first(&host.tcp())?;
    let cluster = Cluster::of(&[counter.endpoint()], WITHOUT_SAMPLING)?;
    cluster.wait_until_measured()?;
    settled(&counter)?;
    Ok((cluster, counter))
}

/// Returns all requests until no more arrive.
fn settled(counter: &Counter) -> Result<Vec<String>> {
    let mut all = Vec::new();
    let mut last = std::time::Instant::now();
    wait::until("the engine to be left alone", WAIT_TIMEOUT, || {
        let new = counter.take();
        if !new.is_empty() {
            last = std::time::Instant::now();
            all.extend(new);
        }
        Ok((last.elapsed() >= QUIET).then(|| std::mem::take(&mut all)))
    })
}

/// Replaces the IDs in requests.
fn named(requests: &[String]) -> Vec<String> {
    let plain = |request: &String| {
        let is_id = |part: &&str| {
            let digits = part.trim_start_matches("sha256:");
            digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let parts = request
            .split('/')
            .map(|part| if is_id(&part) { "ID" } else { part });
        parts.collect::<Vec<_>>().join("/")
    };
    requests.iter().map(plain).collect()
}

/// Fails unless exactly these requests reached the engine, in any order.
fn cost(counter: &Counter, expected: &[&str]) -> Result<()> {
    let mut found = named(&settled(counter)?);
    found.sort();
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    ensure!(
        found == expected,
        "the engine was asked {found:?}, not {expected:?}"
    );
    Ok(())
}

const BODY: &[u8] = br#"{"Image":"busybox","Cmd":["sleep","600"]}"#;

fn create_and_start(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    costs_four(&cluster, &counter, BODY)
}

/// Creates and starts two containers of this body, at four requests each.
fn costs_four(cluster: &Cluster, counter: &Counter, body: &[u8]) -> Result<()> {
    for name in ["one", "two"] {
        let created = cluster.call("POST", &format!("/containers/create?name={name}"), body)?;
        ensure!(created.status == 201, "{created:?}");
        let started = cluster.call("POST", &format!("/containers/{name}/start"), b"")?;
        ensure!(started.status == 204, "{started:?}");
        cost(
            counter,
            &[
                "POST /containers/create",
                "GET /containers/json",
                "POST /containers/ID/start",
                "GET /containers/json",
            ],
        )?;
    }
    Ok(())
}

/// Returns how often a request is among these.
fn count_of(requests: &[String], request: &str) -> usize {
    requests.iter().filter(|it| *it == request).count()
}

fn tasks(lab: &Lab) -> Result<()> {
    const REPLICAS: usize = 4;
    let (cluster, counter) = counted(lab)?;
    cluster.ok("swarm init")?;
    settled(&counter)?;
    let options =
        "-q --no-resolve-image --stop-signal KILL --update-monitor 1ns --update-parallelism 1";
    let create =
        format!("service create {options} --name web --replicas {REPLICAS} busybox sleep 600");
    for (line, changes) in [
        (&*create, 2),
        ("service update -q --no-resolve-image --force web", 3),
    ] {
        let began = std::time::Instant::now();
        cluster.ok(line)?;
        let seen = named(&settled(&counter)?);
        // A pull serves the tasks of ten seconds, also if it fails.
        let pulls = count_of(&seen, "POST /images/create");
        ensure!(
            pulls as u64 <= 1 + began.elapsed().as_secs() / 10,
            "{pulls} pulls"
        );
        let reads = count_of(&seen, "GET /containers/json");
        ensure!(seen.len() - pulls - reads == changes * REPLICAS, "{seen:?}");
        // The events of a stop may cause two further reads.
        ensure!(reads <= (2 * changes - 1) * REPLICAS, "{seen:?}");
    }
    Ok(())
}

/// The number of helpers must not grow with the binds, and a large directory must not be downloaded to test it for writes.
fn writable_binds(lab: &Lab) -> Result<()> {
    const LARGE: usize = 6 << 20;
    let (cluster, counter) = counted(lab)?;
    let binds = Vec::from_iter((0..8).map(|number| format!("./d{number}:/d{number}")));
    let file = format!(
        "services: {{app: {{image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: {binds:?}}}}}"
    );
    let project = Project::new(&cluster, "binds", &file)?;
    for number in 0..8 {
        project.write(&format!("d{number}/file"), &number.to_string())?;
    }
    project.write("d0/large", &"x".repeat(LARGE))?;
    let up = |containers: usize| {
        project.ok("down")?;
        settled(&counter)?;
        let [_, before] = lab.host(0).traffic()?;
        let output = project.run("up -d")?;
        let sent = lab.host(0).traffic()?[1] - before;
        ensure!(sent < LARGE as u64 / 4, "the node has sent {sent} bytes");
        let seen = named(&settled(&counter)?);
        let removed = seen
            .iter()
            .filter(|it| it.starts_with("DELETE /containers/"))
            .count();
        ensure!(
            removed <= containers && count_of(&seen, "POST /images/create") == 0,
            "{seen:?}"
        );
        ensure!(output.code == 0, "{output:?}");
        Ok(output.stderr + &output.stdout)
    };
    up(1)?;
    // One helper for the test, one listing, and one helper for the create.
    let output = up(3)?;
    ensure!(!output.contains("has written to it"), "{output}");
    // A change that keeps the size is found too.
    project.ok("exec app sh -c 'printf y | dd of=/d0/large bs=1 seek=5000000 conv=notrunc'")?;
    // The written directory is tested again after the others are uploaded, and a helper reads the list for the client's edits.
    let output = up(6)?;
    ensure!(output.matches("has written to it").count() == 1, "{output}");
    project.ok("down").map(drop)
}

/// Two services share one directory, and each has another. No helper's download is answered until both have begun one.
fn concurrent_tests(lab: &Lab) -> Result<()> {
    let is_armed = Arc::new(AtomicBool::new(false));
    let downloads = Mutex::new(BTreeSet::new());
    let has_waited_in_vain = Arc::new(AtomicBool::new(false));
    let armed = Arc::clone(&is_armed);
    let in_vain = Arc::clone(&has_waited_in_vain);
    let watcher: Watcher = Arc::new(move |moment, request| {
        let is_download = request.starts_with("GET ") && request.ends_with("/archive");
        if moment == Moment::Arrived && is_download && armed.load(Ordering::SeqCst) {
            let helpers = || downloads.lock().expect("no panic");
            helpers().insert(request.to_owned());
            let waited = wait::until("a second helper", WAIT_TIMEOUT, || {
                Ok((helpers().len() > 1).then_some(()))
            });
            in_vain.fetch_or(waited.is_err(), Ordering::SeqCst);
            armed.store(false, Ordering::SeqCst);
        }
        true
    });
    let counter = Counter::watched(&lab.host(0).tcp(), watcher)?;
    let cluster = Cluster::of(&[counter.endpoint()], &[])?;
    let service = |name| {
        format!("{name}: {{image: busybox, volumes: ['./shared:/shared', './{name}:/own']}}")
    };
    let file = format!("services: {{{}, {}}}", service("a"), service("b"));
    let project = Project::new(&cluster, "concurrent", &file)?;
    for directory in ["shared", "a", "b"] {
        project.write(&format!("{directory}/file"), directory)?;
    }
    project.ok("create")?;
    project.ok("down")?;
    is_armed.store(true, Ordering::SeqCst);
    project.ok("create")?;
    ensure!(!is_armed.load(Ordering::SeqCst), "nothing was downloaded");
    ensure!(
        !has_waited_in_vain.load(Ordering::SeqCst),
        "the creates took turns"
    );
    project.ok("down").map(drop)
}

/// The manager's removal of the container that has listed a large directory never reaches the engine.
fn left_behind(lab: &Lab) -> Result<()> {
    const NAME: &str = "flotilla-switch-files-";
    let host = lab.host(0);
    let watcher: Watcher =
        Arc::new(|_, request| !(request.starts_with("DELETE ") && request.contains(NAME)));
    let counter = Counter::watched(&host.tcp(), watcher)?;
    let cluster = Cluster::of(&[counter.endpoint()], &[])?;
    cluster.wait_until_measured()?;
    let file = "services: {app: {image: busybox, volumes: ['./data:/data']}}";
    let project = Project::new(&cluster, "left", file)?;
    project.write("data/large", &"x".repeat(6 << 20))?;
    for command in ["create", "down", "create"] {
        project.ok(command)?;
    }
    let left = || host.docker(&["ps", "-aq", "--filter", &format!("name={NAME}")]);
    ensure!(!left()?.is_empty(), "the node has not listed the directory");
    wait::until("the container to be removed", 3 * WAIT_TIMEOUT, || {
        Ok(left()?.is_empty().then_some(()))
    })?;
    project.ok("down").map(drop)
}

/// Managers store the smaller tree, and the node the larger one.
fn edited_file(lab: &Lab) -> Result<()> {
    let cluster = counted(lab)?.0;
    let host = lab.host(0);
    let file = "services: {app: {image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: ['./site:/site:ro']}}";
    for (name, bytes) in [("small", 6 << 20), ("large", 20 << 20)] {
        let project = Project::new(&cluster, name, file)?;
        for (path, text) in [
            ("a/kept", &*"x".repeat(bytes)),
            ("edited", "old"),
            ("gone/file", name),
            ("z", "z"),
        ] {
            project.write(&format!("site/{path}"), text)?;
        }
        let site = project.dir().join("site");
        std::os::unix::fs::symlink("edited", site.join("link"))?;
        std::os::unix::fs::chown(site.join("z"), Some(7), Some(8))?;
        // An upload keeps the former time of an entry that has not changed otherwise.
        std::fs::File::open(&site)?
            .set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1000))?;
        project.ok("up -d")?;
        project.write("site/edited", "new")?;
        std::fs::remove_dir_all(site.join("gone"))?;
        std::fs::set_permissions(site.join("z"), PermissionsExt::from_mode(0o4711))?;
        let [before, _] = host.traffic()?;
        project.ok("up -d")?;
        let received = host.traffic()?[0] - before;
        ensure!(received < 1 << 20, "the node has received {received} bytes");
        let script = "cd /site; echo $(find . | sort) $(cat link) $(wc -c <a/kept) $(stat -c %a:%u:%g z) $(stat -c %Y .)";
        let seen = project.ok(&format!("exec app sh -c '{script}'"))?;
        ensure!(
            seen == format!(". ./a ./a/kept ./edited ./link ./z new {bytes} 4711:7:8 1000"),
            "{seen}"
        );
        project.ok("down")?;
    }
    Ok(())
}

fn volume_there(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run --rm -v data:/d busybox true")?;
    settled(&counter)?;
    let body = br#"{"Image":"busybox","Cmd":["sleep","600"],"HostConfig":{"Binds":["data:/d"]}}"#;
    costs_four(&cluster, &counter, body)
}

fn lists(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d --name=it -l a=b busybox sleep 600")?;
    settled(&counter)?;
    for path in [
        "/_ping",
        "/containers/json",
        "/containers/json?all=1",
        "/containers/json?all=1&limit=3",
        "/containers/json?filters=%7B%22label%22%3A%5B%22a%3Db%22%5D%7D",
        "/containers/json?filters=%7B%22name%22%3A%5B%22it%22%5D%7D",
        "/containers/nosuch/json",
        "/containers/json?all=1&filters=%7B%22since%22%3A%5B%22it%22%5D%7D",
    ] {
        cluster.call("GET", path, b"")?;
    }
    for path in [
        "/containers/nosuch/start",
        "/containers/nosuch/stop",
        "/containers/nosuch/wait",
    ] {
        cluster.call("POST", path, b"")?;
    }
    cost(&counter, &[])
}

fn one_each(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    settled(&counter)?;
    for (method, path) in [
        ("GET", "json"),
        ("GET", "top"),
        ("GET", "changes"),
        ("GET", "logs?stdout=1"),
        ("GET", "stats?stream=0&one-shot=1"),
        ("HEAD", "archive?path=/etc"),
        ("GET", "archive?path=/etc/passwd"),
    ] {
        let response = cluster.call(method, &format!("/containers/it/{path}"), b"")?;
        ensure!(response.status == 200, "{path}: {response:?}");
        let path = path.split('?').next().unwrap_or_default();
        cost(&counter, &[&format!("{method} /containers/ID/{path}")])?;
    }
    let created = cluster.call("POST", "/containers/it/exec", br#"{"Cmd":["true"]}"#)?;
    let id = created.json()?["Id"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    cost(&counter, &["POST /containers/ID/exec"])?;
    cluster.call("POST", &format!("/exec/{id}/start"), br#"{"Detach":true}"#)?;
    cluster.call("GET", &format!("/exec/{id}/json"), b"")?;
    cost(&counter, &["POST /exec/ID/start", "GET /exec/ID/json"])
}

fn changes(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    settled(&counter)?;
    for path in ["stop?t=0", "start", "restart?t=0", "rename?name=new"] {
        let name = if cluster.ok("ps -aq --filter name=new")?.is_empty() {
            "it"
        } else {
            "new"
        };
        let response = cluster.call("POST", &format!("/containers/{name}/{path}"), b"")?;
        ensure!(response.status == 204, "{path}: {response:?}");
        let path = path.split('?').next().unwrap_or_default();
        let change = format!("POST /containers/ID/{path}");
        cost(&counter, &[&change, "GET /containers/json"])?;
    }
    // The container already runs, so there is nothing to read.
    let again = cluster.call("POST", "/containers/new/start", b"")?;
    ensure!(again.status == 304, "{again:?}");
    cost(&counter, &["POST /containers/ID/start"])?;
    let removed = cluster.call("DELETE", "/containers/new?force=1", b"")?;
    ensure!(removed.status == 204, "{removed:?}");
    cost(&counter, &["DELETE /containers/ID"])
}

fn refused_name(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    settled(&counter)?;
    let refused = cluster.call("POST", "/containers/create?name=it", BODY)?;
    ensure!(refused.status == 409, "{refused:?}");
    cost(&counter, &["GET /containers/ID/json"])?;
    let body = br#"{"Image":"busybox","HostConfig":{"Memory":999000000000}}"#;
    let refused = cluster.call("POST", "/containers/create", body)?;
    ensure!(refused.status == 409, "{refused:?}");
    cost(&counter, &[])
}

fn out_of_band(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    lab.host(0)
        .docker(&["create", "--name=theirs", "busybox", "sleep", "600"])?;
    cluster.wait_for_output("ps -a --format {{.Names}}", "theirs", WAIT_TIMEOUT)?;
    // The list item, and one inspect for the fields that items lack.
    cost(
        &counter,
        &["GET /containers/ID/json", "GET /containers/json"],
    )
}

fn idle(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    settled(&counter)?;
    // Three seconds by the engine's own clock, in which an idle cluster must send no request.
    lab.host(0).docker(&["exec", "it", "sleep", "3"])?;
    let seen = settled(&counter)?;
    ensure!(seen.is_empty(), "an idle cluster requested {seen:?}");
    Ok(())
}

fn cli_run(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.assert_output("run --rm busybox echo hi", "hi")?;
    let seen = named(&settled(&counter)?);
    let count = |expected: &str| seen.iter().filter(|request| *request == expected).count();
    for expected in [
        "POST /containers/create",
        "POST /containers/ID/attach",
        "POST /containers/ID/wait",
        "POST /containers/ID/start",
    ] {
        ensure!(
            count(expected) == 1,
            "{expected} reached the engine {} times: {seen:?}",
            count(expected)
        );
    }
    // One read after the create and one after the start. The end of the container and its network cost at most one
    // each. A slow engine is queried once more for the network, because it reported the disconnect too early.
    ensure!(
        (2..=5).contains(&count("GET /containers/json")) && seen.len() <= 9,
        "the engine was asked {seen:?}"
    );
    Ok(())
}

fn images(lab: &Lab) -> Result<()> {
    // An engine with containerd's store needs some time for each image that it lists.
    for (host, read) in [(0, "GET /images/json"), (1, "GET /images/ID/json")] {
        let (cluster, counter) = counted_on(lab.host(host))?;
        for (method, path, status) in [
            ("POST", "/images/busybox/tag?repo=some&tag=1", 201),
            ("POST", "/images/some:1/tag?repo=some&tag=2", 201),
            ("DELETE", "/images/some:2", 200),
            ("DELETE", "/images/some:1", 200),
        ] {
            let response = cluster.call(method, path, b"")?;
            ensure!(response.status == status, "{path}: {response:?}");
            let path = path.split('?').next().unwrap_or_default();
            cost(&counter, &[&format!("{method} {path}"), read])?;
        }
    }
    Ok(())
}

/// Images are listed only once, however many there are. A changed image is read alone.
fn listed_once(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    let counter = Counter::before(&host.tcp())?;
    let cluster = Cluster::of(&[lab.host(0).tcp(), counter.endpoint()], WITHOUT_SAMPLING)?;
    cluster.wait_until_measured()?;
    settled(&counter)?;
    let dir = tempfile::tempdir()?;
    let file = "FROM busybox\nRUN echo built >/it\nCMD [\"cat\", \"/it\"]\n";
    std::fs::write(dir.path().join("Dockerfile"), file)?;
    let dir = dir.path().display().to_string();
    let here = format!("-e constraint:node=={}", host.name());
    let mut all = Vec::new();
    for kit in ["0", "1"] {
        let mut command = cluster.docker().command()?;
        command.env("DOCKER_BUILDKIT", kit);
        command.args(["build", "--no-cache", "-t", "it:1", &dir]);
        all.extend(settled(&counter)?);
        cluster.docker().finish(&mut command, b"")?.ok()?;
        // Each new image is read. Other requests may follow once the client has no open connection, because buildx
        // connects repeatedly.
        let seen = named(&settled(&counter)?);
        let is_of_images = |sent: &&String| {
            let paths = ["GET /images/", "GET /info", "GET /events"];
            paths.iter().any(|path| sent.starts_with(path))
        };
        let of_images = seen.iter().filter(is_of_images).count();
        ensure!(of_images <= 11, "a build asked {seen:?}");
        all.extend(seen);
        // Without a format, CLI 29 requests manifests, which only the engines have.
        cluster.ok("images --format table")?;
        cost(&counter, &[])?;
        cluster.assert_output(&format!("run --rm {here} it:1"), "built")?;
        cluster.ok("tag it:1 it:2")?;
        cluster.ok("tag it:1 it:3")?;
        cluster.ok("rmi it:2")?;
        cluster.ok(&format!("run --name=made {here} busybox touch /it"))?;
        cluster.ok("commit made it:1")?;
        cluster.ok("commit made")?;
        cluster.ok("rm made")?;
    }
    let list = "images --no-trunc --format '{{.ID}} {{.Repository}}:{{.Tag}} {{.Size}}'";
    let missed_nothing = || -> Result<()> {
        let listed = cluster.ok(&format!("{list} --filter node={}", host.name()))?;
        let words = integration::cluster::words(list);
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let expected = host.docker(&words)?;
        ensure!(!listed.contains("flotilla-switch"), "{listed}");
        // The other engine has another ID for busybox.
        let created = |list: &str| -> Vec<String> {
            let is_created =
                |line: &&str| !line.contains("busybox") && !line.contains(" flotilla-switch:");
            let lines = list.lines().filter(is_created);
            let mut lines: Vec<_> = lines.map(str::to_owned).collect();
            lines.sort();
            lines
        };
        ensure!(
            created(&listed) == created(&expected),
            "{listed}\nthe engine: {expected}"
        );
        Ok(())
    };
    missed_nothing()?;
    cluster.ok("rmi it:1 it:3")?;
    cluster.ok("image prune -f")?;
    missed_nothing()?;
    let seen = all.into_iter().chain(settled(&counter)?);
    let lists = seen.filter(|sent| sent == "GET /images/json").count();
    ensure!(lists == 0, "its images were listed {lists} times");
    Ok(())
}

const STATS: &str = "GET /containers/ID/stats";

/// Returns the value of a series in the response to a scrape.
fn metric(metrics: &str, series: &str) -> Option<f64> {
    let value = |line: &str| {
        line.strip_prefix("flotilla_")?
            .strip_prefix(series)?
            .trim()
            .parse()
            .ok()
    };
    metrics.lines().find_map(value)
}

fn metrics(lab: &Lab) -> Result<()> {
    let (cluster, counter) = counted(lab)?;
    cluster.ok("run -d -m 64m --cpus 0.05 busybox sh -c 'while :; do :; done'")?;
    cluster.ok("create busybox true")?;
    cluster.error_text("create -m 900t busybox true")?;
    settled(&counter)?;
    let text = cluster.call("GET", "/metrics?usage=0", b"")?.text();
    cost(&counter, &[])?;
    for (series, value) in [
        ("leader", 1),
        ("placements_total", 2),
        (r#"refusals_total{reason="memory"}"#, 1),
        (r#"node_containers{node="host1",state="running"}"#, 1),
        (
            r#"node_memory_bytes{node="host1",kind="reserved"}"#,
            64 << 20,
        ),
    ] {
        ensure!(
            metric(&text, series) == Some(value.into()),
            "{series} is not {value}: {text}"
        );
    }
    let grafana = include_str!("../../../docs/operate/grafana.json");
    let words = grafana.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    for name in words.filter(|word| word.starts_with("flotilla_") && !word.contains("service")) {
        ensure!(text.contains(name), "the Grafana dashboard asks for {name}");
    }
    let started = std::time::Instant::now();
    wait::until_true(
        "the busy container to be measured",
        WAIT_TIMEOUT * 3,
        || {
            let text = cluster.call("GET", "/metrics", b"")?.text();
            let cores = metric(&text, r#"node_cpu_cores{node="host1",kind="used"}"#);
            Ok(cores.is_some_and(|cores| cores > 0.0 && cores < 1.5))
        },
    )?;
    let sent = named(&counter.take());
    let is_paced = sent.len() as u64 <= 2 + started.elapsed().as_secs() / 5;
    ensure!(is_paced && sent.iter().all(|one| one == STATS), "{sent:?}");
    Ok(())
}

/// Opens a page's update stream and waits until it contains this text.
fn watch(cluster: &Cluster, page: &str, words: &str) -> Result<Wire> {
    let mut wire = Wire::open(&cluster.manager.tcp())?;
    wire.timeout(WAIT_TIMEOUT * 3)?;
    let request =
        format!("GET /flotilla/dashboard/live?page={page} HTTP/1.1\r\nHost: docker\r\n\r\n");
    wire.send(request.as_bytes())?;
    wire.until(words.as_bytes())?;
    Ok(wire)
}

fn open_pages(lab: &Lab) -> Result<()> {
    let shown = Counter::before(&lab.host(0).tcp())?;
    let hidden = Counter::before(&lab.host(1).tcp())?;
    let cluster = Cluster::of(&[shown.endpoint(), hidden.endpoint()], WITHOUT_SAMPLING)?;
    let run = |node| {
        cluster.ok(&format!(
            "run -d -e constraint:node=={node} busybox sleep 600"
        ))
    };
    let one = run("host1")?;
    run("host1")?;
    run("host2")?;
    settled(&shown)?;
    settled(&hidden)?;
    let mut open = Vec::new();
    for page in ["waiting", "history", "containers", "what-if&name=host2"] {
        open.push(watch(&cluster, page, r#""notice":"""#)?);
    }
    cost(&shown, &[])?;
    let started = std::time::Instant::now();
    open.push(watch(
        &cluster,
        &format!("container&name={one}"),
        "Current usage:",
    )?);
    let mut sent = shown.take();
    ensure!(sent.iter().all(|sent| sent.contains(&one)), "{sent:?}");
    for _ in 0..20 {
        open.push(watch(&cluster, "&q=host1", " used, ")?);
    }
    sent.extend(shown.take());
    let is_paced = sent.len() as u64 <= 2 * (2 + started.elapsed().as_secs() / 5);
    ensure!(
        is_paced && named(&sent).iter().all(|one| one == STATS),
        "{sent:?}"
    );
    cost(&hidden, &[])
}

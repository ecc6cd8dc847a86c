//! Finding a container by every kind of name and ID, and by list filters.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_container_is_found_by_all_its_names", by_all_names),
        case("an_ambiguous_prefix_is_refused", ambiguous),
        case("unknown_objects_are_not_found", unknown),
        case("names_that_look_like_paths_are_names", strange_names),
        case("lists_are_filtered_as_on_one_engine", filters),
        case("lists_are_limited_over_all_nodes", limits),
        case("names_include_the_node_if_configured", names_with_node),
        case("a_conflicting_out_of_band_rename_is_reverted", misnamed),
        case("out_of_band_duplicates_are_distinguished", twins),
        case("dependencies_resolve_by_every_name", shared),
    ]
}

fn by_all_names(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let id = cluster.ok("run -d --name=web busybox sleep 600")?;
    cluster.ok("run -d --name=webby busybox sleep 600")?;
    let node = cluster.node_of("web")?;
    let node_id = cluster.ok("inspect -f {{.Node.ID}} web")?;
    let names = [
        "web".to_owned(),
        "/web".to_owned(),
        id.clone(),
        id[..12].to_owned(),
        id[..7].to_owned(),
        format!("{node}/web"),
        format!("{node_id}/web"),
    ];
    for name in &names {
        cluster
            .assert_output(&format!("exec {name} echo hi"), "hi")
            .context(name.clone())?;
        cluster.assert_output(&format!("container inspect -f {{{{.Id}}}} {name}"), &id)?;
    }
    let other = lab.hosts().iter().find(|host| host.name() != node);
    let other = other.context("no other host")?.name();
    cluster.assert_error(
        &format!("stop {other}/web"),
        &format!("No such container: {other}/web"),
    )?;
    cluster.assert_error("stop we", "No such container: we")?;
    cluster.assert_output(&format!("rm -f {node}/web"), &format!("{node}/web"))
}

fn ambiguous(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    // Seventeen IDs have only sixteen possible first digits, so two of them begin with the same one.
    let mut ids: Vec<String> = Vec::new();
    let prefix = loop {
        let id = cluster.ok("create busybox true")?;
        let twin = ids.iter().find(|other| other[..1] == id[..1]);
        if twin.is_some() {
            break id[..1].to_owned();
        }
        ids.push(id);
    };
    cluster.assert_error(
        &format!("start {prefix}"),
        &format!("multiple IDs found with provided prefix: {prefix}"),
    )?;
    let response = cluster.call("GET", &format!("/containers/{prefix}/json"), b"")?;
    ensure!(response.status == 400, "{response:?}");
    Ok(())
}

fn unknown(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for line in [
        "logs nosuch",
        "start nosuch",
        "stop nosuch",
        "kill nosuch",
        "pause nosuch",
        "rm nosuch",
        "rm nosuch/nosuch",
        "top nosuch",
        "diff nosuch",
        "wait nosuch",
        "attach nosuch",
        "exec nosuch true",
        "rename nosuch other",
        "update -m 64m nosuch",
        "commit nosuch it:1",
        "cp nosuch:/x -",
        "port nosuch",
        "stats --no-stream nosuch",
    ] {
        let error_text = cluster.error_text(line)?;
        let expected = if line.contains('/') && !line.contains(':') {
            "No such container: nosuch/nosuch"
        } else {
            "No such container: nosuch"
        };
        contains(&error_text, expected).with_context(|| format!("docker {line}"))?;
    }
    // The CLI requests every kind of object, and then prints its own message.
    cluster.assert_error("inspect nosuch", "no such object: nosuch")
}

fn strange_names(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    // The handler script `container_names` has more of them.
    for name in ["json", "exec"] {
        let id = cluster.ok(&format!("run -d --name={name} busybox sleep 600"))?;
        cluster.assert_output(&format!("inspect -f {{{{.Id}}}} {name}"), &id)?;
        cluster.assert_output(&format!("exec {name} echo hi"), "hi")?;
        cluster.assert_output(&format!("stop -t 0 {name}"), name)?;
        cluster.assert_output(&format!("rm {name}"), name)?;
    }
    cluster.assert_output("ps -aq", "")
}

fn filters(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=one -l app=web -l tier=front -p 8080:80 busybox sleep 600")?;
    cluster.ok("run -d --name=two -l app=web busybox sleep 600")?;
    cluster.ends_with("run --name=over -l app=job busybox sh -c 'exit 3'", 3)?;
    cluster.ok("create --name=made busybox true")?;
    let first = cluster.ok("inspect -f {{.Id}} one")?;
    let node = cluster.node_of("one")?;
    let on_node = cluster.ok("ps -a --format '{{.Names}} {{.Label \"com.flotilla.node\"}}'")?;
    let mut on_node: Vec<&str> = on_node
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, at)| *at == node)
        .map(|(name, _)| name)
        .collect();
    on_node.sort_unstable();
    let on_node = on_node.join("\n");
    let table = [
        ("", "one\ntwo"),
        ("-a", "made\none\nover\ntwo"),
        ("--filter name=o", "one\ntwo"),
        ("-a --filter name=^o", "one\nover"),
        ("--filter name=^/one$", "one"),
        ("-a --filter label=app=web", "one\ntwo"),
        ("-a --filter label=app", "one\nover\ntwo"),
        ("-a --filter label=app=web --filter label=tier", "one"),
        ("--filter status=exited", "over"),
        ("--filter status=created", "made"),
        (
            "--filter status=running --filter status=created",
            "made\none\ntwo",
        ),
        ("-a --filter exited=3", "over"),
        ("-a --filter ancestor=busybox", "made\none\nover\ntwo"),
        (
            "-a --filter ancestor=busybox:latest",
            "made\none\nover\ntwo",
        ),
        ("-a --filter ancestor=nosuch", ""),
        ("-a --filter since=two", "made\nover"),
        ("-a --filter before=two", "one"),
        ("--filter publish=8080", "one"),
        ("--filter publish=8080-8090/tcp", "one"),
        ("--filter expose=80", "one"),
        ("--filter network=bridge", "one\ntwo"),
        ("--filter health=none", "one\ntwo"),
    ];
    let check = |line: &str, expected: &str| {
        let listed = cluster.ok(&format!("ps {line} --format {{{{.Names}}}}"))?;
        let mut names: Vec<&str> = listed.lines().collect();
        names.sort_unstable();
        ensure!(
            names.join("\n") == expected,
            "ps {line}: {names:?}, not {expected:?}"
        );
        Ok(())
    };
    for (line, expected) in table {
        check(line, expected)?;
    }
    check(&format!("--filter id={first}"), "one")?;
    check(&format!("--filter id={}", &first[..9]), "one")?;
    check(&format!("-a --filter node={node}"), &on_node)?;
    check(
        &format!("-a --filter label=com.flotilla.node={node}"),
        &on_node,
    )?;
    check("-a --filter node=nosuch", "")?;
    cluster.assert_error("ps --filter nosuch=x", "invalid filter 'nosuch'")?;
    cluster.assert_error(
        "ps --filter status=nosuch",
        "invalid filter 'status=nosuch'",
    )?;
    cluster.assert_error("ps --filter since=nosuch", "No such container: nosuch")?;
    cluster.assert_output("ps -q --no-trunc --filter name=one", &first)?;
    cluster.assert_output("ps -q --filter name=one", &first[..12])?;
    let size = cluster.ok("ps -s --filter name=one --format {{.Size}}")?;
    contains(&size, "virtual")
}

fn limits(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for name in ["c1", "c2", "c3", "c4", "c5"] {
        cluster.ok(&format!("create --name={name} busybox true"))?;
    }
    let names = "--format {{.Names}}";
    cluster.assert_output(&format!("ps -n 3 {names}"), "c5\nc4\nc3")?;
    cluster.assert_output(&format!("ps -l {names}"), "c5")?;
    cluster.assert_output(&format!("ps -a {names}"), "c5\nc4\nc3\nc2\nc1")?;
    cluster.assert_output(&format!("ps -n 2 --filter before=c4 {names}"), "c3\nc2")?;
    cluster.assert_output(&format!("ps {names}"), "")
}

fn names_with_node(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=web busybox sleep 600")?;
    let node = cluster.node_of("web")?;
    cluster.assert_output("ps --format {{.Names}}", "web")?;
    drop(cluster);
    let noded = Cluster::of(&lab.endpoints(), &["--names=node"])?;
    // The CLI shows a name with a slash only with `--no-trunc`.
    let both = format!("{node}/web,web");
    noded.wait_for_output(
        "ps --no-trunc --format {{.Names}}",
        &both,
        crate::cli::WAIT_TIMEOUT,
    )?;
    noded.assert_output("ps --format {{.Names}}", "web")?;
    let list = noded.call("GET", "/containers/json", b"")?.json()?;
    let names = serde_json::json!([format!("/{node}/web")]);
    ensure!(list[0]["Names"] == names, "{list}");
    noded.assert_output("inspect -f {{.Name}} web", &format!("/{node}/web"))?;
    for filter in [
        "web".to_owned(),
        "^/web$".to_owned(),
        format!("^/{node}/web$"),
    ] {
        let line = format!("ps --no-trunc --filter name={filter} --format {{{{.Names}}}}");
        noded.assert_output(&line, &both)?;
    }
    noded.assert_output(&format!("exec {node}/web echo hi"), "hi")
}

fn misnamed(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=web -e constraint:node==host1 busybox sleep 600")?;
    cluster.ok("run -d --name=db -e constraint:node==host2 busybox sleep 600")?;
    let host = lab.host(0);
    let id = cluster.ok("inspect -f {{.Id}} web")?;
    let named = |expected: &str| {
        let named = || Ok(host.docker(&["inspect", "-f", "{{.Name}}", &id])? == expected);
        integration::wait::until_true(
            &format!("it is called {expected}"),
            crate::cli::WAIT_TIMEOUT,
            named,
        )
    };
    // The name is free on its own node, but another container of the cluster has it.
    host.docker(&["rename", "web", "db"])?;
    named("/web")?;
    cluster.wait_for_output(
        &format!("inspect -f {{{{.Name}}}} {id}"),
        "/web",
        crate::cli::WAIT_TIMEOUT,
    )?;
    cluster.assert_output("inspect -f {{.Node.Name}} db", "host2")?;
    // A rename to a free name is adopted.
    host.docker(&["rename", "web", "site"])?;
    cluster.wait_for_output("inspect -f {{.Id}} site", &id, crate::cli::WAIT_TIMEOUT)?;
    named("/site")
}

fn twins(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for host in &lab.hosts()[..2] {
        host.docker(&["run", "-d", "--name=twin", "busybox", "sleep", "600"])?;
    }
    let both = "ps -q --filter name=twin";
    integration::wait::until_true("both to be seen", crate::cli::WAIT_TIMEOUT, || {
        Ok(cluster.ok(both)?.lines().count() == 2)
    })?;
    let error_text = cluster.error_text("stop -t 0 twin")?;
    contains(&error_text, "container name twin exists on host1 and host2")?;
    contains(&error_text, "host1/twin, host2/twin")?;
    cluster.assert_output("stop -t 0 host2/twin", "host2/twin")?;
    ensure!(
        lab.host(0).ps(&["-q"])?.lines().count() == 1,
        "the wrong one stopped"
    );
    let error_text = cluster.error_text("run --name=twin busybox true")?;
    contains(
        &error_text,
        "The container name \"/twin\" is already in use by container",
    )?;
    for share in SHARES {
        let line = format!("create {}", share.replace("NAME", "twin"));
        let error_text = cluster.error_text(&line)?;
        contains(
            &error_text,
            "container name twin exists on host1 and host2: use host1/twin, host2/twin or an ID",
        )
        .context(line)?;
    }
    cluster.ok("rm -f host1/twin host2/twin").map(drop)
}

/// All kinds of dependencies between containers.
const SHARES: [&str; 6] = [
    "--network container:NAME busybox true",
    "--pid container:NAME busybox true",
    "--ipc container:NAME busybox true",
    "--volumes-from NAME:ro busybox test -f /data/it",
    "--link NAME busybox ping -c 1 shared",
    "--network pair --link NAME:db busybox ping -c 1 db",
];

fn shared(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create host2/pair")?;
    let id = cluster.ok(
        "run -d --name=shared --ipc=shareable -v /data -e constraint:node==host2 busybox sh -c \
         'touch /data/it; sleep 600'",
    )?;
    cluster.ok("network connect pair shared")?;
    let qualified = format!("host2/{}", &id[..12]);
    for name in ["shared", "host2/shared", &qualified] {
        for share in SHARES {
            // Name servers do not know containers by ID.
            if share.contains("ping -c 1 shared") && name == qualified {
                continue;
            }
            let line = share.replace("NAME", name);
            cluster.ok(&format!("run --name=with {line}"))?;
            cluster
                .assert_output("inspect -f {{.Node.Name}} with", "host2")
                .with_context(|| line.clone())?;
            cluster.ok("rm with")?;
        }
    }
    Ok(())
}

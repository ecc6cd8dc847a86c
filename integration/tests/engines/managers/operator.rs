//! The commands of an operator with three managers, from the loss of one to the loss of all.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::{self, State};
use integration::client::{Docker, Output};
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::managers::{Managers, SETTLE_TIMEOUT, address};
use integration::{http, wait};

use crate::managers::{ALL, MANAGERS};

/// Tests the role of followers.
pub(crate) fn followers(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, MANAGERS)?;
    build_and_run(&managers)?;
    with_one_leader(&mut managers, follower_returns)?;
    with_one_leader(&mut managers, |managers, leader| {
        missed_by_leader(lab, managers, leader)
    })?;
    managers.until_settled()?;
    let before = elections(&managers);
    managers
        .flotilla(next(managers.leader()?), "manager step-down")?
        .ok()?;
    wait::until_true("another leader", SETTLE_TIMEOUT, || {
        Ok(elections(&managers) > before)
    })
}

/// Loses one manager, then the quorum, then all managers. A container keeps running throughout.
pub(crate) fn losses(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, MANAGERS)?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup");
    managers
        .run(1, "run -d --name web busybox sleep 600")?
        .ok()?;
    managers.flotilla(1, "settings strategy=binpack")?.ok()?;
    let before = kept(managers.manager(1))?;
    managers
        .flotilla(1, &format!("backup {}", backup.display()))?
        .ok()?;

    remove_first(lab, &mut managers)?;
    certify_at_survivor(lab, &managers, &dir.path().join("alice"))?;
    join_by_force(lab, &managers)?.kill()?;

    managers.kill(2)?;
    without_leader(&managers)?;
    recover(&mut managers)?;
    goes_on(managers.manager(1), &before)?;
    confirm_credentials(lab, &managers, &dir.path().join("alice"))?;

    managers.kill(1)?;
    let data = dir.path().join("data");
    let restore = format!("restore {} --data {}", backup.display(), data.display());
    has(
        &managers.flotilla(1, &restore)?.ok()?,
        "3 nodes, 1 container",
    )?;
    goes_on(&Flotilla::start_on(&data, &lab.endpoints()[..1])?, &before)
}

pub(crate) fn has(output: &str, part: &str) -> Result<()> {
    ensure!(output.contains(part), "{part:?} is not in: {output}");
    Ok(())
}

fn next(manager: usize) -> usize {
    (manager + 1) % MANAGERS
}

/// Returns the number of elections won so far.
fn elections(managers: &Managers<'_>) -> usize {
    let logs = ALL.map(|index| managers.manager(index).log()).concat();
    logs.matches("this manager leads").count() - logs.matches("this manager leads no more").count()
}

/// Runs a check during which no manager may be elected.
fn with_one_leader(
    managers: &mut Managers<'_>,
    check: impl Fn(&mut Managers<'_>, usize) -> Result<()>,
) -> Result<()> {
    managers.until_settled()?;
    let before = elections(managers);
    let leader = managers.leader()?;
    let outcome = check(managers, leader);
    ensure!(
        elections(managers) == before,
        "a leader was elected during the check, which returned {outcome:?}"
    );
    outcome
}

/// A tag resolves to the image just built through a follower, even on nodes that have the previous image.
fn build_and_run(managers: &Managers<'_>) -> Result<()> {
    let follower = next(managers.leader()?);
    for word in ["first", "second"] {
        let file = format!("FROM busybox\nCMD echo {word}\n");
        managers
            .docker(follower)
            .run_with(&["build", "-t", "built", "-"], file.as_bytes())?
            .ok()?;
        for node in ["host1", "host2"] {
            let line = format!("run --rm -e constraint:node=={node} built");
            has(&managers.run(follower, &line)?.ok()?, word)?;
        }
    }
    managers.run(follower, "rmi built")?.ok().map(drop)
}

/// A follower rejoins after a partition long enough for it to request votes, and again after a crash.
fn follower_returns(managers: &mut Managers<'_>, leader: usize) -> Result<()> {
    let follower = next(leader);
    let cuts = managers.isolate(follower)?;
    until_without_leader(managers, follower)?;
    managers.run(leader, "create busybox")?.ok()?;
    drop(cuts);
    managers.until_settled()?;
    managers.kill(follower)?;
    managers.revive(follower)?;
    managers.until_settled()
}

fn until_without_leader(managers: &Managers<'_>, index: usize) -> Result<()> {
    wait::until_true("the leader to be missed", SETTLE_TIMEOUT, || {
        Ok(managers.leader_seen_by(index)?.is_none())
    })
}

/// A node that only the leader cannot reach is not lost: it keeps its containers but gets no new ones.
fn missed_by_leader(lab: &Lab, managers: &Managers<'_>, leader: usize) -> Result<()> {
    let other = next(leader);
    let node = lab.host(other).name();
    let line = format!("run -d --restart=always -e constraint:node==~{node} busybox sleep 600");
    let id = managers.run(other, &line)?.ok()?;
    let _cut = managers.block_engine(leader, other)?;
    wait::until_true("the leader to say why", SETTLE_TIMEOUT, || {
        let shown = http::get(
            &managers.unix(leader),
            &format!("{}/{node}", admin_api::NODES),
            SETTLE_TIMEOUT,
        )?;
        has(&shown.text(), "but not the one that leads").map(|()| true)
    })?;
    let place = |id: &str| {
        managers
            .run(other, &format!("inspect -f {{{{.Node.Name}}}} {id}"))?
            .ok()
    };
    let new = managers.run(other, &line)?.ok()?;
    ensure!(place(&new)? != node, "{node} has taken new work");
    has(&place(&id)?, node)?;
    managers
        .run(other, &format!("exec {id} true"))?
        .ok()
        .map(drop)
}

fn remove_first(lab: &Lab, managers: &mut Managers<'_>) -> Result<()> {
    let first = address(lab.host(0));
    let remove = format!("manager rm {first}");
    // The manager is the leader, or at least reachable.
    has(&managers.flotilla(1, &remove)?.error_text()?, " first")?;
    has(&managers.flotilla(1, "manager ls")?.ok()?, &first)?;
    managers.kill(0)?;
    managers.leader()?;
    let token = managers.flotilla(1, "manager token")?.ok()?;
    let removed = managers.flotilla(1, &remove)?;
    has(&removed.stderr, "Replaced the encryption key")?;
    has(&removed.ok()?, &first)?;
    ensure!(managers.flotilla(1, "manager token")?.ok()? != token);
    until_listed(managers, &["leader", "voter"])
}

/// Waits until `flotilla manager ls` shows just these roles.
fn until_listed(managers: &Managers<'_>, expected: &[&str]) -> Result<()> {
    wait::until_true("the list of managers", SETTLE_TIMEOUT, || {
        let table = managers.flotilla(1, "manager ls")?.ok()?;
        let rows = table.lines().skip(1);
        let mut roles: Vec<_> = rows
            .filter_map(|row| row.split_whitespace().nth(2))
            .collect();
        roles.sort_unstable();
        ensure!(roles == expected, "{table}");
        Ok(true)
    })
}

/// A client certificate issued by one survivor is accepted by the other.
fn certify_at_survivor(lab: &Lab, managers: &Managers<'_>, dir: &Path) -> Result<()> {
    managers
        .flotilla(
            1,
            &format!("client-cert alice --role admin --out {}", dir.display()),
        )?
        .ok()?;
    has(&list_over_tls(lab, 2, dir)?.ok()?, "web")
}

/// The certificate in `dir` works again only after the confirmation.
fn confirm_credentials(lab: &Lab, managers: &Managers<'_>, dir: &Path) -> Result<()> {
    let confirm = "manager confirm-restore";
    has(&list_over_tls(lab, 1, dir)?.error_text()?, confirm)?;
    wait::until("the problem", SETTLE_TIMEOUT, || {
        has(&managers.flotilla(1, "status")?.stdout, confirm).map(Some)
    })?;
    has(&managers.flotilla(1, confirm)?.error_text()?, "--yes")?;
    has(&list_over_tls(lab, 1, dir)?.error_text()?, "suspended")?;
    let confirmed = managers.flotilla(1, &format!("{confirm} --yes"))?.ok()?;
    has(&confirmed, "Bring back certificate alice")?;
    has(&confirmed, "Replaced the encryption key")?;
    has(&list_over_tls(lab, 1, dir)?.ok()?, "web")
}

fn list_over_tls(lab: &Lab, manager: usize, dir: &Path) -> Result<Output> {
    let docker = Docker::new(&format!("tcp://{}", address(lab.host(manager))))?;
    let mut command = docker.command()?;
    command
        .env("DOCKER_CERT_PATH", dir)
        .args(["--tlsverify", "ps"]);
    docker.finish(&mut command, b"")
}

/// A machine that cannot reach an engine joins with the printed command only if `--force` is added.
fn join_by_force(lab: &Lab, managers: &Managers<'_>) -> Result<Flotilla> {
    let line = managers.flotilla(2, "manager token")?.ok()?;
    let printed = line.strip_prefix("flotilla serve ").context(line.clone())?;
    let join = |more: &[&str]| {
        let own = format!(
            "{printed} --listen tcp://0.0.0.0:2376 --advertise {}",
            address(lab.host(0))
        );
        let arguments: Vec<_> = own.split(' ').chain(more.iter().copied()).collect();
        let mut manager = Flotilla::prepared(&[], &arguments)?;
        manager.move_beside(lab.host(0))?;
        manager.start_again().map(|()| manager)
    };
    let _cut = managers.block_engine(0, 1)?;
    let error_text = join(&[]).err().context("it joined without an engine")?;
    has(
        &format!("{error_text:#}"),
        &format!("node {} (", lab.host(1).name()),
    )?;
    until_listed(managers, &["leader", "voter"])?;
    let manager = join(&["--force"])?;
    until_listed(managers, &["leader", "voter", "voter"])?;
    Ok(manager)
}

/// Reads and streams keep working, and writes get a retryable error.
fn without_leader(managers: &Managers<'_>) -> Result<()> {
    until_without_leader(managers, 1)?;
    has(&managers.run(1, "ps")?.ok()?, "web")?;
    has(&managers.run(1, "exec web echo here")?.ok()?, "here")?;
    let reply = http::request(
        &managers.unix(1),
        "POST",
        "/containers/web/kill",
        b"",
        SETTLE_TIMEOUT,
    )?;
    ensure!(reply.status == 503, "{}", reply.head);
    has(&reply.head.to_lowercase(), "retry-after: ")?;
    has(&reply.text(), "the cluster has no leader")
}

fn recover(managers: &mut Managers<'_>) -> Result<()> {
    let asks = format!("recover --data {}", managers.manager(1).data().display());
    let does = format!("{asks} --yes");
    managers
        .flotilla(1, &does)?
        .error_text()
        .context("while the manager runs")?;
    managers.stop(1)?;
    has(
        &managers.flotilla(1, &asks)?.error_text()?,
        "nothing was changed",
    )?;
    has(&managers.flotilla(1, &does)?.ok()?, "3 nodes, 1 container")?;
    managers.revive(1)?;
    until_listed(managers, &["leader"])
}

/// Returns the container's current run, and the settings, which no engine stores.
fn kept(manager: &Flotilla) -> Result<String> {
    let run = manager
        .docker()?
        .run(&["inspect", "-f", "{{.Id}} {{.State.Pid}}", "web"])?
        .ok()?;
    let settings = http::get(&manager.unix(), "/flotilla/v1/settings", SETTLE_TIMEOUT)?.text();
    has(&settings, "binpack")?;
    Ok(run + &settings)
}

/// Checks that a lone manager has all nodes and stored state, and accepts writes.
fn goes_on(manager: &Flotilla, before: &str) -> Result<()> {
    wait::until_true("all nodes", SETTLE_TIMEOUT, || {
        let reply = http::get(&manager.unix(), admin_api::NODES, SETTLE_TIMEOUT)?;
        let nodes: Vec<admin_api::Node> = serde_json::from_slice(&reply.body)?;
        let ready = nodes
            .iter()
            .filter(|node| node.status.state == State::Ready && node.counted);
        Ok(ready.count() == MANAGERS)
    })?;
    has(&kept(manager)?, before)?;
    let docker = manager.docker()?;
    has(
        &docker
            .run(&["create", "--name=web", "busybox"])?
            .error_text()?,
        "already in use",
    )?;
    docker
        .run(&["run", "--rm", "busybox", "true"])?
        .ok()
        .map(drop)
}

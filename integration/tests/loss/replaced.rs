//! What becomes of a rescheduled container on its former host.

use anyhow::{Result, ensure};
use integration::compose::Project;
use integration::lab::Lab;
use integration::pool::Pool;

use super::{MOVED, SETTLED, WHO, answers, free_port, host_of, running, runs_elsewhere};

const PROJECT: &str = r"
services:
  web:
    image: busybox
    restart: always
    stop_grace_period: 0s
    command: sh -c 'echo started on $$HOSTNAME | tee /note; exec sleep 6000'
";

pub(super) fn kept(lab: &Lab) -> Result<()> {
    let (web, kept) = ("shop-web-1", "shop-web-1.superseded");
    let pool = Pool::over(lab)?;
    let shop = Project::new(&pool, "shop", PROJECT)?;
    shop.ok("up -d")?;
    let host = host_of(lab, &pool, web)?;
    let note = pool.ok(&format!("exec {web} cat /note"))?;
    let old = pool.ok(&format!("inspect -f {{{{.Id}}}} {web}"))?;
    host.cut()?;
    runs_elsewhere(&pool, web, host)?;
    host.heal()?;
    let all = "ps -a --filter label=com.flotilla.superseded --format '{{.Names}} {{.State}}'";
    pool.comes_to_say(all, &format!("{kept} exited"), MOVED)?;
    pool.wait_until_ready(3)?;
    shop.is_up_to_date()?;

    // A program that holds the old id reaches the replacement. The kept container is listed under another id.
    let alias = pool.ok("ps -aq --filter label=com.flotilla.superseded")?;
    for (id, name) in [(&old, web), (&alias, kept)] {
        pool.says(
            &format!("inspect -f {{{{.Name}}}} {id}"),
            &format!("/{name}"),
        )?;
        pool.says(
            &format!("ps -a --filter id={id} --format {{{{.Names}}}}"),
            name,
        )?;
    }
    let inspected = pool.ok(&format!("inspect -f {{{{.Id}}}} {kept}"))?;
    ensure!(
        inspected.starts_with(&alias),
        "{inspected} is listed as {alias}"
    );

    // An engine starts containers with the policy `always` before it answers, even stopped ones.
    host.stop_engine()?;
    host.start_engine()?;
    ensure!(running(host, web)? == 0, "it has started by itself");
    pool.wait_until_ready(3)?;

    // A drain keeps the next one, under another name.
    let second = host_of(lab, &pool, web)?.name();
    pool.flotilla(&format!("node drain --wait {second}"))?
        .ok()?;
    pool.comes_to_say(all, &format!("{kept}-2 exited\n{kept} exited"), SETTLED)?;
    shop.ok("down")?;
    pool.says("network ls -q --filter name=shop", "")?;

    pool.says(&format!("logs {kept}"), &note)?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("note");
    pool.ok(&format!("cp {kept}:/note {}", copy.display()))?;
    ensure!(std::fs::read_to_string(&copy)?.trim() == note);

    // A container that a user has started does not expire.
    pool.ok(&format!("start {kept}-2"))?;
    pool.flotilla("settings keep-replaced=1s")?.ok()?;
    pool.comes_to_say(all, &format!("{kept}-2 running"), SETTLED)?;
    pool.ok(&format!("rm -f {kept}-2"))?;
    pool.says("ps -aq", "")
}

pub(super) fn cancelled(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let port = free_port()?;
    pool.ok("network create front")?;
    let id = pool.ok(&format!(
        "run -d --name web --hostname web --restart always --network front -p {port}:80 {WHO}"
    ))?;
    let host = host_of(lab, &pool, "web")?;
    let facts =
        format!("inspect -f '{{{{.Id}}}} {{{{.State.StartedAt}}}} {{{{.State.Running}}}}' {id}");
    let before = pool.ok(&facts)?;
    // The other engines refuse to create the replacement as long as its name is taken there.
    let others = || lab.hosts().iter().filter(|one| one.name() != host.name());
    for other in others() {
        other.docker(&["create", "--name", "web", "busybox", "true"])?;
    }
    host.cut()?;
    let state = format!("ps -a --filter id={id} --format {{{{.State}}}}");
    pool.comes_to_say(&state, "restarting", MOVED)?;
    host.heal()?;
    pool.wait_until_ready(3)?;
    for other in others() {
        other.docker(&["rm", "web"])?;
    }
    pool.comes_to_say("ps -aq --no-trunc", &id, SETTLED)?;
    pool.says(&facts, &before)?;
    answers(port, "web")?;
    pool.says("run --rm --network front busybox wget -qO- web", "web")
}

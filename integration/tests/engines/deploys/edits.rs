//! Local edits to a bound directory that a container has written to.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::deploys::TIMEOUT;
use integration::harness::{Case, case};
use integration::lab::Lab;

use super::assert_contains;

const FILES: &str = "exec shop-worker-1 sh -c 'cd /jobs; cat task state new/task .cache'";

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("edits_to_written_data_are_named_and_pushed", on_request),
        case("edits_to_written_data_follow_a_label", with_label),
    ]
}

/// Starts a worker that has added a cache file, and changed the file `state`.
fn worker<'a>(cluster: &'a Cluster, labels: &str) -> Result<Project<'a>> {
    let file = format!(
        "services: {{worker: {{image: busybox, stop_signal: SIGKILL, volumes: ['./jobs:/jobs'], labels: {{{labels}}}, \
         command: sh -c 'echo -n node- >/jobs/state; echo -n cache >/jobs/.cache; exec sleep 600'}}}}"
    );
    let project = Project::new(cluster, "shop", &file)?;
    project.write("jobs/task", "one-")?;
    project.write("jobs/state", "first-")?;
    project.ok("up -d")?;
    cluster.wait_for_output("exec shop-worker-1 cat /jobs/.cache", "cache", TIMEOUT)?;
    project.is_up_to_date()?;
    for (path, text) in [("task", "two-"), ("state", "client-"), ("new/task", "new-")] {
        project.write(&format!("jobs/{path}"), text)?;
    }
    Ok(project)
}

fn up(project: &Project<'_>) -> Result<String> {
    let output = project.run("up -d")?;
    ensure!(output.code == 0, "{output:?}");
    Ok(output.stderr)
}

fn on_request(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = worker(&cluster, "")?;
    for command in ["up -d", "restart"] {
        assert_contains(
            &project.run(command)?.error_text()?,
            &[
                "no local edit was applied",
                "./jobs/state",
                "com.flotilla.local-edits",
            ],
        )?;
    }
    let preview = project
        .flotilla("files push --dry-run ./jobs")?
        .error_text()?;
    assert_contains(
        &preview,
        &["Would update ./jobs/task", "Conflict ./jobs/state"],
    )?;
    cluster.assert_output("exec shop-worker-1 cat /jobs/task", "one-")?;
    let pushed = project.flotilla("files push ./jobs")?.error_text()?;
    assert_contains(&pushed, &["Updated ./jobs/task", "Conflict ./jobs/state"])?;
    cluster.assert_output(FILES, "two-node-new-cache")?;

    project.write("jobs/state", "first-")?;
    project.is_up_to_date()?;
    project.write("jobs/task", "three-")?;
    up(&project)?;
    cluster.assert_output(FILES, "three-node-new-cache")?;
    assert_contains(&project.flotilla("files push ./jobs")?.ok()?, &["no edits"])?;
    project.is_up_to_date()?;

    // These files are again those with which the container was created.
    project.write("jobs/task", "hotfix-")?;
    project.ok("restart")?;
    cluster.assert_output("exec shop-worker-1 cat /jobs/task", "hotfix-")?;
    project.write("jobs/task", "three-")?;
    up(&project)?;
    cluster.assert_output("exec shop-worker-1 cat /jobs/task", "three-")?;
    project.is_up_to_date()?;

    std::fs::set_permissions(
        project.dir().join("jobs/task"),
        PermissionsExt::from_mode(0o755),
    )?;
    up(&project)?;
    cluster.assert_output("exec shop-worker-1 stat -c %a /jobs/task", "755")?;

    std::fs::remove_dir_all(project.dir().join("jobs/new"))?;
    up(&project)?;
    cluster.assert_output(
        "exec shop-worker-1 sh -c 'echo /jobs/*'",
        "/jobs/state /jobs/task",
    )?;
    project.is_up_to_date()?;
    project.flotilla("rollback shop 1")?.ok()?;
    cluster.assert_output("exec shop-worker-1 cat /jobs/task", "one-")
}

fn with_label(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = worker(&cluster, "com.flotilla.local-edits: push")?;
    assert_contains(&up(&project)?, &["not deployed", "jobs/state"])?;
    cluster.assert_output(FILES, "two-node-new-cache")?;
    project.is_up_to_date()?;
    project.write("jobs/task", "three-")?;
    up(&project)?;
    cluster.assert_output(FILES, "three-node-new-cache")
}

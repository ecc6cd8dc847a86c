//! The `deploy:` keys that Compose does not send.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::Lab;

const FILE: &str = "
services:
  app:
    image: busybox
    command: sleep 600
    cap_drop: [
      NET_RAW
    ]
    stop_signal: SIGKILL
    network_mode: bridge
    deploy:
      labels: {tier: front, com.flotilla.scale: 1-3}
      placement: {constraints: [node.hostname == NODE]}
      update_config: {order: start-first, delay: 5s}
";
const LIST: &str =
    r#"ps --filter name=keys-app-1$ --format '{{.Label "com.flotilla.node"}} {{.Label "tier"}}'"#;

pub(super) fn applied(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(&cluster, "keys", FILE)?;
    project.write("more.yaml", "services: {}")?;
    let included = format!("include: [\"${{MORE:-more.yaml}}\"]{FILE}");
    project.write("compose.yaml", &included)?;
    let error = project.run("up -d")?.error_text()?;
    ensure!(error.contains("compose.yaml, line 1"), "{error}");
    project.ok("down")?;

    for node in [lab.host(2).name(), lab.host(1).name()] {
        project.write("compose.yaml", &FILE.replace("NODE", node))?;
        let output = project.run("up -d")?;
        for key in ["com.flotilla.scale", "deploy.update_config.delay"] {
            ensure!(
                output.code == 0 && output.stderr.contains(key),
                "{output:?}"
            );
        }
        cluster.assert_output(LIST, &format!("{node} front"))?;
    }
    let broken = FILE
        .replace("NODE", lab.host(1).name())
        .replace("sleep 600", "sleep never");
    project.write("compose.yaml", &broken)?;
    let error = project.run("up -d")?.error_text()?;
    ensure!(error.contains("rolled back"), "{error}");

    project.write("compose.yaml", &FILE.replace("NODE", "$HOME"))?;
    let error = project.run("up -d")?.error_text()?;
    ensure!(error.contains("would lose"), "{error}");

    // No node has the name NODE.
    project.write("compose.yaml", FILE)?;
    let error = project.run("up -d")?.error_text()?;
    ensure!(error.contains("node.hostname == NODE"), "{error}");
    cluster.flotilla("settings deploy-keys=ignore")?.ok()?;
    project.ok("up -d")?;
    cluster.assert_output("ps -q --filter name=keys-app-1$ --filter label=tier", "")
}

/// Compose creates `db` first, which determines the node of the project's network.
pub(super) fn later_service(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = "services: {db: &base {image: busybox}, \
        web: {<<: *base, depends_on: [db], deploy: {placement: {constraints: [node.hostname == NODE]}}}}";
    // The strategy would choose another node for the second project.
    let node = lab.host(1).name();
    for name in ["first", "second"] {
        Project::new(&cluster, name, &file.replace("NODE", node))?.ok("create")?;
    }
    cluster.assert_output(
        r#"ps -a --format '{{.Label "com.flotilla.node"}}'"#,
        &[node; 4].join("\n"),
    )
}

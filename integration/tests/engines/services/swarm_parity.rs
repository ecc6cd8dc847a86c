//! Runs the same commands against a cluster and an engine in swarm mode. Exit codes and output must match, except for
//! IDs, names and times.

use anyhow::{Result, ensure};
use integration::client::{Docker, Output};
use integration::cluster::{Cluster, words};
use integration::lab::Lab;

/// Commands with the same output on both sides, in this order.
const SAME: &[&str] = &[
    "service create --no-resolve-image --detach --name web --replicas 2 --label a=b --env X=1 busybox sleep 600",
    "service ls --format '{{.Name}} {{.Mode}} {{.Image}} {{.Ports}}'",
    "service inspect -f '{{json .Spec.Labels}} {{json .Spec.Mode}} {{json .Spec.TaskTemplate.ContainerSpec}}' web",
    "service inspect -f '{{json .Spec.UpdateConfig}} {{json .Spec.RollbackConfig}} {{json .Spec.EndpointSpec}}' web",
    "service inspect -f '{{json .Spec.TaskTemplate.RestartPolicy}} {{json .Spec.TaskTemplate.Resources}}' web",
    "service ls --filter mode=global -q",
    "service ls --filter nosuch=x",
    "service ls --filter label=a=b --format {{.Name}}",
    "service inspect nosuch",
    "service ps nosuch",
    "service rm nosuch",
    "service scale nosuch=2",
    "service logs nosuch",
    "service rollback web",
    "service create --no-resolve-image --name web busybox",
    "service create --no-resolve-image --name bad_name- busybox",
    "service create --no-resolve-image --constraint x busybox",
    "service create --no-resolve-image --limit-memory 1m busybox",
    "service create --no-resolve-image --mount type=volume,target=/a --mount type=volume,target=/a busybox",
    "service create --no-resolve-image --network nosuch busybox",
    "service create --no-resolve-image --endpoint-mode dnsrr -p 80 busybox",
    "service scale --detach web=1",
    "service inspect -f '{{json .Spec.Mode}} {{json .PreviousSpec.Mode}}' web",
    "service update --no-resolve-image --detach --label-add c=d web",
    "service inspect -f '{{json .Spec.Labels}}' web",
    "node inspect nosuch",
    "node ls --format '{{.Status}} {{.ManagerStatus}}' --filter role=manager",
    "node ls --filter nosuch=x",
    "node promote nosuch",
    "swarm init",
    "swarm unlock-key -q",
    "stack ls",
    "stack ps nosuch",
    "stack services nosuch",
    "secret ls -q",
    "config ls -q",
    "secret create --label a=b key /etc/hostname",
    "secret create key /etc/hostname",
    "secret create bad/name /etc/hostname",
    "secret create empty /dev/null",
    "secret inspect -f '{{json .Spec}}' key",
    "secret inspect nosuch",
    "secret ls --format '{{.Name}} {{.Driver}}' --filter name=ke",
    "secret ls --format {{.Name}} --filter label=a",
    "secret ls --filter nosuch=x",
    "config create --label a=b conf /proc/sys/kernel/ostype",
    "config create conf /etc/hostname",
    "config create --template-driver golang templated /proc/sys/kernel/ostype",
    "config inspect -f '{{json .Spec}}' conf templated",
    "config inspect nosuch",
    "config ls --format {{.Name}}",
    "config rm nosuch",
    "service create --no-resolve-image --detach --name files --secret key --config conf busybox sleep 600",
    "service inspect -f '{{range .Spec.TaskTemplate.ContainerSpec.Secrets}}{{.SecretName}} {{json .File}}{{end}}' files",
    "service create --no-resolve-image --secret nosuch busybox",
    "service create --no-resolve-image --secret source=key,target=a --secret source=key,target=a busybox",
    "secret rm key",
    "config rm conf templated",
    "service rm files",
    "secret rm key",
    "config rm conf",
    "secret ls -q",
    "service rm web",
    "service ls -q",
];

/// Returns the exit code and the normalised output.
fn result(output: &Output) -> String {
    let text = format!("{}\n{}{}", output.code, output.stdout, output.stderr);
    let mut shown = String::new();
    for word in text.split_inclusive(char::is_whitespace) {
        let bare = word.trim_end();
        let is_id = bare.len() >= 25 && bare.chars().all(|c| c.is_ascii_alphanumeric());
        match is_id {
            true => shown.push_str(&word.replace(bare, "ID")),
            false => shown.push_str(word),
        }
    }
    shown.replace("rpc error: code = ", "")
}

fn run(docker: &Docker, line: &str) -> Result<String> {
    let words = words(line);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    Ok(result(&docker.run(&words)?))
}

fn without_kind(text: &str) -> String {
    // The message follows `NotFound desc = `.
    match text.split_once(" desc = ") {
        Some((before, after)) => {
            let before = before.rsplit_once(' ').map_or("", |(before, _)| before);
            format!("{before} {after}")
        }
        None => text.to_owned(),
    }
}

pub(crate) fn agrees(lab: &Lab) -> Result<()> {
    let engine = lab.host(2).client();
    let actual = Cluster::of(&lab.endpoints()[..1], &[])?;
    engine
        .run(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?
        .ok()?;
    let compared = compare(&actual, engine);
    engine.run(&["swarm", "leave", "--force"])?.ok()?;
    let differences = compared?;
    ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
    Ok(())
}

fn compare(actual: &Cluster, engine: &Docker) -> Result<Vec<String>> {
    actual.ok("swarm init")?;
    let mut differences = Vec::new();
    for line in SAME {
        let here = run(actual.docker(), line)?;
        let there = run(engine, line)?;
        if without_kind(&here) != without_kind(&there) {
            differences.push(format!(
                "docker {line}\n  here: {here}\n  swarm mode: {there}"
            ));
        }
    }
    Ok(differences)
}

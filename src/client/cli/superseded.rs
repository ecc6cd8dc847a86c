//! Describes the superseded containers and volumes of a re-added node, and the user's options.
//!
//! **Invariant**: every printed command can be run unmodified.

use flotilla_model::admin_api::{Kind, Node, Superseded};

/// Returns the notice for a node, or an empty string if nothing was superseded.
pub(super) fn about(node: &Node) -> String {
    if node.superseded.is_empty() {
        return String::new();
    }
    let of = |kind: Kind| node.superseded.iter().filter(move |one| one.kind == kind);
    let names = |kind| {
        let names: Vec<_> = of(kind).map(|one| one.name.as_str()).collect();
        names.join(" ")
    };
    // The objects that replaced them and still exist.
    let replacements = |kind| {
        let replacements = of(kind).filter(|one| one.now_on.is_some());
        let names: Vec<_> = replacements.map(|one| one.was.as_str()).collect();
        names.join(" ")
    };
    let mut text = format!(
        "\nWhile {} was out of the cluster, these were replaced or removed. They are kept, stopped and unused:\n",
        node.spec.name.as_deref().unwrap_or("the node")
    );
    let mut line = |words: &str| {
        text.push_str(words);
        text.push('\n');
    };
    for one in &node.superseded {
        line(&format!("  {}", describe(one)));
    }
    let containers = names(Kind::Container);
    let volumes = names(Kind::Volume);
    let command = |verb: &str, names: &str| {
        let is_any = !names.is_empty();
        is_any.then(|| format!("  docker {verb} {names}"))
    };
    if let Some(example) = of(Kind::Container).next() {
        line("\nTo inspect one:");
        line(&format!("  docker {} {}", verb(example), example.name));
    }
    line("\nTo remove them, which deletes their data:");
    for removal in [
        command("rm -f", &containers),
        command("volume rm", &volumes),
    ] {
        removal.iter().for_each(|removal| line(removal));
    }
    line("\nTo use them again, which removes their replacements and their data:");
    for removal in [
        command("rm -f", &replacements(Kind::Container)),
        command("volume rm", &replacements(Kind::Volume)),
    ] {
        removal.iter().for_each(|removal| line(removal));
    }
    for volume in of(Kind::Volume) {
        line(&format!("  docker volume create {}", volume.name));
    }
    for container in of(Kind::Container) {
        line(&format!(
            "  docker rename {} {}",
            container.name, container.was
        ));
    }
    for wanted in ["start", "unpause"] {
        let originals = of(Kind::Container).filter(|one| verb(one) == wanted);
        let originals: Vec<_> = originals.map(|one| one.was.as_str()).collect();
        command(wanted, &originals.join(" "))
            .iter()
            .for_each(|start| line(start));
    }
    text
}

/// Returns the Docker subcommand that resumes a container.
fn verb(container: &Superseded) -> &'static str {
    match container.paused {
        true => "unpause",
        false => "start",
    }
}

fn describe(one: &Superseded) -> String {
    let kind = match one.kind {
        Kind::Container => "container",
        Kind::Volume => "volume",
    };
    match &one.now_on {
        Some(node) => format!("{kind} {}: {} is on {node} now", one.name, one.was),
        None => format!("{kind} {}", one.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_shows_how_to_inspect_remove_and_restore() {
        let one = |kind, name: &str, was: &str, now_on: Option<&str>| Superseded {
            kind,
            name: name.to_owned(),
            was: was.to_owned(),
            paused: name.starts_with("tmp"),
            now_on: now_on.map(str::to_owned),
        };
        let mut node: Node = serde_json::from_str(
            r#"{"Spec":{"Name":"host1","Labels":{},"Availability":"active"},"Status":{"State":"ready"},"Endpoint":"tcp://h:1",
                "Containers":0,"Running":0,"Reserved":{"NanoCPUs":0,"MemoryBytes":0},"Counted":true}"#,
        )
        .expect("a node");
        assert_eq!(about(&node), "");
        node.superseded = vec![
            one(Kind::Container, "db.superseded", "db", Some("host2")),
            one(Kind::Container, "tmp.superseded", "tmp", None),
            one(Kind::Volume, "host1/data", "data", Some("host2")),
        ];
        let expected = "
While host1 was out of the cluster, these were replaced or removed. They are kept, stopped and unused:
  container db.superseded: db is on host2 now
  container tmp.superseded
  volume host1/data: data is on host2 now

To inspect one:
  docker start db.superseded

To remove them, which deletes their data:
  docker rm -f db.superseded tmp.superseded
  docker volume rm host1/data

To use them again, which removes their replacements and their data:
  docker rm -f db
  docker volume rm data
  docker volume create host1/data
  docker rename db.superseded db
  docker rename tmp.superseded tmp
  docker start db
  docker unpause tmp
";
        assert_eq!(about(&node), expected);
    }
}

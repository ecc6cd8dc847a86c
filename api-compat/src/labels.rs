//! The labels that Flotilla reserves: hidden ones on the engines' objects, those that clients see, and those that
//! users set on containers.

use crate::error::ApiError;
use crate::filters::Filters;
use crate::generic;
use crate::json_view::View;

/// The prefix of all our labels.
pub const PREFIX: &str = "com.flotilla.";

/// The id of the request that created the container. Hidden from clients.
pub const ID: &str = "com.flotilla.id";
/// The cluster that created the container. Hidden from clients.
pub const CLUSTER: &str = "com.flotilla.cluster";
/// The cluster's id of a network, on the engine's network that implements it. Hidden from clients.
pub const NETWORK: &str = "com.flotilla.network";
/// The specification of a cluster network, on the engine's network that implements it. Hidden from clients.
pub const NETWORK_SPEC: &str = "com.flotilla.network.spec";
/// The addresses of a network that crosses hosts, on each engine's part of it. Hidden from clients.
pub const NETWORK_OVERLAY: &str = "com.flotilla.network.overlay";
/// The names that a container's client asked for, see [`crate::asked_names`]. Hidden from clients.
pub const NAMES: &str = "com.flotilla.names";
/// Marks the switch of a network that crosses hosts, and has the network's id. Marks the switch's image too.
pub const SWITCH: &str = "com.flotilla.switch";
/// The name of the image that a switch was created from. An engine lists only its id once the name has moved.
pub const SWITCH_IMAGE: &str = "com.flotilla.switch.image";
/// Marks an empty image. It exists to take a tag away from another image, and is never shown.
pub const NOTHING: &str = "com.flotilla.nothing";
/// The restart policy that a client asked for, on a container that its engine must not restart. Hidden from clients.
pub const RESTART: &str = "com.flotilla.restart";
/// The fields of a create request that the cluster rewrote, see [`crate::requested`]. Hidden from clients.
pub const REQUESTED: &str = "com.flotilla.requested";
/// The ports of its service on which a task answers, see [`crate::ingress`]. Hidden from clients.
pub const INGRESS: &str = "com.flotilla.ingress";
/// The paths in a container that lead to the manager's socket, as a JSON list. Hidden from clients.
pub const SOCKETS: &str = "com.flotilla.sockets";
/// The id of the service that a task belongs to, as swarm mode labels its containers.
pub const SERVICE_ID: &str = "com.docker.swarm.service.id";
/// The name of a task, which is also that of its container.
pub const TASK_NAME: &str = "com.docker.swarm.task.name";
/// Marks a container that the manager writes volumes with. It has the id of their move, or of the task that gets files. It is never
/// shown.
pub const HELPER: &str = "com.flotilla.helper";
/// The project name that compose puts on its containers, networks and volumes.
pub const GROUP: &str = "com.docker.compose.project";
/// The node of a container: shown in lists, never stored.
pub const NODE: &str = "com.flotilla.node";

/// The former name of a superseded container. Replaces its own labels in lists; never stored.
pub const SUPERSEDED: &str = "com.flotilla.superseded";

/// Constraints of a container, separated by semicolons.
pub const CONSTRAINT: &str = "com.flotilla.constraint";
/// Affinities of a container, separated by semicolons.
pub const AFFINITY: &str = "com.flotilla.affinity";
/// The placement strategy of a container.
pub const STRATEGY: &str = "com.flotilla.strategy";
/// Containers with the same value share the entry point of a published port.
pub const ENTRY: &str = "com.flotilla.entry";
/// What becomes of a container once its node is lost: `move` or `hold`.
pub const ON_NODE_LOSS: &str = "com.flotilla.on-node-loss";
/// The number of containers of its service that must go on running while nodes are drained.
pub const MIN_AVAILABLE: &str = "com.flotilla.min-available";
/// `true` for a container or a service's task that must not run twice, not even while its host is cut off.
pub const EXCLUSIVE: &str = "com.flotilla.exclusive";
/// Members of `HostConfig` for a service's containers that swarm mode has no option for, as JSON.
pub const HOST_CONFIG: &str = "com.flotilla.hostconfig";
/// The times at which a job runs, as in a crontab: `0 3 * * *`. A time zone may follow.
pub const SCHEDULE: &str = "com.flotilla.schedule";
/// Puts ports of a service into HTTP mode: `true`, or their published numbers.
pub const HTTP: &str = "com.flotilla.http";
/// The requests that are for a service, such as `example.org/api`.
pub const ROUTE: &str = "com.flotilla.route";
/// The source of a service's certificates: `secret:NAME`, `acme` or `acme:URL`.
pub const TLS: &str = "com.flotilla.tls";
/// The version of the PROXY protocol that the tasks of a service expect: `v1` or `v2`.
pub const PROXY_PROTOCOL: &str = "com.flotilla.proxy-protocol";
/// The version of HTTP that the tasks of a service get in HTTP mode: `http1` or `h2c`.
pub const BACKEND_PROTOCOL: &str = "com.flotilla.backend-protocol";
/// The addresses and subnets of the proxies whose `X-Forwarded-*` headers reach the tasks of a service.
pub const TRUSTED_PROXIES: &str = "com.flotilla.trusted-proxies";
/// The only address of the managers on which the ports of a service are open.
pub const LISTEN: &str = "com.flotilla.listen";
/// The time that open connections have before a task of the service stops, such as `30s`.
pub const DRAIN: &str = "com.flotilla.drain";
/// The services that a service waits for, such as `db:healthy,migrate:completed`.
pub const DEPENDS_ON: &str = "com.flotilla.depends-on";
/// On a service: the range within which it scales by itself. The names of its options begin like this.
pub const SCALE: &str = "com.flotilla.scale";
/// On a volume: `shared` or `per-node`.
pub const VOLUME: &str = "com.flotilla.volume";
/// On a node or its engine: the maximum number of containers.
pub const SLOTS: &str = "com.flotilla.slots";
/// On an engine: `false` keeps builds away from it.
pub const BUILDER: &str = "com.flotilla.builder";
/// Marks a container that compose creates to replace another one.
pub const COMPOSE_REPLACE: &str = "com.docker.compose.replace";
/// Compose's hash of the service's configuration. Compose uses it to see whether a container is up to date.
pub const COMPOSE_CONFIG: &str = "com.docker.compose.config-hash";
/// Marks containers of `docker compose run`.
pub const COMPOSE_ONE_OFF: &str = "com.docker.compose.oneoff";
/// The image of a container, as compose knows it.
pub const COMPOSE_IMAGE: &str = "com.docker.compose.image";
/// The service of a container, as compose names it.
const COMPOSE_SERVICE: &str = "com.docker.compose.service";

/// The group of containers that share the entry point of their published ports: the tasks of a service, those with the same
/// [`ENTRY`], or those of the same service of a compose project.
pub fn entry_group(label: impl Fn(&str) -> Option<String>) -> Option<String> {
    if label(INGRESS).is_some()
        && let Some(service) = label(SERVICE_ID).filter(|id| !id.is_empty())
    {
        return Some(service_group(&service));
    }
    if let Some(entry) = label(ENTRY).filter(|entry| !entry.is_empty()) {
        return Some(format!("entry {entry}"));
    }
    Some(format!(
        "compose {}/{}",
        label(GROUP)?,
        label(COMPOSE_SERVICE)?
    ))
}

/// Returns true if the group is that of a service's tasks.
pub fn is_service_group(group: &str) -> bool {
    group.starts_with("service ")
}

/// The group of a service's tasks.
pub fn service_group(id: &str) -> String {
    format!("service {id}")
}

/// The compose project that a list request filters by.
pub fn project_in(filters: &Filters) -> Option<&str> {
    let mut labels = filters.get("label");
    labels.find_map(|label| label.strip_prefix(GROUP)?.strip_prefix('='))
}

/// Returns true if clients must not see this label. Compose and others compare labels exactly.
pub fn is_hidden(name: &str) -> bool {
    let hidden = [
        ID,
        CLUSTER,
        NETWORK,
        NETWORK_SPEC,
        NETWORK_OVERLAY,
        NAMES,
        RESTART,
        REQUESTED,
        INGRESS,
        SOCKETS,
    ];
    hidden.contains(&name)
}

/// Our labels that users may set on containers, beside those for generic resources.
const OF_CONTAINERS: [&str; 7] = [
    CONSTRAINT,
    AFFINITY,
    STRATEGY,
    ENTRY,
    ON_NODE_LOSS,
    MIN_AVAILABLE,
    EXCLUSIVE,
];
/// Our labels that users may set on services, beside those for generic resources.
const OF_SERVICES: [&str; 13] = [
    HTTP,
    ROUTE,
    TLS,
    BACKEND_PROTOCOL,
    TRUSTED_PROXIES,
    PROXY_PROTOCOL,
    LISTEN,
    HOST_CONFIG,
    SCHEDULE,
    DRAIN,
    DEPENDS_ON,
    SCALE,
    EXCLUSIVE,
];
/// Our labels that belong on other objects.
const OF_OTHERS: [(&str, &str); 3] = [(SLOTS, "nodes"), (BUILDER, "engines"), (VOLUME, "volumes")];
/// The general form of a label for a generic resource, for messages.
const RESOURCE: &str = "com.flotilla.resource.NAME";
/// Maximum edit distance at which an unknown name counts as a typo.
pub(crate) const SLIP: usize = 3;

/// Refuses a label with our prefix that would have no effect on a container, such as `com.flotilla.constraints`.
/// Labels that clients are shown are allowed, since a copied container may have them.
pub fn check_of_container(label: &str) -> Result<(), ApiError> {
    if !label.starts_with(PREFIX)
        || OF_CONTAINERS.contains(&label)
        || label == NODE
        || label == SUPERSEDED
        || is_hidden(label)
        || generic::resource(label).is_some()
    {
        return Ok(());
    }
    let refusal = |why: String| {
        let message = format!("the label {label} would have no effect on a container: {why}");
        Err(ApiError::bad_parameter(message))
    };
    if let Some(kind) = belongs_on(label) {
        return refusal(format!("it is one for {kind}"));
    }
    let known = || OF_CONTAINERS.into_iter().chain([RESOURCE]);
    // In `resource.NAME`, any name is allowed.
    let word = |label: &str| {
        label[PREFIX.len()..]
            .split('.')
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let near = known().map(|other| (distance(&word(label), &word(other)), other));
    match near.min().filter(|(letters, _)| *letters <= SLIP) {
        Some((_, near)) => refusal(format!("did you mean {near}?")),
        None => refusal(format!(
            "those of containers are {}",
            known().collect::<Vec<_>>().join(", ")
        )),
    }
}

/// Refuses a label with our prefix that would have no effect on a service or on its containers.
pub fn check_of_service(label: &str) -> Result<(), ApiError> {
    let has_effect = OF_SERVICES.contains(&label)
        || label.starts_with(SCALE)
        || generic::resource(label).is_some();
    if !label.starts_with(PREFIX)
        || has_effect
        || is_hidden(label)
        || [NODE, SUPERSEDED].contains(&label)
    {
        return Ok(());
    }
    let why = match (label, belongs_on(label), closest(label, OF_SERVICES)) {
        (CONSTRAINT, ..) => "use --constraint, or deploy.placement in a stack file".to_owned(),
        (_, None, Some(meant)) => format!("did you mean {meant}?"),
        _ => format!(
            "those of services are {}, {RESOURCE}",
            OF_SERVICES.join(", ")
        ),
    };
    Err(ApiError::bad_parameter(format!(
        "the label {label} would have no effect on a service: {why}"
    )))
}

/// Refuses a label with our prefix on a network. Networks have none for users, and internal ones must not be forged.
pub fn check_of_network(label: &str) -> Result<(), ApiError> {
    check_of("network", label, &[])
}

/// Refuses a label with our prefix that would have no effect on a volume.
pub fn check_of_volume(label: &str) -> Result<(), ApiError> {
    check_of("volume", label, &[VOLUME])
}

/// Refuses a label with our prefix that would have no effect on a node, because of its name or its value.
pub fn check_of_node(label: &str, value: &str) -> Result<(), ApiError> {
    if label == SLOTS && crate::lenient::parse::<u32>(value).is_none() {
        return Err(ApiError::bad_parameter(format!(
            "the label {label}={value} must be a number of containers"
        )));
    }
    match generic::resource(label) {
        Some(_) => generic::check_stated(label, value),
        None => check_of("node", label, &[SLOTS, RESOURCE]),
    }
}

fn check_of(object: &str, label: &str, allowed: &[&str]) -> Result<(), ApiError> {
    if !label.starts_with(PREFIX) || allowed.contains(&label) {
        return Ok(());
    }
    let why = match (belongs_on(label), closest(label, allowed.iter().copied())) {
        (Some(kind), _) => format!("it is one for {kind}"),
        (None, Some(meant)) => format!("did you mean {meant}?"),
        (None, None) => format!("the prefix {PREFIX} is reserved"),
    };
    Err(ApiError::bad_parameter(format!(
        "the label {label} would have no effect on a {object}: {why}"
    )))
}

/// Returns true if users can set this label on some kind of object.
pub(crate) fn is_for_users(label: &str) -> bool {
    belongs_on(label).is_some() || generic::resource(label).is_some()
}

/// The kind of object on which a label has an effect, in the plural.
fn belongs_on(label: &str) -> Option<&'static str> {
    if OF_CONTAINERS.contains(&label) {
        return Some("containers");
    }
    if OF_SERVICES.contains(&label) || label.starts_with(SCALE) {
        return Some("services");
    }
    let other = OF_OTHERS.iter().find(|(other, _)| *other == label);
    other.map(|(_, kind)| *kind)
}

/// The known name of which `name` is most likely a misspelling. Ignores case.
pub fn closest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_ascii_lowercase();
    let similar = known
        .into_iter()
        .filter(|other| other.len().abs_diff(name.len()) <= SLIP);
    let scored = similar.map(|other| (distance(&name, &other.to_ascii_lowercase()), other));
    let (letters, other) = scored.min()?;
    (letters <= SLIP).then_some(other)
}

/// The edit distance between two words: the number of letters to insert, remove or change.
pub(crate) fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (line, letter) in one.bytes().enumerate() {
        let mut corner = std::mem::replace(&mut row[0], line + 1);
        for (column, wanted) in other.bytes().enumerate() {
            let changed = corner + usize::from(letter != wanted);
            corner = row[column + 1];
            row[column + 1] = changed.min(corner + 1).min(row[column] + 1);
        }
    }
    row[other.len()]
}

/// Returns true if every value of the filter `key` (`name` or `name=value`) holds for these labels.
pub(crate) fn all_hold(filters: &Filters, key: &str, labels: Option<View<'_>>) -> bool {
    let label = |name: &str| {
        let mut pairs = labels?.string_pairs();
        pairs.find(|(key, _)| key == name).map(|(_, value)| value)
    };
    filters.get(key).all(|wanted| match wanted.split_once('=') {
        Some((name, value)) => label(name).is_some_and(|found| found == value),
        None => label(wanted).is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_of_ours_has_an_effect_or_is_refused() {
        for label in [
            "zone",
            "com.example.constraints",
            "com.flotillas.x",
            CONSTRAINT,
            AFFINITY,
            STRATEGY,
            ENTRY,
            "com.flotilla.resource.tpu",
            "com.flotilla.resource.a.b",
            // Labels that lists and inspects of containers show, and images made from containers carry.
            NODE,
            ID,
            CLUSTER,
            NETWORK,
        ] {
            assert_eq!(check_of_container(label), Ok(()), "{label}");
        }
        let check = |label: &str, why: &str| {
            let said = check_of_container(label).map_err(|error| error.message);
            let expected = format!("the label {label} would have no effect on a container: {why}");
            assert_eq!(said, Err(expected));
        };
        let mean = |label: &str, near: &str| check(label, &format!("did you mean {near}?"));
        mean("com.flotilla.constraints", CONSTRAINT);
        mean("com.flotilla.constrain", CONSTRAINT);
        mean("com.flotilla.affinities", AFFINITY);
        mean("com.flotilla.Strategy", STRATEGY);
        mean("com.flotilla.entry.x", ENTRY);
        mean("com.flotilla.resource.", RESOURCE);
        mean("com.flotilla.resources.gpu", RESOURCE);
        check("com.flotilla.slots", "it is one for nodes");
        check("com.flotilla.route", "it is one for services");
        check("com.flotilla.scale.cpu", "it is one for services");
        check("com.flotilla.volume", "it is one for volumes");
        let all = "those of containers are com.flotilla.constraint, com.flotilla.affinity, com.flotilla.strategy, \
                   com.flotilla.entry, com.flotilla.on-node-loss, com.flotilla.min-available, com.flotilla.exclusive, \
                   com.flotilla.resource.NAME";
        check("com.flotilla.zone", all);
        check("com.flotilla.", all);
        check("com.flotilla.ü", all);
    }

    #[test]
    fn a_label_of_a_service_has_an_effect_or_is_refused() {
        for label in ["zone", HOST_CONFIG, DRAIN, "com.flotilla.resource.gpu"] {
            assert_eq!(check_of_service(label), Ok(()), "{label}");
        }
        let said = check_of_service(MIN_AVAILABLE).map_err(|error| error.message);
        let expected = "the label com.flotilla.min-available would have no effect on a service: those of services are \
                        com.flotilla.http, com.flotilla.route, com.flotilla.tls, com.flotilla.backend-protocol, \
                        com.flotilla.trusted-proxies, com.flotilla.proxy-protocol, com.flotilla.listen, \
                        com.flotilla.hostconfig, com.flotilla.schedule, com.flotilla.drain, com.flotilla.depends-on, com.flotilla.scale, \
                        com.flotilla.exclusive, com.flotilla.resource.NAME";
        assert_eq!(said, Err(expected.to_owned()));
    }

    #[test]
    fn misplaced_and_misspelt_labels_get_a_hint() {
        for (checked, expected) in [
            (check_of_service(CONSTRAINT), "use --constraint"),
            (
                check_of_service("com.flotilla.routes"),
                "mean com.flotilla.route?",
            ),
            (
                check_of_service("com.flotilla.depends_on"),
                "mean com.flotilla.depends-on?",
            ),
            (check_of_network(NETWORK_OVERLAY), "is reserved"),
            (
                check_of_volume("com.flotilla.volumes"),
                "mean com.flotilla.volume?",
            ),
            (check_of_volume(CONSTRAINT), "for containers"),
            (check_of_node(BUILDER, "false"), "for engines"),
            (check_of_node(SLOTS, "many"), "must be a number"),
            (
                check_of_node("com.flotilla.slot", "1"),
                "mean com.flotilla.slots?",
            ),
        ] {
            let message = checked.expect_err(expected).message;
            assert!(message.contains(expected), "{message}");
        }
        assert_eq!(check_of_network(GROUP), Ok(()));
        assert_eq!(check_of_volume(VOLUME), Ok(()));
        assert_eq!(check_of_node("com.flotilla.resource.gpu", "1"), Ok(()));
    }

    #[test]
    fn slips_are_counted_by_letters() {
        for (one, other, expected) in [
            ("", "", 0),
            ("", "abc", 3),
            ("abc", "", 3),
            ("constraints", "constraint", 1),
            ("kitten", "sitting", 3),
        ] {
            assert_eq!(distance(one, other), expected, "{one} {other}");
        }
    }

    #[test]
    fn a_project_is_in_the_filters_of_its_list() {
        let check = |filters: &str, expected: Option<&str>| {
            let filters = Filters::parse(filters).expect("valid");
            assert_eq!(project_in(&filters), expected);
        };
        check(
            r#"{"label":{"com.docker.compose.config-hash":true,"com.docker.compose.project=app":true}}"#,
            Some("app"),
        );
        check(r#"{"label":["com.docker.compose.project"]}"#, None);
        check("", None);
    }
}

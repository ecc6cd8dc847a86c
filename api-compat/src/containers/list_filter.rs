//! `GET /containers/json`: the filters that select containers.
//!
//! Source: moby 28.5.2 `daemon/list.go` and `getContainersJSON`. The engine reads the query parameters `before` and
//! `since` but never uses them; only the filters count.
//!
//! **Invariant**: after parsing, only the name of an unknown container can still cause an error.

use std::collections::BTreeSet;

use crate::containers::list_item::{ItemFields, Order};
use crate::containers::status::ContainerStatus;
use crate::extensions::labels;
use crate::go::strconv;
use crate::protocol::error::ApiError;
use crate::protocol::filters::{CONTAINERS, Filters, Patterns};
use crate::protocol::query::Query;

/// A parsed query.
#[derive(Debug, Clone)]
pub struct ListQuery {
    all: bool,
    /// Maximum number of containers.
    pub limit: Option<usize>,
    /// True if the client requests sizes, which must be fetched from the engines.
    pub size: bool,
    filters: Filters,
    names: Patterns,
    exited: Vec<i64>,
    is_task: Option<bool>,
    publish: Vec<PortRange>,
    expose: Vec<PortRange>,
}

/// The objects that a query refers to. The caller looks them up.
#[derive(Debug, Clone, Default)]
pub struct Resolved {
    /// The IDs of the images of [`ListQuery::ancestors`] and of their descendants.
    pub images: BTreeSet<String>,
    /// The names of the built-in networks that [`ListQuery::networks`] refers to by the ID of any node.
    pub builtin_networks: BTreeSet<String>,
    /// The position of [`ListQuery::before`]. For an unknown container the caller returns 404.
    pub before: Option<Order<'static>>,
    /// The position of [`ListQuery::since`].
    pub since: Option<Order<'static>>,
}

/// Container properties that the list item does not include.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts<'a> {
    /// The name of its node.
    pub node_name: &'a str,
    /// The ID of its node.
    pub node_id: &'a str,
    /// Creation time in nanoseconds since 1970; items have only seconds.
    pub created_nanos: i64,
    /// True if it is a task of a service.
    pub is_task: bool,
    /// The health status, if more recent than the item's.
    pub health: Option<&'a str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PortRange {
    protocol: String,
    first: u16,
    last: u16,
}

const STATES: [&str; 7] = [
    "created",
    "running",
    "paused",
    "restarting",
    "removing",
    "exited",
    "dead",
];
const HEALTH_STATES: [&str; 4] = ["none", "starting", "healthy", "unhealthy"];

impl ListQuery {
    /// Parses a query. The errors are the engine's, but with status 400 where it sends 500.
    pub fn parse(query: &Query) -> Result<Self, ApiError> {
        let filters = Filters::parse(query.text("filters"))?;
        let limit = query.int("limit")?.unwrap_or_default();
        filters.validate(CONTAINERS)?;
        let exited = filters
            .get("exited")
            .map(exit_code)
            .collect::<Result<_, _>>()?;
        one_of(&filters, "status", "state", &STATES)?;
        let is_task = filters.bool_or("is-task", false)?;
        one_of(&filters, "health", "health", &HEALTH_STATES)?;
        Ok(Self {
            all: query.bool("all") || filters.get("status").next().is_some(),
            limit: usize::try_from(limit).ok().filter(|limit| *limit > 0),
            size: query.bool("size"),
            names: filters.patterns("name"),
            exited,
            is_task: filters.contains("is-task").then_some(is_task),
            publish: ports(&filters, "publish")?,
            expose: ports(&filters, "expose")?,
            filters,
        })
    }

    /// Returns the parsed filters, for requesting sizes from an engine.
    pub fn filters(&self) -> &Filters {
        &self.filters
    }

    /// Returns the filters mutably, so that the caller can add equivalent names and IDs.
    pub fn filters_mut(&mut self) -> &mut Filters {
        &mut self.filters
    }

    /// Returns true if stopped containers are shown: with `all`, with a limit, or with a status filter.
    pub fn shows_stopped(&self) -> bool {
        self.all || self.limit.is_some()
    }

    /// Returns the image references of the `ancestor` filter; none means all containers.
    pub fn ancestors(&self) -> impl Iterator<Item = &str> {
        self.filters.get("ancestor")
    }

    /// Returns the values of the `network` filter: names or ID prefixes.
    pub fn networks(&self) -> impl Iterator<Item = &str> {
        self.filters.get("network")
    }

    /// Returns the `before` filter: only containers older than this one are shown.
    pub fn before(&self) -> Option<&str> {
        self.filters.get("before").last()
    }

    /// Returns the `since` filter: only containers newer than this one are shown.
    pub fn since(&self) -> Option<&str> {
        self.filters.get("since").last()
    }

    /// Returns the ID prefixes of the `id` filter. The engine ignores a prefix that matches no container, or several.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.filters.get("id")
    }

    /// Returns the values of the `label` filter: `name` or `name=value`.
    pub fn labels(&self) -> impl Iterator<Item = &str> {
        self.filters.get("label")
    }

    /// Returns the project name, if this is the list request that Compose sends before it changes a project. A user who
    /// lists a project's containers does not filter by Compose's other labels.
    pub fn compose_project(&self) -> Option<&str> {
        let is_compose_label = |text: &str| {
            let name = text.split('=').next().unwrap_or_default();
            name == labels::COMPOSE_CONFIG || name == labels::COMPOSE_ONE_OFF
        };
        let project = labels::project_in(&self.filters);
        project.filter(|_| self.labels().any(is_compose_label))
    }

    /// Returns true if the container matches. Ignores the limit.
    pub fn matches(&self, item: &ItemFields<'_>, facts: &Facts<'_>, resolved: &Resolved) -> bool {
        let running = matches!(&*item.state, "running" | "paused" | "restarting");
        (running || self.shows_stopped())
            && self.matches_position(item, facts, resolved)
            && self.matches_name(item, facts)
            && self.matches_id(item)
            && self
                .is_task
                .is_none_or(|expected| expected == facts.is_task)
            && self.filters.match_labels("label", |name| match name {
                labels::NODE => Some(facts.node_name),
                hidden if labels::is_hidden(hidden) => None,
                name => item.label(name),
            })
            && (self.filters.exact_match("node", facts.node_name)
                || self.filters.exact_match("node", facts.node_id))
            && self.matches_status(item, running, facts)
            && self.matches_volume(item)
            && (!self.filters.contains("ancestor") || resolved.images.contains(&*item.image_id))
            && self.matches_network(item, resolved)
            && self.matches_port(item)
    }

    fn matches_position(
        &self,
        item: &ItemFields<'_>,
        facts: &Facts<'_>,
        resolved: &Resolved,
    ) -> bool {
        let order = Order::of(facts.created_nanos, &item.id);
        resolved
            .before
            .as_ref()
            .is_none_or(|before| order > *before)
            && resolved.since.as_ref().is_none_or(|since| order < *since)
    }

    /// Matches a name with and without its slash. The form with the node's name in front counts only if a pattern
    /// contains a slash inside; otherwise every pattern could match node names.
    fn matches_name(&self, item: &ItemFields<'_>, facts: &Facts<'_>) -> bool {
        if self.names.is_empty() {
            return true;
        }
        let name = own_name(item, facts.node_name);
        let inside = |pattern: &str| pattern.trim_start_matches(['^', '/']).contains('/');
        self.names.is_match(&format!("/{name}"))
            || self.names.is_match(name)
            || (self.filters.get("name").any(inside)
                && self.names.is_match(&format!("/{}/{name}", facts.node_name)))
    }

    fn matches_id(&self, item: &ItemFields<'_>) -> bool {
        !self.filters.contains("id")
            || self
                .filters
                .get("id")
                .any(|prefix| !prefix.is_empty() && item.id.starts_with(prefix))
            || self.filters.get("id").next().is_none()
    }

    fn matches_status(&self, item: &ItemFields<'_>, running: bool, facts: &Facts<'_>) -> bool {
        let status = ContainerStatus::parse(&item.status);
        let exited = || match status.exit_code() {
            Some(code) if !running => self.exited.contains(&i64::from(code)),
            _ => false,
        };
        (self.exited.is_empty() || exited())
            && self.filters.exact_match("status", &item.state)
            && self
                .filters
                .exact_match("health", facts.health.unwrap_or(status.health()))
    }

    fn matches_volume(&self, item: &ItemFields<'_>) -> bool {
        !self.filters.contains("volume")
            || self.filters.get("volume").any(|expected| {
                item.mounts.iter().any(|mount| {
                    let name = if mount.name.is_empty() {
                        &mount.source
                    } else {
                        &mount.name
                    };
                    (!mount.destination.is_empty() && mount.destination == expected)
                        || name == expected
                })
            })
    }

    fn matches_network(&self, item: &ItemFields<'_>, resolved: &Resolved) -> bool {
        !self.filters.contains("network")
            || item.networks.iter().any(|network| {
                resolved.builtin_networks.contains(&*network.name)
                    || self.networks().any(|expected| {
                        network.name == expected || network.id.starts_with(expected)
                    })
            })
    }

    fn matches_port(&self, item: &ItemFields<'_>) -> bool {
        if self.publish.is_empty() && self.expose.is_empty() {
            return true;
        }
        item.ports.iter().any(|port| {
            self.publish
                .iter()
                .any(|range| range.includes(port.public, &port.protocol))
                || self
                    .expose
                    .iter()
                    .any(|range| range.includes(port.private, &port.protocol))
        })
    }
}

impl PortRange {
    fn includes(&self, port: u16, protocol: &str) -> bool {
        (self.first..=self.last).contains(&port) && self.protocol == protocol
    }
}

/// Returns the container's own name, without slash and node. Names from links look like `/other/alias` and are skipped.
fn own_name<'a>(item: &'a ItemFields<'_>, node: &str) -> &'a str {
    let bare = |name: &'a str| {
        let name = name.strip_prefix('/').unwrap_or(name);
        name.strip_prefix(node)
            .and_then(|rest| rest.strip_prefix('/'))
            .unwrap_or(name)
    };
    let mut names = item.names.iter().map(|name| bare(name));
    names.find(|name| !name.contains('/')).unwrap_or_default()
}

fn exit_code(value: &str) -> Result<i64, ApiError> {
    strconv::parse_int(value).map_err(|error| {
        ApiError::bad_parameter(format!(
            "invalid filter 'exited={value}': {}",
            error.with_function("strconv.Atoi")
        ))
    })
}

fn one_of(filters: &Filters, key: &str, what: &str, known: &[&str]) -> Result<(), ApiError> {
    match filters.get(key).find(|value| !known.contains(value)) {
        None => Ok(()),
        Some(value) => Err(ApiError::bad_parameter(format!(
            "invalid filter '{key}={value}': invalid value for {what} ({value}): must be one of {}",
            known.join(", ")
        ))),
    }
}

/// Parses ports such as `80`, `80/udp` and `8000-8010/tcp`.
fn ports(filters: &Filters, key: &str) -> Result<Vec<PortRange>, ApiError> {
    filters
        .get(key)
        .map(|value| port_range(key, value))
        .collect()
}

fn port_range(key: &str, value: &str) -> Result<PortRange, ApiError> {
    if value.contains(':') {
        return Err(ApiError::bad_parameter(format!(
            "filter for '{key}' should not contain ':': {value}"
        )));
    }
    let problem = |text: String| {
        ApiError::bad_parameter(format!("error while looking up for {key} {value}: {text}"))
    };
    let number = |text| {
        strconv::parse_port(text).map_err(|error| problem(error.with_function("strconv.ParseUint")))
    };
    let (port, protocol) = split_port(value);
    if port.is_empty() {
        return Err(problem("empty string specified for ports".to_owned()));
    }
    let mut bounds = port.split('-');
    let first = number(bounds.next().unwrap_or_default())?;
    let last = bounds.next().map_or(Ok(first), number)?;
    if last < first {
        return Err(problem(format!("invalid range specified for port: {port}")));
    }
    Ok(PortRange {
        protocol: protocol.to_owned(),
        first,
        last,
    })
}

/// Splits `80/udp` into port and protocol. The default is `tcp`.
pub(crate) fn split_port(text: &str) -> (&str, &str) {
    let mut parts = text.split('/');
    let port = parts.next().unwrap_or_default();
    let protocol = parts.next().unwrap_or_default();
    (port, if protocol.is_empty() { "tcp" } else { protocol })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Containers with different names, states and filterable fields, newest first.
    const ITEMS: [&str; 4] = [
        r#"{"Id":"aa11","Names":["/web"],"ImageID":"sha256:1","Created":40,"State":"running","Status":"Up 3 minutes (healthy)",
            "Labels":{"a":"1","b":"x"},"Ports":[{"PrivatePort":80,"PublicPort":8080,"Type":"tcp"}]}"#,
        r#"{"Id":"ab22","Names":["/web-2","/web/alias"],"ImageID":"sha256:2","Created":30,"State":"paused",
            "Status":"Up 1 second (Paused)","Labels":{"a":"2"},"Ports":[{"PrivatePort":53,"Type":"udp"}],
            "Mounts":[{"Type":"volume","Name":"data","Source":"/var/x","Destination":"/data"}]}"#,
        r#"{"Id":"cc33","Names":["/db"],"ImageID":"sha256:1","Created":20,"State":"exited","Status":"Exited (137) 2 hours ago",
            "Mounts":[{"Type":"bind","Source":"/src","Destination":"/dst"}]}"#,
        r#"{"Id":"dd44","Names":["/new"],"ImageID":"sha256:3","Created":10,"State":"created","Status":"Created",
            "Labels":{"com.flotilla.id":"x"},
            "NetworkSettings":{"Networks":{"front":{"NetworkID":"f00d"},"bridge":{"NetworkID":"b1"}}}}"#,
    ];

    fn run_query(query: &str, filters: &str) -> Result<String, ApiError> {
        let mut parsed = Query::parse(query)?;
        if !filters.is_empty() {
            parsed.set("filters", filters);
        }
        let query = ListQuery::parse(&parsed)?;
        let items: Vec<_> = ITEMS
            .iter()
            .map(|item| ItemFields::parse(item.as_bytes()).expect("an item"))
            .collect();
        let position = |name: Option<&str>| {
            items
                .iter()
                .find(|h| Some(h.name()) == name)
                .map(|h| Order::of(h.created, &h.id).into_owned())
        };
        let resolved = Resolved {
            images: query
                .ancestors()
                .map(|image| format!("sha256:{image}"))
                .collect(),
            builtin_networks: query
                .networks()
                .filter_map(|id| id.strip_prefix("any-id-of-"))
                .map(str::to_owned)
                .collect(),
            before: position(query.before()),
            since: position(query.since()),
        };
        let shown = items.iter().enumerate().filter(|(index, item)| {
            let facts = Facts {
                node_name: "host1",
                node_id: "n1",
                created_nanos: item.created,
                is_task: *index == 0,
                health: None,
            };
            query.matches(item, &facts, &resolved)
        });
        let names: Vec<_> = shown
            .map(|(_, item)| item.name())
            .take(query.limit.unwrap_or(usize::MAX))
            .collect();
        Ok(names.join(" "))
    }

    #[test]
    fn detects_compose_list_requests() {
        let check = |filters: &str, project: Option<&str>| {
            let mut query = Query::default();
            query.set("filters", filters);
            let query = ListQuery::parse(&query).expect("a query");
            assert_eq!(query.compose_project(), project, "{filters}");
        };
        // Sent by `down`, `up`, and `restart` of docker-compose 1.29.
        check(
            r#"{"label":{"com.docker.compose.config-hash":true,"com.docker.compose.oneoff=False":true,"com.docker.compose.project=shop":true}}"#,
            Some("shop"),
        );
        check(
            r#"{"label":{"com.docker.compose.config-hash":true,"com.docker.compose.project=shop":true}}"#,
            Some("shop"),
        );
        check(
            r#"{"label":["com.docker.compose.project=shop","com.docker.compose.oneoff=False"]}"#,
            Some("shop"),
        );
        // Sent by `ls`, and by a user.
        check(
            r#"{"label":{"com.docker.compose.config-hash":true,"com.docker.compose.project":true}}"#,
            None,
        );
        check(r#"{"label":["com.docker.compose.project=shop"]}"#, None);
    }

    #[track_caller]
    fn check(query: &str, filters: &str, expected: &str) {
        let actual = run_query(query, filters).unwrap_or_else(|error| error.to_string());
        assert_eq!(actual, expected, "{query} {filters}");
    }

    #[test]
    fn stopped_containers_are_listed_on_request() {
        check("", "", "web web-2");
        check("all=1", "", "web web-2 db new");
        check("limit=3", "", "web web-2 db");
        check("limit=-1", "", "web web-2");
        check("", r#"{"status":["exited"]}"#, "db");
    }

    #[test]
    fn own_name_ignores_node_prefix_and_links() {
        for (names, expected) in [
            (r#"["/web"]"#, "web"),
            (r#"["/db/alias","/web"]"#, "web"),
            (r#"["/host1/db/alias","/host1/web"]"#, "web"),
            (r#"["/db/alias"]"#, ""),
        ] {
            let item = format!(r#"{{"Id":"aa","Names":{names}}}"#);
            let item = ItemFields::parse(item.as_bytes()).expect("an item");
            assert_eq!(own_name(&item, "host1"), expected, "{names}");
        }
    }

    #[test]
    fn filters_match_the_engine() {
        let all = |filters, expected| check("all=true", filters, expected);
        all(r#"{"name":["web"]}"#, "web web-2");
        all(r#"{"name":["^/web$"]}"#, "web");
        all(r#"{"name":["^web$","db"]}"#, "web db");
        all(r#"{"name":["alias"]}"#, "");
        all(r#"{"name":["host1"]}"#, "");
        all(r#"{"name":["host1/db"]}"#, "db");
        all(r#"{"id":["aa","cc3"]}"#, "web db");
        all(r#"{"id":["a1"]}"#, "");
        all(r#"{"label":["a"]}"#, "web web-2");
        all(r#"{"label":["a=1","b"]}"#, "web");
        all(r#"{"label":["com.flotilla.id"]}"#, "");
        all(
            r#"{"label":["com.flotilla.node=host1"],"status":["created"]}"#,
            "new",
        );
        all(r#"{"node":["host1"]}"#, "web web-2 db new");
        all(r#"{"node":["host"]}"#, "");
        all(r#"{"node":["n1"]}"#, "web web-2 db new");
        all(r#"{"node":["host2"]}"#, "");
        all(r#"{"ancestor":["1"]}"#, "web db");
        all(r#"{"ancestor":[]}"#, "");
        all(r#"{"before":["web-2"]}"#, "db new");
        all(r#"{"since":["db"]}"#, "web web-2");
        all(r#"{"exited":["137"]}"#, "db");
        all(r#"{"exited":["0"]}"#, "");
        all(r#"{"health":["healthy"]}"#, "web");
        all(r#"{"health":["none"]}"#, "web-2 db new");
        all(r#"{"is-task":["true"]}"#, "web");
        all(r#"{"is-task":["0"]}"#, "web-2 db new");
        all(r#"{"isolation":["x"]}"#, "web web-2 db new");
        all(r#"{"volume":["data"]}"#, "web-2");
        all(r#"{"volume":["/dst"]}"#, "db");
        all(r#"{"volume":["/src"]}"#, "db");
        all(r#"{"volume":["/var/x"]}"#, "");
        all(r#"{"network":["front"]}"#, "new");
        all(r#"{"network":["f0"]}"#, "new");
        all(r#"{"network":["any-id-of-front"]}"#, "new");
        all(r#"{"publish":["8000-8100"]}"#, "web");
        all(r#"{"publish":["8080/udp"]}"#, "");
        all(r#"{"expose":["53/udp","80"]}"#, "web web-2");
    }

    #[test]
    fn errors_match_the_engine() {
        check("limit=x", "", "strconv.Atoi: parsing \"x\": invalid syntax");
        check("", "{", "invalid filter");
        check("", r#"{"foo":["a"]}"#, "invalid filter 'foo'");
        check(
            "",
            r#"{"exited":["x"]}"#,
            "invalid filter 'exited=x': strconv.Atoi: parsing \"x\": invalid syntax",
        );
        check(
            "",
            r#"{"status":["foo"]}"#,
            "invalid filter 'status=foo': invalid value for state (foo): \
             must be one of created, running, paused, restarting, removing, exited, dead",
        );
        check(
            "",
            r#"{"health":["foo"]}"#,
            "invalid filter 'health=foo': invalid value for health (foo): \
             must be one of none, starting, healthy, unhealthy",
        );
        check("", r#"{"is-task":["x"]}"#, "invalid filter 'is-task=[x]'");
        check(
            "",
            r#"{"publish":["1:2"]}"#,
            "filter for 'publish' should not contain ':': 1:2",
        );
        check(
            "",
            r#"{"expose":["9-3"]}"#,
            "error while looking up for expose 9-3: invalid range specified for port: 9-3",
        );
        check(
            "",
            r#"{"expose":["x"]}"#,
            "error while looking up for expose x: strconv.ParseUint: parsing \"x\": invalid syntax",
        );
        check(
            "",
            r#"{"expose":[""]}"#,
            "error while looking up for expose : empty string specified for ports",
        );
    }

    proptest! {
        #[test]
        fn arbitrary_queries_do_not_panic(key in "(name|publish|expose|id|volume|before)", value in "\\PC{0,8}") {
            let _ = run_query("all=1", &serde_json::json!({key: [value]}).to_string());
        }
    }
}

//! The route table: maps a method and path to an operation, and an operation to its path on an engine.
//!
//! Source: the routers of moby 28.5.2 and gorilla/mux as `CreateMux` uses it. Consequences:
//!
//! - The *decoded* path is matched, so `%2f` is a slash. It is cleaned first (`//`, `.`, `..`); if that changes it, the
//!   response is a 301 redirect, for every method. A trailing slash is preserved: `/containers/json/` is 404, and
//!   `/networks/` has its own route.
//! - `{name:.*}` may contain slashes, may be empty (`DELETE /containers/`) and is greedy (`/containers/a/json/json`
//!   inspects `a/json`). It never matches a line feed. `{id}` is one non-empty segment.
//! - An unknown path or method is 404 `page not found`, without a version check or the version middleware's headers.
//!   `OPTIONS` matches every path.
//! - Go's server rejects an undecodable path before routing, with a plain-text 400.
//!
//! **Invariant**: a path sent to an engine is built from an operation and names, never by replacing text in a path.

use std::sync::LazyLock;

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::protocol::version::split_version_prefix;

/// The result of looking up a method and path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// A route. The caller still has to check the version.
    Found(Match),
    /// `OPTIONS` on any path: 200 with no body, if the version (raw, as in [`Match::version`]) is supported.
    Options {
        /// The version in the path.
        version: Option<String>,
    },
    /// 301 with this `Location` and no body.
    Redirect(String),
    /// 404 `page not found`.
    NotFound,
    /// The path has a bad percent escape: 400 with the plain body [`BAD_REQUEST_BODY`], and the connection closes.
    Undecodable,
}

/// The body that Go's server sends, as `text/plain; charset=utf-8`, when it cannot parse a request.
pub const BAD_REQUEST_BODY: &str = "400 Bad Request";

/// A matching route, with the names in its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// The requested operation.
    pub operation: Operation,
    /// The version exactly as in the path, for [`crate::protocol::version::ApiVersion::negotiate`].
    pub version: Option<String>,
    /// The name of the object, decoded; empty for operations without one.
    pub name: String,
    /// The checkpoint of [`Operation::CheckpointDelete`]; empty elsewhere.
    pub checkpoint: String,
}

/// A method that has routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    Get,
    Head,
    Post,
    Put,
    Delete,
}

macro_rules! operations {
    ($($(#[$doc:meta])* $operation:ident $name:literal $verb:ident $pattern:literal;)*) => {
        /// An operation of the Engine API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Operation {
            $(
                #[doc = concat!("`", stringify!($verb), " ", $pattern, "`")]
                $(#[$doc])*
                $operation,
            )*
        }

        impl Operation {
            /// Every operation, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$operation),*];

            /// Returns a short constant name for logs and metrics, such as `container.inspect`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$operation => $name,)* }
            }

            fn pattern(self) -> &'static str {
                match self { $(Self::$operation => $pattern,)* }
            }

            fn verb(self) -> Verb {
                match self { $(Self::$operation => Verb::$verb,)* }
            }
        }
    };
}

operations! {
    Ping "system.ping" Get "/_ping";
    PingHead "system.ping_head" Head "/_ping";
    Version "system.version" Get "/version";
    Info "system.info" Get "/info";
    Events "system.events" Get "/events";
    DiskUsage "system.df" Get "/system/df";
    Auth "system.auth" Post "/auth";
    DebugVars "debug.vars" Get "/debug/vars";
    DebugProfiles "debug.pprof" Get "/debug/pprof/{name:.*}";

    ContainerList "container.list" Get "/containers/json";
    ContainerCreate "container.create" Post "/containers/create";
    ContainerPrune "container.prune" Post "/containers/prune";
    ContainerInspect "container.inspect" Get "/containers/{name:.*}/json";
    ContainerTop "container.top" Get "/containers/{name:.*}/top";
    ContainerLogs "container.logs" Get "/containers/{name:.*}/logs";
    ContainerChanges "container.changes" Get "/containers/{name:.*}/changes";
    ContainerExport "container.export" Get "/containers/{name:.*}/export";
    ContainerStats "container.stats" Get "/containers/{name:.*}/stats";
    ContainerAttachWebsocket "container.attach_ws" Get "/containers/{name:.*}/attach/ws";
    ContainerStatPath "container.stat_path" Head "/containers/{name:.*}/archive";
    ContainerArchive "container.archive" Get "/containers/{name:.*}/archive";
    ContainerExtract "container.extract" Put "/containers/{name:.*}/archive";
    ContainerStart "container.start" Post "/containers/{name:.*}/start";
    ContainerStop "container.stop" Post "/containers/{name:.*}/stop";
    ContainerRestart "container.restart" Post "/containers/{name:.*}/restart";
    ContainerKill "container.kill" Post "/containers/{name:.*}/kill";
    ContainerPause "container.pause" Post "/containers/{name:.*}/pause";
    ContainerUnpause "container.unpause" Post "/containers/{name:.*}/unpause";
    ContainerWait "container.wait" Post "/containers/{name:.*}/wait";
    ContainerResize "container.resize" Post "/containers/{name:.*}/resize";
    ContainerAttach "container.attach" Post "/containers/{name:.*}/attach";
    ContainerRename "container.rename" Post "/containers/{name:.*}/rename";
    ContainerUpdate "container.update" Post "/containers/{name:.*}/update";
    ContainerRemove "container.remove" Delete "/containers/{name:.*}";
    /// Matched before [`Self::ContainerRemove`], and only for a name of one segment.
    CheckpointDelete "checkpoint.delete" Delete "/containers/{name}/checkpoints/{checkpoint}";
    CheckpointList "checkpoint.list" Get "/containers/{name:.*}/checkpoints";
    CheckpointCreate "checkpoint.create" Post "/containers/{name:.*}/checkpoints";
    ExecCreate "exec.create" Post "/containers/{name:.*}/exec";
    ExecStart "exec.start" Post "/exec/{name:.*}/start";
    ExecResize "exec.resize" Post "/exec/{name:.*}/resize";
    ExecInspect "exec.inspect" Get "/exec/{id:.*}/json";
    Commit "container.commit" Post "/commit";

    ImageList "image.list" Get "/images/json";
    ImageSearch "image.search" Get "/images/search";
    /// The names are in the query.
    ImageSaveMany "image.save_many" Get "/images/get";
    ImageSave "image.save" Get "/images/{name:.*}/get";
    ImageHistory "image.history" Get "/images/{name:.*}/history";
    ImageInspect "image.inspect" Get "/images/{name:.*}/json";
    ImageLoad "image.load" Post "/images/load";
    /// A pull, or an import when the query has `fromSrc`.
    ImageCreate "image.create" Post "/images/create";
    ImagePush "image.push" Post "/images/{name:.*}/push";
    ImageTag "image.tag" Post "/images/{name:.*}/tag";
    ImagePrune "image.prune" Post "/images/prune";
    ImageRemove "image.remove" Delete "/images/{name:.*}";
    DistributionInspect "distribution.inspect" Get "/distribution/{name:.*}/json";

    Build "build.run" Post "/build";
    BuildPrune "build.prune" Post "/build/prune";
    BuildCancel "build.cancel" Post "/build/cancel";
    Session "build.session" Post "/session";
    Grpc "build.grpc" Post "/grpc";

    NetworkList "network.list" Get "/networks";
    NetworkInspect "network.inspect" Get "/networks/{id:.+}";
    NetworkCreate "network.create" Post "/networks/create";
    NetworkConnect "network.connect" Post "/networks/{id:.*}/connect";
    NetworkDisconnect "network.disconnect" Post "/networks/{id:.*}/disconnect";
    NetworkPrune "network.prune" Post "/networks/prune";
    NetworkRemove "network.remove" Delete "/networks/{id:.*}";

    VolumeList "volume.list" Get "/volumes";
    VolumeInspect "volume.inspect" Get "/volumes/{name:.*}";
    VolumeCreate "volume.create" Post "/volumes/create";
    VolumePrune "volume.prune" Post "/volumes/prune";
    VolumeUpdate "volume.update" Put "/volumes/{name:.*}";
    VolumeRemove "volume.remove" Delete "/volumes/{name:.*}";

    PluginList "plugin.list" Get "/plugins";
    PluginInspect "plugin.inspect" Get "/plugins/{name:.*}/json";
    PluginPrivileges "plugin.privileges" Get "/plugins/privileges";
    PluginRemove "plugin.remove" Delete "/plugins/{name:.*}";
    PluginEnable "plugin.enable" Post "/plugins/{name:.*}/enable";
    PluginDisable "plugin.disable" Post "/plugins/{name:.*}/disable";
    PluginPull "plugin.pull" Post "/plugins/pull";
    PluginPush "plugin.push" Post "/plugins/{name:.*}/push";
    PluginUpgrade "plugin.upgrade" Post "/plugins/{name:.*}/upgrade";
    PluginSet "plugin.set" Post "/plugins/{name:.*}/set";
    PluginCreate "plugin.create" Post "/plugins/create";

    SwarmInspect "swarm.inspect" Get "/swarm";
    SwarmInit "swarm.init" Post "/swarm/init";
    SwarmJoin "swarm.join" Post "/swarm/join";
    SwarmLeave "swarm.leave" Post "/swarm/leave";
    SwarmUpdate "swarm.update" Post "/swarm/update";
    SwarmUnlockKey "swarm.unlock_key" Get "/swarm/unlockkey";
    SwarmUnlock "swarm.unlock" Post "/swarm/unlock";
    ServiceList "service.list" Get "/services";
    ServiceInspect "service.inspect" Get "/services/{id}";
    ServiceCreate "service.create" Post "/services/create";
    ServiceUpdate "service.update" Post "/services/{id}/update";
    ServiceRemove "service.remove" Delete "/services/{id}";
    ServiceLogs "service.logs" Get "/services/{id}/logs";
    NodeList "node.list" Get "/nodes";
    NodeInspect "node.inspect" Get "/nodes/{id}";
    NodeUpdate "node.update" Post "/nodes/{id}/update";
    NodeRemove "node.remove" Delete "/nodes/{id}";
    TaskList "task.list" Get "/tasks";
    TaskInspect "task.inspect" Get "/tasks/{id}";
    TaskLogs "task.logs" Get "/tasks/{id}/logs";
    SecretList "secret.list" Get "/secrets";
    SecretInspect "secret.inspect" Get "/secrets/{id}";
    SecretCreate "secret.create" Post "/secrets/create";
    SecretUpdate "secret.update" Post "/secrets/{id}/update";
    SecretRemove "secret.remove" Delete "/secrets/{id}";
    ConfigList "config.list" Get "/configs";
    ConfigInspect "config.inspect" Get "/configs/{id}";
    ConfigCreate "config.create" Post "/configs/create";
    ConfigUpdate "config.update" Post "/configs/{id}/update";
    ConfigRemove "config.remove" Delete "/configs/{id}";
}

/// A route whose pattern is split into literals, with a placeholder between each two.
struct Route {
    operation: Operation,
    verb: Verb,
    literals: Vec<&'static str>,
    placeholder: Placeholder,
}

/// The text that a placeholder accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placeholder {
    /// `{name:.*}`
    Any,
    /// `{name:.+}`
    Some,
    /// `{name}`
    Segment,
}

impl Route {
    fn new(operation: Operation, pattern: &'static str) -> Self {
        let placeholder = match pattern {
            _ if pattern.contains(":.*}") => Placeholder::Any,
            _ if pattern.contains(":.+}") => Placeholder::Some,
            _ => Placeholder::Segment,
        };
        let literals = pattern
            .split('{')
            .map(|part| part.split_once('}').map_or(part, |(_, after)| after))
            .collect();
        Self {
            operation,
            verb: operation.verb(),
            literals,
            placeholder,
        }
    }

    /// Returns the names in `path`, or `None` if the route does not match. A pattern with a greedy placeholder has no
    /// other one.
    fn capture<'p>(&self, path: &'p str) -> Option<(&'p str, &'p str)> {
        match *self.literals.as_slice() {
            [whole] => (path == whole).then_some(("", "")),
            [before, after] => {
                let name = path.strip_prefix(before)?.strip_suffix(after)?;
                self.accepts(name).then_some((name, ""))
            }
            [before, between, after] => {
                let names = path.strip_prefix(before)?.strip_suffix(after)?;
                let (first, second) = names.split_once(between)?;
                (self.accepts(first) && self.accepts(second)).then_some((first, second))
            }
            _ => None,
        }
    }

    fn accepts(&self, name: &str) -> bool {
        match self.placeholder {
            Placeholder::Any => !name.contains('\n'),
            Placeholder::Some => !name.is_empty() && !name.contains('\n'),
            Placeholder::Segment => !name.is_empty() && !name.contains('/'),
        }
    }
}

/// The routes in the engine's order where two can match the same path: checkpoints before containers.
static TABLE: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let first = Operation::CheckpointDelete;
    let rest = Operation::ALL
        .iter()
        .copied()
        .filter(|operation| *operation != first);
    std::iter::once(first)
        .chain(rest)
        .map(|operation| Route::new(operation, operation.pattern()))
        .chain([Route::new(Operation::NetworkList, "/networks/")])
        .collect()
});

/// Finds the operation of a request. `path` and `query` are taken from the request line unchanged.
pub fn lookup(method: &Method, path: &str, query: Option<&str>) -> Lookup {
    if method == Method::OPTIONS && path == "*" {
        return Lookup::Options { version: None };
    }
    if !escapes_are_valid(path) {
        return Lookup::Undecodable;
    }
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let clean = clean(&decoded);
    if clean != decoded {
        let query = query.filter(|query| !query.is_empty());
        let path = utf8_percent_encode(&clean, IN_PATH).to_string();
        return Lookup::Redirect(query.map_or(path.clone(), |query| format!("{path}?{query}")));
    }
    let (version, rest) = split_version_prefix(&decoded);
    let version = version.map(str::to_owned);
    if method == Method::OPTIONS && !rest.contains('\n') {
        return Lookup::Options { version };
    }
    let Some(verb) = verb(method) else {
        return Lookup::NotFound;
    };
    let found = TABLE
        .iter()
        .filter(|route| route.verb == verb)
        .find_map(|route| route.capture(rest).map(|names| (route.operation, names)));
    match found {
        Some((operation, (name, checkpoint))) => Lookup::Found(Match {
            operation,
            version,
            name: name.to_owned(),
            checkpoint: checkpoint.to_owned(),
        }),
        None => Lookup::NotFound,
    }
}

fn verb(method: &Method) -> Option<Verb> {
    Some(match method.as_str() {
        "GET" => Verb::Get,
        "HEAD" => Verb::Head,
        "POST" => Verb::Post,
        "PUT" => Verb::Put,
        "DELETE" => Verb::Delete,
        _ => return None,
    })
}

impl Operation {
    /// Returns the method of the operation.
    pub fn method(self) -> Method {
        match self.verb() {
            Verb::Get => Method::GET,
            Verb::Head => Method::HEAD,
            Verb::Post => Method::POST,
            Verb::Put => Method::PUT,
            Verb::Delete => Method::DELETE,
        }
    }

    /// Returns the path of the operation without a version, such as `/containers/<id>/json`.
    ///
    /// `names` fill the pattern in order and are escaped here, except for slashes, which image names contain. Extra
    /// names are ignored and missing ones are empty.
    pub fn target(self, names: &[&str]) -> String {
        let length: usize = names.iter().map(|name| name.len()).sum();
        let mut path = String::with_capacity(self.pattern().len() + length);
        let mut names = names.iter();
        for (index, literal) in Route::new(self, self.pattern()).literals.iter().enumerate() {
            if index > 0 {
                path.extend(utf8_percent_encode(
                    names.next().copied().unwrap_or_default(),
                    IN_PATH,
                ));
            }
            path.push_str(literal);
        }
        path
    }
}

/// The characters that Go does not escape in a path, besides letters and digits.
const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

fn escapes_are_valid(path: &str) -> bool {
    path.split('%').skip(1).all(|after| {
        let digits = after.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

/// gorilla/mux's `cleanPath`: Go's `path.Clean`, but with the trailing slash kept.
fn clean(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }
    let mut clean = format!("/{}", segments.join("/"));
    if path.ends_with('/') && clean != "/" {
        clean.push('/');
    }
    clean
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Looks up `METHOD path[?query]` and formats the result as one line.
    fn describe(request: &str) -> String {
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        match lookup(&method.parse().expect("a method"), path, query) {
            Lookup::Found(found) => {
                let version = found.version.map_or(String::new(), |v| format!("v{v} "));
                let checkpoint = match found.checkpoint.as_str() {
                    "" => String::new(),
                    checkpoint => format!(" {checkpoint:?}"),
                };
                format!(
                    "{version}{} {:?}{checkpoint}",
                    found.operation.name(),
                    found.name
                )
            }
            other => format!("{other:?}"),
        }
    }

    #[track_caller]
    fn check(request: &str, expected: &str) {
        assert_eq!(describe(request), expected, "{request}");
    }

    #[test]
    fn names_are_greedy_and_may_contain_slashes() {
        check("GET /v1.41/containers/json", "v1.41 container.list \"\"");
        check("GET /containers/web/json", "container.inspect \"web\"");
        check(
            "GET /containers/host1/web/json",
            "container.inspect \"host1/web\"",
        );
        check(
            "GET /containers/a/json/json",
            "container.inspect \"a/json\"",
        );
        check(
            "GET /containers/web/attach/ws",
            "container.attach_ws \"web\"",
        );
        check(
            "GET /images/reg.example:5000/a/b@sha256:00/json",
            "image.inspect \"reg.example:5000/a/b@sha256:00\"",
        );
        check("GET /images/get?names=a", "image.save_many \"\"");
        check("GET /images/a/b/get", "image.save \"a/b\"");
        check(
            "GET /distribution/library/busybox:latest/json",
            "distribution.inspect \"library/busybox:latest\"",
        );
        check("DELETE /images/a/b:c", "image.remove \"a/b:c\"");
        check("POST /exec/abc/start", "exec.start \"abc\"");
    }

    #[test]
    fn container_names_may_equal_route_segments() {
        for name in [
            "json",
            "containers",
            "v1",
            "v1.41",
            "prune",
            "create",
            "archive",
            "checkpoints",
        ] {
            check(
                &format!("GET /containers/{name}/json"),
                &format!("container.inspect {name:?}"),
            );
            check(
                &format!("POST /containers/{name}/start"),
                &format!("container.start {name:?}"),
            );
            check(
                &format!("DELETE /v1.51/containers/{name}"),
                &format!("v1.51 container.remove {name:?}"),
            );
        }
        check("GET /networks/create", "network.inspect \"create\"");
        check("GET /volumes/prune", "volume.inspect \"prune\"");
        check("GET /services/create", "service.inspect \"create\"");
    }

    #[test]
    fn checkpoints_are_deleted_by_single_segments_only() {
        check(
            "DELETE /containers/a/checkpoints/b",
            "checkpoint.delete \"a\" \"b\"",
        );
        check(
            "DELETE /containers/n/a/checkpoints/b",
            "container.remove \"n/a/checkpoints/b\"",
        );
        check(
            "DELETE /containers/a/checkpoints/b/c",
            "container.remove \"a/checkpoints/b/c\"",
        );
        check("GET /containers/n/a/checkpoints", "checkpoint.list \"n/a\"");
    }

    #[test]
    fn paths_are_decoded_then_cleaned_by_a_redirect() {
        check(
            "GET /containers/host1%2fweb/json",
            "container.inspect \"host1/web\"",
        );
        check("GET /containers/%77eb/json", "container.inspect \"web\"");
        check("GET /containers/..%2f..%2f/json", "Redirect(\"/json\")");
        check(
            "GET //containers/json?all=1",
            "Redirect(\"/containers/json?all=1\")",
        );
        check("POST /containers//json", "Redirect(\"/containers/json\")");
        check(
            "GET /containers/a/../b%20c/json",
            "Redirect(\"/containers/b%20c/json\")",
        );
        check("GET /networks/", "network.list \"\"");
        check("GET /containers/json/", "NotFound");
        check("GET /volumes/", "volume.inspect \"\"");
        check("DELETE /containers/", "container.remove \"\"");
        check("DELETE /containers/web/", "container.remove \"web/\"");
        check("GET /containers/%zz/json", "Undecodable");
        check("GET /containers/a%2", "Undecodable");
        check("GET /containers/a%0ab/json", "NotFound");
    }

    #[test]
    fn unknown_routes_are_not_found_in_any_version() {
        check("GET /", "NotFound");
        check("GET /v1.41", "NotFound");
        check("GET /v1.41/", "NotFound");
        check("GET /v9.9/nothing", "NotFound");
        check("PATCH /containers/json", "NotFound");
        check("HEAD /containers/json", "NotFound");
        check("POST /containers/web/copy", "NotFound");
        check("GET /containers/ps", "NotFound");
        check("GET /services/a/b", "NotFound");
        check("OPTIONS /nothing", "Options { version: None }");
        check("OPTIONS *", "Options { version: None }");
        check("OPTIONS /v1.24/x", "Options { version: Some(\"1.24\") }");
    }

    #[test]
    fn every_operation_path_round_trips() {
        for &operation in Operation::ALL {
            let path = operation.target(&["one", "two"]);
            let Lookup::Found(found) = lookup(&operation.method(), &path, None) else {
                panic!("{path} has no route");
            };
            assert_eq!(found.operation, operation, "{path}");
        }
        let built = Operation::ContainerInspect.target(&["a b/ü%?"]);
        assert_eq!(built, "/containers/a%20b/%C3%BC%25%3F/json");
    }

    proptest! {
        #[test]
        fn arbitrary_paths_do_not_panic(path in "[/%.a-z0-9\\PC]{0,40}") {
            let _ = lookup(&Method::GET, &path, Some("x"));
        }

        #[test]
        fn escaped_names_round_trip(name in "[a-zA-Z0-9 %?#üß:@+_-]{1,20}") {
            let path = Operation::ImageInspect.target(&[&name]);
            let Lookup::Found(found) = lookup(&Method::GET, &path, None) else { panic!("{path}") };
            prop_assert_eq!(found.name, name);
        }
    }
}

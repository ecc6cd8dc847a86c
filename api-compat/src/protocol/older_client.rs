//! Translation between a client and an engine that no longer supports the client's API version.
//!
//! Such an engine is called at the oldest version that it supports. Where the client's version differs, requests and
//! responses are changed here: other defaults, and fields that were added or removed.
//!
//! Source: moby 28.5.2 and 29.0.0, whose routers do the same for versions they still support. Two things cannot be
//! translated: read-only binds in `HostConfig.Binds` whose submounts stay writable, and a limit of kernel memory.
//!
//! **Invariant**: values that both versions support are unchanged.

use http::Method;

use crate::json::edit::{Change, Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::error::ApiError;
use crate::protocol::filters::Filters;
use crate::protocol::headers::{MULTIPLEXED_STREAM, RAW_STREAM};
use crate::protocol::query::Query;
use crate::protocol::route::{Lookup, Operation, lookup};
use crate::protocol::version::ApiVersion;

/// A client, and an engine that no longer supports its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OlderClient {
    client: ApiVersion,
    engine: ApiVersion,
}

impl OlderClient {
    /// Returns `None` if an engine with the minimum version `oldest` supports the client's version.
    pub fn of(client: ApiVersion, oldest: ApiVersion) -> Option<Self> {
        (client < oldest).then_some(Self {
            client,
            engine: oldest,
        })
    }

    /// Returns true if API 1.`minor` made a change that the engine has and the client does not support.
    fn is_before(self, minor: u32) -> bool {
        let changed = ApiVersion::new(1, minor);
        self.client < changed && changed <= self.engine
    }

    /// Returns the operation of a request, and its path and query for the engine.
    pub fn target(self, method: &Method, target: &str) -> (Option<Operation>, String) {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let Lookup::Found(found) = lookup(method, path, query) else {
            return (None, target.to_owned());
        };
        let query = self.query(found.operation, query.unwrap_or_default());
        let target = match query.as_str() {
            "" => path.to_owned(),
            query => format!("{path}?{query}"),
        };
        (Some(found.operation), target)
    }

    /// Adapts the query. Removes parameters that the client's version ignores.
    fn query(self, operation: Operation, text: &str) -> String {
        use Operation as O;
        let ignored: &[(&str, u32)] = match operation {
            O::ContainerCreate => &[("platform", 41)],
            O::ContainerStats => &[("one-shot", 41)],
            O::ContainerStop | O::ContainerRestart => &[("signal", 42)],
            O::ContainerWait => &[("condition", 30)],
            O::DiskUsage => &[("type", 42)],
            O::ImageCreate => &[("platform", 32)],
            O::Build => &[("platform", 32), ("outputs", 40)],
            _ => &[],
        };
        let ignored = ignored.iter().filter(|(_, minor)| self.is_before(*minor));
        // The engine will reject a malformed query.
        let Ok(mut query) = Query::parse(text) else {
            return text.to_owned();
        };
        let mut is_changed = false;
        for (name, _) in ignored.filter(|(name, _)| text.contains(name)) {
            query.remove(name);
            is_changed = true;
        }
        if operation == O::ContainerAttachWebsocket && self.is_before(42) {
            for stream in ["stdin", "stdout", "stderr"] {
                query.set(stream, "1");
            }
            is_changed = true;
        }
        // Since 1.42 a prune keeps named volumes by default.
        if operation == O::VolumePrune
            && self.is_before(42)
            && let Ok(mut filters) = Filters::parse(query.text("filters"))
        {
            filters.add("all", "true");
            query.set("filters", &filters.to_json());
            is_changed = true;
        }
        if is_changed {
            query.encode()
        } else {
            text.to_owned()
        }
    }

    /// Returns true if [`Self::body`] changes the request body of this operation.
    pub fn changes_body(self, operation: Operation) -> bool {
        match operation {
            Operation::ContainerCreate => self.is_before(44),
            Operation::ContainerUpdate => self.is_before(40),
            Operation::ExecCreate | Operation::ExecStart => self.is_before(42),
            _ => false,
        }
    }

    /// Adapts the body of a request. Leaves a malformed one unchanged, for the engine to reject.
    pub fn body(self, operation: Operation, body: &[u8]) -> Result<Vec<u8>, ApiError> {
        let Ok(mut edit) = Edit::new(body) else {
            return Ok(body.to_vec());
        };
        let root = edit.root();
        match operation {
            Operation::ContainerCreate => self.create(&mut edit)?,
            Operation::ContainerUpdate if self.is_before(40) => {
                drop_members(&mut edit, root, &["PidsLimit"]);
            }
            Operation::ExecCreate | Operation::ExecStart if self.is_before(42) => {
                drop_members(&mut edit, root, &["ConsoleSize"]);
            }
            _ => {}
        }
        Ok(edit.finish())
    }

    fn create(self, edit: &mut Edit<'_>) -> Result<(), ApiError> {
        let root = edit.root();
        let host = object(root, "HostConfig");
        if let Some(host) = host {
            let newer = [
                ("AutoRemove", 25),
                ("KernelMemoryTCP", 40),
                ("ConsoleSize", 42),
                ("Annotations", 43),
            ];
            let newer = newer.iter().filter(|(_, minor)| self.is_before(*minor));
            let newer: Vec<_> = newer.map(|(name, _)| *name).collect();
            drop_members(edit, host, &newer);
            let mounts = host.get_folded("Mounts");
            for mount in mounts.iter().flat_map(View::elements) {
                self.mount(edit, mount)?;
            }
        }
        if self.is_before(40) {
            // The newer default is `private`.
            let mode = host.and_then(|host| host.member_folded("IpcMode"));
            let shareable = quote("shareable");
            match (mode, host) {
                (Some(mode), _) if mode.value.str().unwrap_or_default().is_empty() => {
                    edit.replace(mode.value, shareable);
                }
                (Some(_), _) => {}
                (None, Some(host)) => edit.add(host, "IpcMode", &shareable),
                (None, None) => edit.set(&["HostConfig", "IpcMode"], &shareable),
            }
        }
        if self.is_before(44) {
            if let Some(check) = object(root, "Healthcheck") {
                drop_members(edit, check, &["StartInterval"]);
            }
            endpoints(edit)?;
        }
        Ok(())
    }

    fn mount<'a>(self, edit: &mut Edit<'a>, mount: View<'a>) -> Result<(), ApiError> {
        let kind = text(mount, "Type");
        if self.is_before(42) {
            // Older versions ignored options for another mount type.
            let foreign_options = [
                ("volume", "VolumeOptions"),
                ("tmpfs", "TmpfsOptions"),
                ("bind", "BindOptions"),
            ];
            let foreign_options = foreign_options.iter().filter(|(of, _)| *of != kind);
            let foreign_options: Vec<_> = foreign_options.map(|(_, options)| *options).collect();
            drop_members(edit, mount, &foreign_options);
        }
        if kind != "bind" {
            return Ok(());
        }
        let options = object(mount, "BindOptions");
        let is_true = |of: View<'a>, name: &str| {
            let value = of.get_folded(name).and_then(|value| value.bool());
            value.unwrap_or(false)
        };
        if let Some(options) = options {
            if self.is_before(44) && is_true(options, "ReadOnlyForceRecursive") {
                return Err(ApiError::bad_parameter(
                    "BindOptions.ReadOnlyForceRecursive needs API v1.44 or newer",
                ));
            }
            let newer = [("NonRecursive", 40), ("CreateMountpoint", 42)];
            let newer = newer.iter().filter(|(_, minor)| self.is_before(*minor));
            let newer: Vec<_> = newer.map(|(name, _)| *name).collect();
            drop_members(edit, options, &newer);
        }
        // Submounts of a read-only bind stay writable.
        if self.is_before(44) && is_true(mount, "ReadOnly") {
            let name = "ReadOnlyNonRecursive";
            match (options, mount.member_folded("BindOptions")) {
                (Some(options), _) => {
                    drop_members(edit, options, &[name]);
                    edit.add(options, name, "true");
                }
                (None, Some(null)) => edit.replace(null.value, format!("{{\"{name}\":true}}")),
                (None, None) => edit.add(mount, "BindOptions", &format!("{{\"{name}\":true}}")),
            }
        }
        Ok(())
    }

    /// Returns true if [`Self::reply`] changes the response to this operation.
    pub fn changes_reply(self, operation: Operation) -> bool {
        matches!(operation, Operation::ImageInspect | Operation::DiskUsage) && self.is_before(44)
    }

    /// Adapts the body of a successful response.
    pub fn reply(self, operation: Operation, body: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut edit = Edit::new(body)?;
        let root = edit.root();
        match operation {
            Operation::ImageInspect if self.is_before(44) => {
                add_virtual_size(&mut edit, root);
                if root.text_of("Created").is_empty() {
                    edit.set(&["Created"], "\"0001-01-01T00:00:00Z\"");
                }
            }
            Operation::DiskUsage if self.is_before(44) => {
                for image in root.get("Images").iter().flat_map(View::elements) {
                    add_virtual_size(&mut edit, image);
                }
                if self.is_before(42) {
                    add_builder_size(&mut edit);
                }
            }
            _ => {}
        }
        Ok(edit.finish())
    }

    /// Returns the changed media type of a response, or `None` if it stays as it is.
    pub fn media_type(self, media_type: &str) -> Option<&'static str> {
        (self.is_before(42) && media_type == MULTIPLEXED_STREAM).then_some(RAW_STREAM)
    }
}

/// Before 1.44 a container joins only one network when it is created, and its MAC address is not part of the endpoint.
fn endpoints(edit: &mut Edit<'_>) -> Result<(), ApiError> {
    let root = edit.root();
    let networking = object(root, "NetworkingConfig");
    let endpoints = networking.and_then(|config| object(config, "EndpointsConfig"));
    let all: Vec<_> = endpoints.iter().flat_map(View::members).collect();
    if all.len() > 1 {
        let names: Vec<_> = all.iter().map(|endpoint| &*endpoint.key).collect();
        return Err(ApiError::bad_parameter(format!(
            "Container cannot be created with multiple network endpoints: {}",
            names.join(", ")
        )));
    }
    let address = text(root, "MacAddress");
    let endpoint = all.first();
    if let Some(endpoint) = endpoint.filter(|endpoint| endpoint.value.is_object()) {
        drop_members(edit, endpoint.value, &["MacAddress"]);
    }
    if address.is_empty() {
        return Ok(());
    }
    let mode = object(root, "HostConfig").map(|host| text(host, "NetworkMode"));
    let mode = mode.filter(|mode| !mode.is_empty());
    let mode = mode.unwrap_or_else(|| "default".to_owned());
    if matches!(&*mode, "host" | "none") || mode.starts_with("container:") {
        return Err(ApiError::bad_parameter(
            "conflicting options: mac-address and the network mode",
        ));
    }
    drop_members(edit, root, &["MacAddress"]);
    let address = quote(&address);
    let with_address = format!("{{\"MacAddress\":{address}}}");
    match (endpoint, endpoints, networking) {
        (Some(endpoint), _, _) if endpoint.value.is_object() => {
            edit.add(endpoint.value, "MacAddress", &address);
        }
        (Some(endpoint), _, _) => edit.replace(endpoint.value, with_address),
        (None, Some(endpoints), _) => edit.add(endpoints, &mode, &with_address),
        (None, None, Some(networking)) => {
            let all = format!("{{{}:{with_address}}}", quote(&mode));
            drop_members(edit, networking, &["EndpointsConfig"]);
            edit.add(networking, "EndpointsConfig", &all);
        }
        (None, None, None) => edit.set(
            &["NetworkingConfig", "EndpointsConfig", &mode],
            &with_address,
        ),
    }
    Ok(())
}

/// Adds `VirtualSize`, which newer engines no longer send. It equals `Size`.
fn add_virtual_size<'a>(edit: &mut Edit<'a>, image: View<'a>) {
    if image.get("VirtualSize").is_none() {
        edit.add(image, "VirtualSize", &image.int_of("Size").to_string());
    }
}

/// Before 1.42 the build cache has a total size, and each record has one parent.
fn add_builder_size(edit: &mut Edit<'_>) {
    let root = edit.root();
    let mut size = 0;
    for record in root.get("BuildCache").iter().flat_map(View::elements) {
        size += record.int_of("Size");
        let parents = record.get("Parents");
        if let Some(parent) = parents.iter().flat_map(View::elements).next() {
            edit.add(record, "Parent", parent.as_json());
        }
        drop_members(edit, record, &["Parents"]);
    }
    if size > 0 && root.int_of("BuilderSize") == 0 {
        edit.set(&["BuilderSize"], &size.to_string());
    }
}

/// Returns the member with this name (ignoring case) if it is an object.
fn object<'a>(of: View<'a>, name: &str) -> Option<View<'a>> {
    of.get_folded(name).filter(View::is_object)
}

fn text(of: View<'_>, name: &str) -> String {
    let value = of.get_folded(name).and_then(|value| value.str());
    value.unwrap_or_default().into_owned()
}

fn drop_members<'a>(edit: &mut Edit<'a>, of: View<'a>, names: &[&str]) {
    if names.is_empty() {
        return;
    }
    edit.members(of, |key, _| {
        if names.iter().any(|name| name.eq_ignore_ascii_case(key)) {
            Change::Drop
        } else {
            Change::Keep
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client with API 1.`minor` and an engine whose oldest version is 1.44.
    fn client(minor: u32) -> OlderClient {
        let oldest = ApiVersion::new(1, 44);
        OlderClient::of(ApiVersion::new(1, minor), oldest).expect("older")
    }

    #[track_caller]
    fn check_create(minor: u32, body: &str, expected: &str) {
        let translated = client(minor).body(Operation::ContainerCreate, body.as_bytes());
        let translated = translated.map(|body| String::from_utf8(body).expect("text"));
        assert_eq!(translated.unwrap_or_else(|error| error.message), expected);
    }

    #[test]
    fn supported_versions_need_no_translation() {
        let of = |client, oldest| {
            OlderClient::of(ApiVersion::new(1, client), ApiVersion::new(1, oldest)).is_some()
        };
        assert!(of(43, 44) && !of(44, 44) && !of(51, 44) && !of(24, 24));
    }

    #[test]
    fn defaults_follow_the_client_version() {
        let shareable = r#"{"Image":"a","HostConfig":{"IpcMode":"shareable"}}"#;
        check_create(39, r#"{"Image":"a"}"#, shareable);
        check_create(39, r#"{"Image":"a","HostConfig":null}"#, shareable);
        check_create(
            39,
            r#"{"Image":"a","HostConfig":{"IpcMode":""}}"#,
            shareable,
        );
        check_create(39, shareable, shareable);
        let private = r#"{"Image":"a","HostConfig":{"IpcMode":"private"}}"#;
        check_create(39, private, private);
        check_create(40, r#"{"Image":"a"}"#, r#"{"Image":"a"}"#);
        // Submounts of a read-only bind stay writable.
        check_create(
            43,
            r#"{"HostConfig":{"Mounts":[{"Type":"bind","ReadOnly":true},{"Type":"bind"},{"Type":"volume","ReadOnly":true}]}}"#,
            r#"{"HostConfig":{"Mounts":[{"Type":"bind","ReadOnly":true,"BindOptions":{"ReadOnlyNonRecursive":true}},{"Type":"bind"},{"Type":"volume","ReadOnly":true}]}}"#,
        );
        check_create(
            43,
            r#"{"HostConfig":{"Mounts":[{"Type":"bind","ReadOnly":true,"BindOptions":{"Propagation":"slave"}}]}}"#,
            r#"{"HostConfig":{"Mounts":[{"Type":"bind","ReadOnly":true,"BindOptions":{"Propagation":"slave","ReadOnlyNonRecursive":true}}]}}"#,
        );
    }

    #[test]
    fn newer_fields_have_no_effect() {
        check_create(
            24,
            r#"{"Healthcheck":{"Test":["a"],"StartInterval":5},"HostConfig":{"AutoRemove":true,"Annotations":{"a":"b"},"ConsoleSize":[1,2],"IpcMode":"host","Mounts":[{"Type":"bind","BindOptions":{"NonRecursive":true,"CreateMountpoint":true},"TmpfsOptions":{}}]}}"#,
            r#"{"Healthcheck":{"Test":["a"]},"HostConfig":{"IpcMode":"host","Mounts":[{"Type":"bind","BindOptions":{}}]}}"#,
        );
        let newer = r#"{"HostConfig":{"AutoRemove":true,"Annotations":{"a":"b"}}}"#;
        check_create(43, newer, newer);
        let force = r#"{"HostConfig":{"Mounts":[{"Type":"bind","ReadOnly":true,"BindOptions":{"ReadOnlyForceRecursive":true}}]}}"#;
        check_create(
            43,
            force,
            "BindOptions.ReadOnlyForceRecursive needs API v1.44 or newer",
        );
    }

    #[test]
    fn mac_address_moves_to_the_only_endpoint() {
        let at = |config: &str| format!(r#"{{"MacAddress":"02:01",{config}}}"#);
        check_create(
            43,
            &at(r#""HostConfig":{"NetworkMode":"front"}"#),
            r#"{"HostConfig":{"NetworkMode":"front"},"NetworkingConfig":{"EndpointsConfig":{"front":{"MacAddress":"02:01"}}}}"#,
        );
        check_create(
            43,
            &at(
                r#""NetworkingConfig":{"EndpointsConfig":{"f0":{"Aliases":["a"],"MacAddress":"x"}}}"#,
            ),
            r#"{"NetworkingConfig":{"EndpointsConfig":{"f0":{"Aliases":["a"],"MacAddress":"02:01"}}}}"#,
        );
        check_create(
            43,
            &at(r#""NetworkingConfig":{"EndpointsConfig":{"f0":null}}"#),
            r#"{"NetworkingConfig":{"EndpointsConfig":{"f0":{"MacAddress":"02:01"}}}}"#,
        );
        check_create(
            43,
            &at(r#""NetworkingConfig":{"EndpointsConfig":{}}"#),
            r#"{"NetworkingConfig":{"EndpointsConfig":{"default":{"MacAddress":"02:01"}}}}"#,
        );
        check_create(
            43,
            &at(r#""NetworkingConfig":{"EndpointsConfig":null}"#),
            r#"{"NetworkingConfig":{"EndpointsConfig":{"default":{"MacAddress":"02:01"}}}}"#,
        );
        check_create(
            43,
            &at(r#""HostConfig":{"NetworkMode":"host"}"#),
            "conflicting options: mac-address and the network mode",
        );
        check_create(
            43,
            r#"{"NetworkingConfig":{"EndpointsConfig":{"a":{"MacAddress":"x"}}}}"#,
            r#"{"NetworkingConfig":{"EndpointsConfig":{"a":{}}}}"#,
        );
        check_create(
            43,
            r#"{"NetworkingConfig":{"EndpointsConfig":{"a":{},"b":{}}}}"#,
            "Container cannot be created with multiple network endpoints: a, b",
        );
    }

    #[test]
    fn query_parameters_keep_their_old_meaning() {
        let check = |minor: u32, method: &str, target: &str, expected: &str| {
            let method = method.parse().expect("a method");
            assert_eq!(client(minor).target(&method, target).1, expected);
        };
        check(
            40,
            "POST",
            "/containers/create?name=a&platform=linux",
            "/containers/create?name=a",
        );
        check(
            41,
            "POST",
            "/containers/create?platform=linux",
            "/containers/create?platform=linux",
        );
        check(
            41,
            "POST",
            "/containers/a/stop?t=1&signal=INT",
            "/containers/a/stop?t=1",
        );
        check(
            40,
            "GET",
            "/containers/a/stats?one-shot=1",
            "/containers/a/stats",
        );
        // Before 1.42 a prune removed named volumes too.
        check(
            41,
            "POST",
            "/volumes/prune",
            "/volumes/prune?filters=%7B%22all%22%3A%7B%22true%22%3Atrue%7D%7D",
        );
        check(42, "POST", "/volumes/prune", "/volumes/prune");
        check(
            41,
            "GET",
            "/containers/a/attach/ws?stream=1",
            "/containers/a/attach/ws?stream=1&stdin=1&stdout=1&stderr=1",
        );
        check(24, "GET", "/nosuch?a=b", "/nosuch?a=b");
    }

    #[test]
    fn responses_include_removed_fields() {
        let check = |minor: u32, operation, body: &str, expected: &str| {
            let translated = client(minor)
                .reply(operation, body.as_bytes())
                .expect("reads");
            assert_eq!(String::from_utf8(translated).expect("text"), expected);
        };
        check(
            43,
            Operation::ImageInspect,
            r#"{"Id":"a","Size":7}"#,
            r#"{"Id":"a","Size":7,"VirtualSize":7,"Created":"0001-01-01T00:00:00Z"}"#,
        );
        let cached =
            r#"{"Images":[{"Size":7}],"BuildCache":[{"Size":2,"Parents":["x","y"]},{"Size":3}]}"#;
        check(
            41,
            Operation::DiskUsage,
            cached,
            r#"{"Images":[{"Size":7,"VirtualSize":7}],"BuildCache":[{"Size":2,"Parent":"x"},{"Size":3}],"BuilderSize":5}"#,
        );
        check(
            43,
            Operation::DiskUsage,
            cached,
            r#"{"Images":[{"Size":7,"VirtualSize":7}],"BuildCache":[{"Size":2,"Parents":["x","y"]},{"Size":3}]}"#,
        );
        assert_eq!(client(41).media_type(MULTIPLEXED_STREAM), Some(RAW_STREAM));
        assert_eq!(client(42).media_type(MULTIPLEXED_STREAM), None);
    }
}

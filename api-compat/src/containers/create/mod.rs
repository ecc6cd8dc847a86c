//! `POST /containers/create`: the fields of the body that placement needs, and the few changes made to its bytes.
//!
//! Source: moby 28.5.2 `runconfig/config.go`, `postContainersCreate`, `daemon/container.go`, `daemon/names.go`. Parsing
//! is lenient: unknown fields go to the engine unchanged, and the engine rejects fields of a wrong type. Field names
//! are case-insensitive, as in Go.
//!
//! Stricter than the engine: this rejects a closing brace or bracket after the value, which the engine does not read,
//! and a field that occurs twice. The engine checks a name only after it has found the image.
//!
//! **Invariant**: this module and the engine read the same values. A body with a repeated field is rejected, because Go
//! might use the other occurrence.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::containers::list_filter::split_port;
use crate::containers::resources::ResourceRequest;
use crate::containers::restart_policy::RestartPolicy;
use crate::extensions::generic_resources::GenericRequests;
use crate::extensions::labels;
use crate::go::strconv;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::View;
use crate::protocol::error::ApiError;

/// The fields of a body that placement needs.
#[derive(Debug, Clone, Default)]
pub struct Create<'a> {
    /// `Image`
    pub image: Cow<'a, str>,
    /// `Env`, which may contain placement constraints.
    pub env: Vec<Cow<'a, str>>,
    /// `Labels`
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// CPU and memory.
    pub claim: ResourceRequest,
    /// Generic resources, such as GPUs.
    pub generic: GenericRequests,
    /// `HostConfig.PortBindings`
    pub host_ports: Vec<HostPort<'a>>,
    /// `HostConfig.PublishAllPorts`: every exposed port, also those of the image, gets a random host port.
    pub publish_all: bool,
    /// `ExposedPorts`, such as `80/tcp`.
    pub exposed: Vec<Cow<'a, str>>,
    /// Containers that must be on the same node.
    pub needs: Vec<Dependency<'a>>,
    /// Named volumes.
    pub volumes: Vec<Volume<'a>>,
    /// True if the container requests an anonymous volume, which no other container shares.
    pub anonymous_volumes: bool,
    /// Host paths that are mounted.
    pub host_paths: Vec<Cow<'a, str>>,
    /// Images that are mounted (`Mounts` of the type `image`, API 1.48).
    pub mounted_images: Vec<Cow<'a, str>>,
    /// `HostConfig.NetworkMode`
    pub network_mode: NetworkMode<'a>,
    /// The networks it joins, `network_mode` first, without the predefined ones that every host has.
    pub networks: Vec<Cow<'a, str>>,
    /// `HostConfig.RestartPolicy.Name`; empty means `no`.
    pub restart_policy: Cow<'a, str>,
    /// The restart policy of an exclusive container, which the cluster restarts instead of the engine.
    pub exclusive: Option<RestartPolicy>,
    /// `HostConfig.AutoRemove`
    pub auto_remove: bool,
}

/// `HostConfig.NetworkMode`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NetworkMode<'a> {
    /// `default`, `bridge` or unset. Like an endpoint named `default`, this does not constrain placement.
    #[default]
    Default,
    /// The host's network: exposed ports are the host's own.
    Host,
    /// `none`
    None,
    /// `container:x`
    Container(Cow<'a, str>),
    /// A network by name or ID.
    Named(Cow<'a, str>),
}

impl NetworkMode<'_> {
    /// Returns true for host networking, where ports are not published.
    pub fn is_host(&self) -> bool {
        *self == Self::Host
    }

    #[doc(hidden)]
    pub fn is_the_hosts(&self) -> bool {
        self.is_host()
    }

    /// Returns true if the container's ports can be published.
    pub fn can_publish(&self) -> bool {
        matches!(self, Self::Default | Self::Named(_))
    }
}

/// A request for a host port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort<'a> {
    /// The key in `PortBindings`. With `index`, it identifies the binding for [`Body::set_host_port`].
    pub key: Cow<'a, str>,
    /// The position among the key's bindings.
    pub index: usize,
    /// The container's port.
    pub private: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The host's address; empty for all addresses.
    pub address: Cow<'a, str>,
    /// The requested host port.
    pub wanted: PortChoice,
}

/// The acceptable numbers for a host port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortChoice {
    /// Any number: none was given, or 0.
    Random,
    /// Exactly this number.
    Number(u16),
    /// Any number in this inclusive range.
    Range(u16, u16),
}

/// A container that another one depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency<'a> {
    /// The kind of dependency.
    pub kind: DependencyKind,
    /// The name or ID, as given.
    pub container: Cow<'a, str>,
}

/// The kind of dependency between two containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyKind {
    /// `HostConfig.Links`
    Link,
    /// `HostConfig.VolumesFrom`
    VolumesFrom,
    /// `HostConfig.NetworkMode`
    Network,
    /// `HostConfig.PidMode`
    Pid,
    /// `HostConfig.IpcMode`
    Ipc,
}

/// A named volume that is mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume<'a> {
    /// The name, as given.
    pub name: Cow<'a, str>,
    /// The driver; empty for the default one.
    pub driver: Cow<'a, str>,
    /// The driver's options, used if the volume is created for this container.
    pub options: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The labels, used likewise.
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

/// A network's name and ID on the container's engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineNetwork {
    /// The name on the engine.
    pub name: String,
    /// The ID on the engine, for endpoints that give one.
    pub id: String,
}

/// The engine's description of valid container names.
const NAME_CHARACTERS: &str = "[a-zA-Z0-9][a-zA-Z0-9_.-]";

/// The prefix of a mode that is shared with another container.
const CONTAINER_MODE_PREFIX: &str = "container:";

/// The members that belong to the container's config. A body with none of them has no config.
const CONFIG_FIELDS: [&str; 25] = [
    "Hostname",
    "Domainname",
    "User",
    "AttachStdin",
    "AttachStdout",
    "AttachStderr",
    "ExposedPorts",
    "Tty",
    "OpenStdin",
    "StdinOnce",
    "Env",
    "Cmd",
    "Healthcheck",
    "ArgsEscaped",
    "Image",
    "Volumes",
    "WorkingDir",
    "Entrypoint",
    "NetworkDisabled",
    "MacAddress",
    "OnBuild",
    "Labels",
    "StopSignal",
    "StopTimeout",
    "Shell",
];

/// Rejects a name that the engine would reject, with the engine's status 400 and message. One leading slash is allowed.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    let bare = name.strip_prefix('/').unwrap_or(name).as_bytes();
    let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    let valid = bare.len() >= 2 && bare[0].is_ascii_alphanumeric() && bare.iter().all(allowed);
    if valid {
        return Ok(());
    }
    let message = format!("Invalid container name ({name}), only {NAME_CHARACTERS} are allowed");
    Err(ApiError::bad_parameter(message))
}

/// Rejects a `Content-Type` that is not JSON, as the engine does on every call with a JSON body. A request without a
/// body (`Content-Length: 0`) needs none.
pub fn check_content_type(content_type: Option<&str>, has_body: bool) -> Result<(), ApiError> {
    let given = content_type.unwrap_or_default();
    let media_type = given.split(';').next().unwrap_or_default().trim();
    if (given.is_empty() && !has_body) || media_type.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(ApiError::bad_parameter(if media_type.is_empty() {
        format!("malformed Content-Type header ({given}): mime: no media type")
    } else {
        format!("unsupported Content-Type header ({given}): must be 'application/json'")
    }))
}

/// Returns true if the labels mark the container as exclusive.
fn is_exclusive(labels: &[(Cow<'_, str>, Cow<'_, str>)]) -> bool {
    let mut labels = labels.iter();
    labels.any(|(key, value)| {
        key == labels::EXCLUSIVE && crate::extensions::values::boolean(value) == Some(true)
    })
}

/// A parsed body that can be changed.
pub struct Body<'a> {
    edit: Edit<'a>,
}

impl<'a> Body<'a> {
    /// Checks that the body is one JSON value that contains a config. Errors are the engine's 400s. For some syntax
    /// errors the wording is serde's instead of Go's.
    pub fn parse(body: &'a [u8]) -> Result<Self, ApiError> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Err(ApiError::bad_parameter(
                "invalid JSON: got EOF while reading request body",
            ));
        }
        let edit = Edit::new(body)
            .map_err(|malformed| ApiError::bad_parameter(syntax_error(body, &malformed)))?;
        let root = edit.root();
        if !root.is_object() && !root.is_null() {
            let kind = kind_of(root);
            let message = format!(
                "invalid JSON: json: cannot unmarshal {kind} into Go value of type container.CreateRequest"
            );
            return Err(ApiError::bad_parameter(message));
        }
        if !CONFIG_FIELDS
            .iter()
            .any(|field| root.member_folded(field).is_some())
        {
            return Err(ApiError::bad_parameter(
                "config cannot be empty in order to create a container",
            ));
        }
        if let Some(field) = duplicate_field(root) {
            let message = format!(
                "invalid JSON: the field {} is given twice",
                strconv::quote(&field)
            );
            return Err(ApiError::bad_parameter(message));
        }
        Ok(Self { edit })
    }

    /// Returns the restart policy, or `None` if the engine would reject it.
    pub fn restart_policy(&self) -> Option<RestartPolicy> {
        let host = self.edit.root().get_folded("HostConfig");
        let policy = host.and_then(|host| host.get_folded("RestartPolicy"));
        let policy = policy.map_or(Some(RestartPolicy::No), RestartPolicy::read);
        let is_removed = host.is_some_and(|host| bool_field(host, "AutoRemove"));
        policy.filter(|policy| *policy == RestartPolicy::No || !is_removed)
    }

    /// Reads the fields that placement needs. Rejects ports that the engine would reject.
    pub fn read(&self) -> Result<Create<'a>, ApiError> {
        let root = self.edit.root();
        check_type(root, "Image", "string", "string")?;
        check_type(root, "Labels", "object", "map[string]string")?;
        let mut create = Create {
            image: text(root, "Image"),
            env: strings(root, "Env").collect(),
            labels: root
                .get_folded("Labels")
                .iter()
                .flat_map(View::string_pairs)
                .collect(),
            exposed: keys(root.get_folded("ExposedPorts")).collect(),
            ..Create::default()
        };
        let is_present = |field: &str| root.get_folded(field).is_some_and(|value| !value.is_null());
        if create.image.is_empty() && !is_present("Cmd") && !is_present("Entrypoint") {
            return Err(ApiError::bad_parameter("no command specified"));
        }
        let host = root.get_folded("HostConfig");
        create.anonymous_volumes = has_anonymous_volume(root, host);
        create.generic = GenericRequests::of_create(host, create.labels.iter().cloned())?;
        if is_exclusive(&create.labels) {
            create.exclusive = self.restart_policy();
        }
        let Some(host) = host else {
            create.join_endpoints(root);
            return Ok(create);
        };
        create.claim = ResourceRequest::of_host_config(host);
        create.publish_all = bool_field(host, "PublishAllPorts");
        create.auto_remove = bool_field(host, "AutoRemove");
        create.restart_policy = host
            .get_folded("RestartPolicy")
            .map(|policy| text(policy, "Name"))
            .unwrap_or_default();
        if let Some(bindings) = host.get_folded("PortBindings") {
            create.host_ports = host_ports(bindings)?;
        }
        create.read_network(host);
        create.join_endpoints(root);
        create.needs.extend(non_network_dependencies(host));
        create.read_mounts(host);
        Ok(create)
    }

    /// Adds labels to the container. They replace labels of the same name.
    pub fn add_labels(&mut self, labels: &[(&str, &str)]) {
        let root = self.edit.root();
        let member = root.member_folded("Labels");
        let fresh = || {
            let pairs: Vec<_> = labels
                .iter()
                .map(|(key, value)| format!("{}:{}", quote(key), quote(value)))
                .collect();
            format!("{{{}}}", pairs.join(","))
        };
        match member {
            None => self.edit.add(root, "Labels", &fresh()),
            Some(member) if member.value.is_object() => {
                for (key, value) in labels {
                    match member.value.members().find(|label| label.key == *key) {
                        Some(label) => self.edit.replace(label.value, quote(value)),
                        None => self.edit.add(member.value, key, &quote(value)),
                    }
                }
            }
            Some(member) => self.edit.replace(member.value, fresh()),
        }
    }

    /// Sets the restart policy to `no`.
    pub fn never_restart(&mut self) {
        let host = self.edit.root().get_folded("HostConfig");
        if let Some(policy) = host.and_then(|host| host.get_folded("RestartPolicy")) {
            self.edit.replace(policy, r#"{"Name":"no"}"#);
        }
    }

    /// Replaces the container's image.
    pub fn set_image(&mut self, image: &str) {
        let root = self.edit.root();
        match root.member_folded("Image") {
            Some(member) => self.edit.replace(member.value, quote(image)),
            None => self.edit.add(root, "Image", &quote(image)),
        }
    }

    /// Replaces mounted images for which `resolve` returns another reference.
    pub fn set_mounted_images(&mut self, resolve: impl Fn(&str) -> Option<String>) {
        let root = self.edit.root();
        let host = root.get_folded("HostConfig");
        let mounts = host.and_then(|host| host.get_folded("Mounts"));
        for mount in mounts.iter().flat_map(View::elements) {
            let source = mount.get_folded("Source");
            let named = source.filter(|_| &*text(mount, "Type") == "image");
            if let Some(source) = named
                && let Some(resolved) = source.str().and_then(|name| resolve(&name))
            {
                self.edit.replace(source, quote(&resolved));
            }
        }
    }

    /// Replaces references to networks with the engine's own name and ID, where `joined` knows them.
    pub fn set_networks(&mut self, joined: impl Fn(&str) -> Option<EngineNetwork>) {
        let root = self.edit.root();
        let mode = root
            .get_folded("HostConfig")
            .and_then(|host| host.get_folded("NetworkMode"));
        if let Some(mode) = mode
            && let Some(reference) = mode.str()
            && let Some(network) = joined(&reference)
            && network.name != *reference
        {
            self.edit.replace(mode, quote(&network.name));
        }
        let Some(endpoints) = endpoints(root) else {
            return;
        };
        let mut renamed = Vec::new();
        self.edit.members(endpoints, |reference, endpoint| {
            let Some(network) = joined(reference) else {
                return Change::Keep;
            };
            let rewritten = with_network_id(endpoint, &network.id);
            if network.name == *reference {
                return rewritten.map_or(Change::Keep, Change::Replace);
            }
            let rewritten = rewritten.unwrap_or_else(|| endpoint.as_json().to_owned());
            renamed.push((network.name, rewritten));
            Change::Drop
        });
        for (name, endpoint) in renamed {
            self.edit.add(endpoints, &name, &endpoint);
        }
    }

    /// Replaces references to other containers with the names that `resolve` returns: links, volumes-from and shared
    /// namespaces.
    pub fn set_needs(&mut self, resolve: impl Fn(&str) -> Option<String>) {
        let root = self.edit.root();
        let host = root.get_folded("HostConfig");
        let host_field = |field| host.and_then(|host| host.get_folded(field));
        for mode in ["NetworkMode", "PidMode", "IpcMode"].map(host_field) {
            let text = mode.and_then(|mode| mode.str());
            let named = text
                .as_deref()
                .and_then(|text| text.strip_prefix(CONTAINER_MODE_PREFIX));
            if let (Some(mode), Some(resolved)) = (mode, named.and_then(&resolve)) {
                self.edit
                    .replace(mode, quote(&format!("{CONTAINER_MODE_PREFIX}{resolved}")));
            }
        }
        // On user-defined networks, engines read links from the endpoints.
        let endpoints = endpoints(root);
        let endpoints = endpoints.iter().flat_map(View::members);
        let links = endpoints.filter_map(|endpoint| endpoint.value.get_folded("Links"));
        let lists = ["Links", "VolumesFrom"].into_iter().filter_map(host_field);
        for list in lists.chain(links) {
            self.edit.elements(list, |entry| {
                let text = entry.str().unwrap_or_default();
                let (name, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
                match resolve(name) {
                    Some(resolved) => Change::Replace(quote(&format!("{resolved}{rest}"))),
                    None => Change::Keep,
                }
            });
        }
    }

    /// Sets the host port of binding `index` of the port `key`.
    pub fn set_host_port(&mut self, key: &str, index: usize, port: u16) {
        let bindings = self
            .edit
            .root()
            .get_folded("HostConfig")
            .and_then(|host| host.get_folded("PortBindings"));
        let Some(binding) = bindings
            .and_then(|all| all.get(key))
            .and_then(|all| all.elements().nth(index))
        else {
            return;
        };
        let json = format!("\"{port}\"");
        match binding.member_folded("HostPort") {
            Some(member) => self.edit.replace(member.value, json),
            None if binding.is_object() => self.edit.add(binding, "HostPort", &json),
            None => self
                .edit
                .replace(binding, format!("{{\"HostPort\":{json}}}")),
        }
    }

    /// Publishes container ports that have no binding, such as `80/tcp`, on these host ports.
    pub fn bind_ports(&mut self, ports: &[(&str, u16)]) {
        let Some(host) = self.edit.root().get_folded("HostConfig") else {
            return;
        };
        let bindings = host
            .member_folded("PortBindings")
            .map(|member| member.value);
        let binding = |number: u16| format!("[{{\"HostPort\":\"{number}\"}}]");
        if let Some(bindings) = bindings.filter(View::is_object) {
            for (key, number) in ports {
                self.edit.add(bindings, key, &binding(*number));
            }
            return;
        }
        let pairs: Vec<_> = ports
            .iter()
            .map(|(key, number)| format!("{}:{}", quote(key), binding(*number)))
            .collect();
        let all = format!("{{{}}}", pairs.join(","));
        match bindings {
            Some(null) => self.edit.replace(null, all),
            None if pairs.is_empty() => {}
            None => self.edit.add(host, "PortBindings", &all),
        }
    }

    /// Returns the underlying [`Edit`], for further changes.
    pub fn edit(&mut self) -> &mut Edit<'a> {
        &mut self.edit
    }

    /// Returns the bytes for the engine.
    pub fn finish(self) -> Vec<u8> {
        self.edit.finish()
    }
}

impl<'a> Create<'a> {
    /// Returns the key, number and protocol of each unbound port that `PublishAllPorts` publishes. The caller must
    /// first add the image's exposed ports to `exposed`.
    pub fn auto_published_ports(&self) -> impl Iterator<Item = (&str, u16, &str)> {
        let is_bound = |key: &str| self.host_ports.iter().any(|port| port.key == *key);
        let exposed = exposed_ports(&self.exposed).filter(|_| self.publish_all);
        exposed.filter(move |(key, ..)| !is_bound(key))
    }

    #[doc(hidden)]
    pub fn published_besides(&self) -> impl Iterator<Item = (&str, u16, &str)> {
        self.auto_published_ports()
    }

    /// Returns true if a mounted host path is the engine's socket. Such a container sees one node only.
    pub fn mounts_engine_socket(&self) -> bool {
        let sockets = ["/var/run/docker.sock", "/run/docker.sock"];
        self.host_paths
            .iter()
            .any(|path| sockets.contains(&&**path))
    }

    /// Returns the names or IDs of the containers that this one depends on.
    pub fn needed(&self) -> impl Iterator<Item = String> {
        let bare = |need: &Dependency<'_>| need.container.trim_start_matches('/').to_owned();
        self.needs.iter().map(bare)
    }

    /// Returns the names or IDs of the linked containers.
    pub fn linked(&self) -> impl Iterator<Item = String> {
        let links = self
            .needs
            .iter()
            .filter(|need| need.kind == DependencyKind::Link);
        links.map(|link| link.container.trim_start_matches('/').to_owned())
    }

    fn read_network(&mut self, host: View<'a>) {
        let mode = text(host, "NetworkMode");
        self.network_mode = match &*mode {
            "" | "default" | "bridge" => NetworkMode::Default,
            "host" => NetworkMode::Host,
            "none" => NetworkMode::None,
            _ => match after(&mode, CONTAINER_MODE_PREFIX) {
                Some(container) => {
                    self.needs.push(Dependency {
                        kind: DependencyKind::Network,
                        container: container.clone(),
                    });
                    NetworkMode::Container(container)
                }
                None => {
                    self.networks.push(mode.clone());
                    NetworkMode::Named(mode)
                }
            },
        };
    }

    fn join_endpoints(&mut self, root: View<'a>) {
        for name in keys(endpoints(root)) {
            let is_predefined = matches!(&*name, "default" | "bridge" | "host" | "none" | "");
            if !is_predefined && !self.networks.contains(&name) {
                self.networks.push(name);
            }
        }
    }

    fn read_mounts(&mut self, host: View<'a>) {
        let default_driver = text(host, "VolumeDriver");
        for bind in strings(host, "Binds") {
            let source = before(&bind, ':');
            match bind.split(':').nth(1) {
                // In `Binds`, a bare path is an anonymous volume.
                None => {}
                Some(target) if source.starts_with('/') => {
                    // Engines reject a relative target, whatever the source is.
                    let is_valid = target.starts_with('/');
                    self.host_paths.extend(is_valid.then_some(source));
                }
                Some(_) => self.volumes.push(Volume {
                    name: source,
                    driver: default_driver.clone(),
                    options: Vec::new(),
                    labels: Vec::new(),
                }),
            }
        }
        for mount in host.get_folded("Mounts").iter().flat_map(View::elements) {
            let source = text(mount, "Source");
            match &*text(mount, "Type") {
                "bind" => self.host_paths.push(source),
                "image" => self.mounted_images.push(source),
                "volume" if !source.is_empty() => {
                    let options = mount.get_folded("VolumeOptions");
                    let driver = options.and_then(|options| options.get_folded("DriverConfig"));
                    self.volumes.push(Volume {
                        name: source,
                        driver: driver
                            .map(|driver| text(driver, "Name"))
                            .unwrap_or_default(),
                        options: pairs(driver, "Options"),
                        labels: pairs(options, "Labels"),
                    });
                }
                _ => {}
            }
        }
    }
}

/// `NetworkingConfig.EndpointsConfig`
pub(crate) fn endpoints(root: View<'_>) -> Option<View<'_>> {
    root.get_folded("NetworkingConfig")?
        .get_folded("EndpointsConfig")
}

/// Returns true for a bare path in `Binds` or `Volumes`, or a volume mount without a name. Paths covered by another
/// mount are ignored.
fn has_anonymous_volume(root: View<'_>, host: Option<View<'_>>) -> bool {
    let binds: Vec<_> = host
        .iter()
        .flat_map(|host| strings(*host, "Binds"))
        .collect();
    let mounts = host.and_then(|host| host.get_folded("Mounts"));
    let mounts: Vec<_> = mounts.iter().flat_map(View::elements).collect();
    let mut taken: BTreeSet<String> = mounts
        .iter()
        .map(|mount| bare_path(&text(*mount, "Target")))
        .collect();
    let bound = binds.iter().filter_map(|bind| bind.split(':').nth(1));
    taken.extend(bound.map(bare_path));
    let is_anonymous =
        |mount: &View<'_>| text(*mount, "Type") == "volume" && text(*mount, "Source").is_empty();
    binds.iter().any(|bind| !bind.contains(':'))
        || mounts.iter().any(is_anonymous)
        || keys(root.get_folded("Volumes")).any(|path| !taken.contains(&bare_path(&path)))
}

fn bare_path(path: &str) -> String {
    path.trim_end_matches('/').to_owned()
}

/// Returns the containers that this `HostConfig` depends on: for a shared namespace, for volumes, or through a link.
pub fn needs(host: View<'_>) -> Vec<Dependency<'_>> {
    let network =
        after(&text(host, "NetworkMode"), CONTAINER_MODE_PREFIX).map(|container| Dependency {
            kind: DependencyKind::Network,
            container,
        });
    network
        .into_iter()
        .chain(non_network_dependencies(host))
        .collect()
}

fn non_network_dependencies(host: View<'_>) -> Vec<Dependency<'_>> {
    let mut needs = Vec::new();
    for (kind, field) in [
        (DependencyKind::Link, "Links"),
        (DependencyKind::VolumesFrom, "VolumesFrom"),
    ] {
        let named = strings(host, field).map(|entry| before(&entry, ':'));
        needs.extend(named.map(|container| Dependency { kind, container }));
    }
    for (kind, field) in [
        (DependencyKind::Pid, "PidMode"),
        (DependencyKind::Ipc, "IpcMode"),
    ] {
        let container = after(&text(host, field), CONTAINER_MODE_PREFIX);
        needs.extend(container.map(|container| Dependency { kind, container }));
    }
    needs
}

/// Parses exposed ports such as `80/tcp` into number and protocol, without duplicates. Skips invalid ones.
pub fn exposed_ports<'a>(
    exposed: &'a [Cow<'_, str>],
) -> impl Iterator<Item = (&'a str, u16, &'a str)> {
    let exposed: BTreeSet<&str> = exposed.iter().map(|key| &**key).collect();
    exposed.into_iter().filter_map(|key| {
        let (number, protocol) = split_port(key);
        let number = strconv::parse_port(number).ok()?;
        (number > 0).then_some((key, number, protocol))
    })
}

/// Returns the endpoint with the engine's own network ID, or `None` if the endpoint gives no ID.
pub fn with_network_id(endpoint: View<'_>, id: &str) -> Option<String> {
    let given = endpoint.get_folded("NetworkID")?;
    given.str().filter(|given| !given.is_empty())?;
    let start = given.span().start - endpoint.span().start;
    let end = given.span().end - endpoint.span().start;
    let json = endpoint.as_json();
    Some(format!("{}{}{}", &json[..start], quote(id), &json[end..]))
}

/// Finds a field that occurs twice in one of the objects read here.
fn duplicate_field<'a>(root: View<'a>) -> Option<Cow<'a, str>> {
    let host = root.get_folded("HostConfig");
    let networking = root.get_folded("NetworkingConfig");
    let host_field = |field| host.and_then(|host| host.get_folded(field));
    let mounts: Vec<_> = host_field("Mounts")
        .iter()
        .flat_map(View::elements)
        .collect();
    let options: Vec<_> = mounts
        .iter()
        .filter_map(|mount| mount.get_folded("VolumeOptions"))
        .collect();
    let drivers = options
        .iter()
        .filter_map(|options| options.get_folded("DriverConfig"));
    let ports = host_field("PortBindings");
    let bindings = ports
        .iter()
        .flat_map(View::members)
        .flat_map(|port| port.value.elements());
    let devices = host_field("DeviceRequests");
    let mut structs = [Some(root), host, networking, host_field("RestartPolicy")]
        .into_iter()
        .flatten()
        .chain(devices.iter().flat_map(View::elements))
        .chain(mounts.iter().copied())
        .chain(options.iter().copied())
        .chain(drivers)
        .chain(bindings);
    let endpoints = networking.and_then(|networking| networking.get_folded("EndpointsConfig"));
    let mut maps = [
        root.get_folded("Labels"),
        root.get_folded("ExposedPorts"),
        ports,
        endpoints,
    ]
    .into_iter()
    .flatten();
    structs
        .find_map(|object| object.repeated_field())
        .or_else(|| maps.find_map(|map| map.repeated_key()))
}

fn host_ports<'a>(bindings: View<'a>) -> Result<Vec<HostPort<'a>>, ApiError> {
    let invalid = |text: &str| {
        ApiError::bad_parameter(format!(
            "invalid port specification: {}",
            strconv::quote(text)
        ))
    };
    let mut ports = Vec::new();
    for member in bindings.members() {
        let (number, protocol) = split_port(&member.key);
        let private = strconv::parse_port(number).map_err(|_| invalid(number))?;
        let protocol = protocol.to_ascii_lowercase();
        for (index, binding) in member.value.elements().enumerate() {
            let host_port = text(binding, "HostPort");
            let wanted = parse_host_port(&host_port).ok_or_else(|| invalid(&host_port))?;
            let address = text(binding, "HostIp");
            ports.push(HostPort {
                key: member.key.clone(),
                index,
                private,
                protocol: protocol.clone(),
                address,
                wanted,
            });
        }
    }
    Ok(ports)
}

fn parse_host_port(host_port: &str) -> Option<PortChoice> {
    let port = split_port(host_port).0;
    if port.is_empty() {
        return Some(PortChoice::Random);
    }
    let (first, last) = port.split_once('-').unwrap_or((port, port));
    match (
        strconv::parse_port(first).ok()?,
        strconv::parse_port(last).ok()?,
    ) {
        (0, 0) => Some(PortChoice::Random),
        (first, last) if first == last => Some(PortChoice::Number(first)),
        (first, last) => (first < last).then_some(PortChoice::Range(first, last)),
    }
}

/// Fails with Go's message if a field is present with another type.
fn check_type(root: View<'_>, field: &str, kind: &str, go_type: &str) -> Result<(), ApiError> {
    let value = root.get_folded(field).filter(|value| !value.is_null());
    let Some(found) = value.map(kind_of).filter(|found| *found != kind) else {
        return Ok(());
    };
    Err(ApiError::bad_parameter(format!(
        "invalid JSON: json: cannot unmarshal {found} into Go struct field .{field} of type {go_type}"
    )))
}

/// Returns Go's name for the type of a JSON value.
pub(crate) fn kind_of(value: View<'_>) -> &'static str {
    match value.as_json().as_bytes() {
        [b'[', ..] => "array",
        [b'{', ..] => "object",
        [b'"', ..] => "string",
        [b't' | b'f', ..] => "bool",
        _ => "number",
    }
}

/// Returns the error message for a body that is not JSON: Go's wording in the simple cases, else serde's.
pub fn syntax_error(body: &[u8], malformed: &crate::json::view::Malformed) -> String {
    // Go's decoder reads one value and only then notices that more follows.
    let mut values =
        serde_json::Deserializer::from_slice(body).into_iter::<serde::de::IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => "unexpected content after JSON".to_owned(),
        Some(Err(error)) if error.is_eof() => "invalid JSON: unexpected EOF".to_owned(),
        _ => match body.trim_ascii_start() {
            [first, ..]
                if first.is_ascii_graphic() && !b"\"'\\-[{tfn0123456789".contains(first) =>
            {
                let first = char::from(*first);
                format!("invalid JSON: invalid character '{first}' looking for beginning of value")
            }
            _ => format!("invalid JSON: {malformed}"),
        },
    }
}

fn text<'a>(object: View<'a>, field: &str) -> Cow<'a, str> {
    object
        .get_folded(field)
        .and_then(|value| value.str())
        .unwrap_or_default()
}

fn bool_field(object: View<'_>, field: &str) -> bool {
    object
        .get_folded(field)
        .and_then(|value| value.bool())
        .unwrap_or(false)
}

fn strings<'a>(object: View<'a>, field: &str) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
    object
        .get_folded(field)
        .into_iter()
        .flat_map(|list| list.elements())
        .filter_map(|entry| entry.str())
}

fn keys<'a>(object: Option<View<'a>>) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
    object
        .into_iter()
        .flat_map(|object| object.members())
        .map(|member| member.key)
}

fn pairs<'a>(object: Option<View<'a>>, field: &str) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
    let map = object.and_then(|object| object.get_folded(field));
    map.iter().flat_map(View::string_pairs).collect()
}

fn before<'a>(text: &Cow<'a, str>, mark: char) -> Cow<'a, str> {
    let end = text.find(mark).unwrap_or(text.len());
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(&text[..end]),
        Cow::Owned(text) => Cow::Owned(text[..end].to_owned()),
    }
}

fn after<'a>(text: &Cow<'a, str>, prefix: &str) -> Option<Cow<'a, str>> {
    match text {
        Cow::Borrowed(text) => text.strip_prefix(prefix).map(Cow::Borrowed),
        Cow::Owned(text) => text
            .strip_prefix(prefix)
            .map(|rest| Cow::Owned(rest.to_owned())),
    }
}

// Aliases for compatibility with released names.
#[doc(hidden)]
pub use self::{
    Dependency as Need, DependencyKind as NeedKind, EngineNetwork as Joined, PortChoice as Wanted,
};

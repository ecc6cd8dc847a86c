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

mod dependencies;
mod edits;
mod fields;
mod mounts;
mod networks;
mod ports;
#[cfg(test)]
mod tests;
mod validation;

use std::borrow::Cow;

pub use self::dependencies::{Dependency, DependencyKind, needs};
pub use self::mounts::Volume;
pub(crate) use self::networks::endpoints;
pub use self::networks::{EngineNetwork, NetworkMode, with_network_id};
pub use self::ports::{HostPort, PortChoice, exposed_ports};
pub use self::validation::{check_content_type, check_name, syntax_error};
pub(crate) use self::validation::{kind_of, type_error};

use self::dependencies::non_network_dependencies;
use self::fields::{bool_field, keys, strings, text};
use self::mounts::has_anonymous_volume;
use self::ports::host_ports;
use self::validation::{CONFIG_FIELDS, check_type, duplicate_field};
use crate::containers::resources::ResourceRequest;
use crate::containers::restart_policy::RestartPolicy;
use crate::extensions::generic_resources::GenericRequests;
use crate::extensions::labels;
use crate::go::strconv;
use crate::json::edit::Edit;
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

impl Create<'_> {
    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        let found = self.labels.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| &**value)
    }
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
}

/// Returns true if the labels mark the container as exclusive.
fn is_exclusive(labels: &[(Cow<'_, str>, Cow<'_, str>)]) -> bool {
    let mut labels = labels.iter();
    labels.any(|(key, value)| {
        key == labels::EXCLUSIVE && crate::extensions::values::boolean(value) == Some(true)
    })
}

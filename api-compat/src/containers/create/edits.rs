//! The changes that the cluster makes to a create body. All other bytes stay as the client sent them.

use super::dependencies::CONTAINER_MODE_PREFIX;
use super::fields::text;
use super::{Body, EngineNetwork, endpoints, with_network_id};
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::View;
use crate::protocol::error::ApiError;

impl<'a> Body<'a> {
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

    /// Makes the pending changes visible to reads. If there are any, the new text is stored in `text` and parsed.
    pub fn apply(self, text: &'a mut Vec<u8>) -> Result<Self, ApiError> {
        if !self.edit.is_changed() {
            return Ok(self);
        }
        *text = self.finish();
        Self::parse(text)
    }

    /// Returns the bytes for the engine.
    pub fn finish(self) -> Vec<u8> {
        self.edit.finish()
    }
}

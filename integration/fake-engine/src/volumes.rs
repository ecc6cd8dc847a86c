//! Volumes and mounts.
//!
//! **Invariant**: a volume exists as long as any container, running or not, mounts it.

use serde_json::Value;

use crate::{ApiError, Container, Engine, State, pairs, render, text};

/// The label of anonymous volumes.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// A volume.
#[derive(Debug, Clone, Default)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// Its labels, or `None` if the request had none.
    pub labels: Option<Vec<(String, String)>>,
    pub(super) options: Option<Vec<(String, String)>>,
    /// Its contents.
    pub data: String,
    pub(super) tree: crate::trees::Tree,
    /// True once a container has run with it. Every container writes something.
    pub was_used: bool,
    /// The labels of each container that was renamed while it mounted the volume.
    pub renamed_users: Vec<Vec<(String, String)>>,
    /// The creation time in nanoseconds since 1970, which distinguishes volumes that reuse a name.
    pub created_nanos: i64,
}

/// A volume that a container mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The volume's name.
    pub volume: String,
    /// The path in the container.
    pub(super) target: String,
    /// False if the engine generated the name.
    pub(super) is_named: bool,
}

impl Engine {
    /// Returns all volumes.
    #[must_use]
    pub fn volumes(&self) -> Vec<Volume> {
        self.lock().volumes.values().cloned().collect()
    }

    pub(super) fn list_volumes(&self) -> String {
        let state = self.lock();
        let items: Vec<_> = state.volumes.values().map(render::volume).collect();
        format!("{{\"Volumes\":[{}],\"Warnings\":null}}\n", items.join(","))
    }

    /// Returns the response to `GET /system/df?type=volume`.
    pub(super) fn volume_usage(&self) -> String {
        let state = self.lock();
        let measured = state.volumes.values().map(|volume| {
            let size = volume.data.len() + usize::from(volume.was_used);
            let users = state.users(&volume.name).count();
            let usage = format!(r#"{{"UsageData":{{"RefCount":{users},"Size":{size}}},"#);
            render::volume(volume).replacen('{', &usage, 1)
        });
        let items: Vec<_> = measured.collect();
        format!("{{\"Volumes\":[{}]}}\n", items.join(","))
    }

    pub(super) fn inspect_volume(&self, name: &str) -> Result<String, ApiError> {
        let state = self.lock();
        let volume = state.volumes.get(name).ok_or_else(|| missing(name))?;
        Ok(render::volume(volume))
    }

    /// Creates a volume, or returns the existing one with that name.
    pub fn create_volume(&self, body: &Value) -> String {
        let mut state = self.lock();
        let given = |value: &Value| value.is_object().then(|| pairs(value));
        let wanted = Volume {
            name: text(&body["Name"]),
            labels: given(&body["Labels"]),
            options: given(&body["DriverOpts"]),
            ..Volume::default()
        };
        let name = state.ensure_volume(wanted);
        render::volume(&state.volumes[&name])
    }

    pub(super) fn remove_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let mut state = self.lock();
        if !state.volumes.contains_key(name) {
            return if force { Ok(()) } else { Err(missing(name)) };
        }
        let users = state.users(name).map(|container| container.id.clone());
        let users: Vec<_> = users.collect();
        if !users.is_empty() {
            let users = users.join(", ");
            let reason = format!("remove {name}: volume is in use - [{users}]");
            return Err((409, reason));
        }
        state.destroy_volume(name);
        Ok(())
    }
}

impl State {
    /// Returns the mounts of a create request, creating missing volumes.
    pub(super) fn mount(&mut self, body: &Value) -> Vec<Mount> {
        let host = &body["HostConfig"];
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let binds = list(&host["Binds"]).into_iter().filter_map(|bind| {
            let bind = bind.as_str()?;
            let (volume, rest) = bind.split_once(':')?;
            let target = rest.split(':').next().unwrap_or_default();
            let named = (volume.to_owned(), target.to_owned(), None);
            (!volume.starts_with('/')).then_some(named)
        });
        let mounts = list(&host["Mounts"]).into_iter().filter_map(|mount| {
            let labels = &mount["VolumeOptions"]["Labels"];
            let labels = labels.is_object().then(|| pairs(labels));
            let named = (text(&mount["Source"]), text(&mount["Target"]), labels);
            (mount["Type"] == "volume").then_some(named)
        });
        let targets = body["Volumes"].as_object().into_iter().flatten();
        let named = binds.chain(mounts).map(|mount| (mount, true));
        let unnamed = targets.map(|(target, _)| ((String::new(), target.clone(), None), false));
        let mut mounted = Vec::new();
        for ((name, target, labels), is_named) in named.chain(unnamed) {
            let wanted = Volume {
                name,
                labels,
                ..Volume::default()
            };
            mounted.push(Mount {
                volume: self.ensure_volume(wanted),
                target,
                is_named,
            });
        }
        mounted
    }

    /// Emits a mount or unmount event for each volume of a container.
    pub(super) fn mount_events(&mut self, container: &str, action: &str) {
        let entry = self.containers.get(container);
        let mounts = entry.map(|entry| entry.mounts.clone()).unwrap_or_default();
        for mount in mounts {
            let mut attributes = vec![("container", container), ("driver", "local")];
            if action == "mount" {
                if let Some(volume) = self.volumes.get_mut(&mount.volume) {
                    volume.was_used = true;
                }
                attributes.extend([
                    ("destination", &*mount.target),
                    ("propagation", ""),
                    ("read/write", "true"),
                ]);
            }
            self.event("volume", action, &mount.volume, &attributes);
        }
    }

    /// Removes a removed container's anonymous volumes, unless other containers mount them.
    pub(super) fn remove_anonymous(&mut self, mounts: &[Mount]) {
        for mount in mounts {
            let name = &mount.volume;
            let volume = self.volumes.get(name);
            let labels = volume.and_then(|volume| volume.labels.as_ref());
            let is_anonymous =
                labels.is_some_and(|labels| labels.iter().any(|(key, _)| key == ANONYMOUS));
            if is_anonymous && self.users(name).next().is_none() {
                self.destroy_volume(name);
            }
        }
    }

    /// Creates a volume unless it exists. Returns its name.
    fn ensure_volume(&mut self, mut wanted: Volume) -> String {
        if wanted.name.is_empty() {
            wanted.name = self.fresh_id();
            let anonymous = (ANONYMOUS.to_owned(), String::new());
            wanted.labels.get_or_insert_default().push(anonymous);
        }
        let name = wanted.name.clone();
        if !self.volumes.contains_key(&name) {
            wanted.created_nanos = self.tick();
            self.volumes.insert(name.clone(), wanted);
            self.event("volume", "create", &name, &[("driver", "local")]);
        }
        name
    }

    fn destroy_volume(&mut self, name: &str) {
        self.volumes.remove(name);
        self.event("volume", "destroy", name, &[("driver", "local")]);
    }

    /// Returns the containers that mount a volume.
    pub(super) fn users(&self, volume: &str) -> impl Iterator<Item = &Container> {
        let has_it = move |container: &&Container| {
            container.mounts.iter().any(|mount| mount.volume == volume)
        };
        self.containers.values().filter(has_it)
    }
}

fn missing(name: &str) -> ApiError {
    (404, format!("get {name}: no such volume"))
}

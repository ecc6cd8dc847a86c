//! The volumes of a simulated engine.
//!
//! **Invariant**: a volume is there as long as a container has it, running or not.

use serde_json::Value;

use crate::{Engine, Made, Refused, State, pairs, shapes, text};

/// The label of volumes that nobody gave a name.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// A volume.
#[derive(Debug, Clone, Default)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// Its labels; nothing if none were given.
    pub labels: Option<Vec<(String, String)>>,
    pub(super) options: Option<Vec<(String, String)>>,
    /// What it holds.
    pub data: String,
    /// Set once a container has run with it. Every container writes something.
    pub was_used: bool,
    /// Set once a container that mounts it has been renamed.
    pub has_renamed_user: bool,
    /// When it was made, in nanoseconds since 1970: another one of its name has another time.
    pub created_nanos: i64,
}

/// A volume that a container mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The volume's name.
    pub volume: String,
    /// Where the container has it.
    pub(super) target: String,
    /// Set unless the engine made up its name.
    pub(super) is_named: bool,
}

impl Engine {
    /// Its volumes.
    #[must_use]
    pub fn volumes(&self) -> Vec<Volume> {
        self.lock().volumes.values().cloned().collect()
    }

    pub(super) fn list_volumes(&self) -> String {
        let state = self.lock();
        let items: Vec<_> = state.volumes.values().map(shapes::volume).collect();
        format!("{{\"Volumes\":[{}],\"Warnings\":null}}\n", items.join(","))
    }

    /// The response to `GET /system/df?type=volume`.
    pub(super) fn volume_usage(&self) -> String {
        let state = self.lock();
        let measured = state.volumes.values().map(|volume| {
            let size = volume.data.len() + usize::from(volume.was_used);
            let users = state.users(&volume.name).count();
            let usage = format!(r#"{{"UsageData":{{"RefCount":{users},"Size":{size}}},"#);
            shapes::volume(volume).replacen('{', &usage, 1)
        });
        let items: Vec<_> = measured.collect();
        format!("{{\"Volumes\":[{}]}}\n", items.join(","))
    }

    pub(super) fn inspect_volume(&self, name: &str) -> Result<String, Refused> {
        let state = self.lock();
        let volume = state.volumes.get(name).ok_or_else(|| missing(name))?;
        Ok(shapes::volume(volume))
    }

    /// Makes a volume, or says what there is under that name.
    pub(super) fn create_volume(&self, body: &Value) -> String {
        let mut state = self.lock();
        let given = |value: &Value| value.is_object().then(|| pairs(value));
        let wanted = Volume {
            name: text(&body["Name"]),
            labels: given(&body["Labels"]),
            options: given(&body["DriverOpts"]),
            ..Volume::default()
        };
        let name = state.have_volume(wanted);
        shapes::volume(&state.volumes[&name])
    }

    pub(super) fn remove_volume(&self, name: &str, force: bool) -> Result<(), Refused> {
        let mut state = self.lock();
        if !state.volumes.contains_key(name) {
            return if force { Ok(()) } else { Err(missing(name)) };
        }
        let users = state.users(name).map(|made| made.id.clone());
        let users: Vec<_> = users.collect();
        if !users.is_empty() {
            let users = users.join(", ");
            let why = format!("remove {name}: volume is in use - [{users}]");
            return Err((409, why));
        }
        state.take_volume(name);
        Ok(())
    }
}

impl State {
    /// Makes what a new container mounts and is not there.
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
        let mut made = Vec::new();
        for ((name, target, labels), is_named) in named.chain(unnamed) {
            let wanted = Volume {
                name,
                labels,
                ..Volume::default()
            };
            made.push(Mount {
                volume: self.have_volume(wanted),
                target,
                is_named,
            });
        }
        made
    }

    /// Tells that a container's volumes were mounted, or are so no more.
    pub(super) fn mount_events(&mut self, container: &str, action: &str) {
        let made = self.containers.get(container);
        let mounts = made.map(|made| made.mounts.clone()).unwrap_or_default();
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

    /// Removes those of a container that is gone which nobody gave a name, and nobody else has.
    pub(super) fn remove_anonymous(&mut self, mounts: &[Mount]) {
        for mount in mounts {
            let name = &mount.volume;
            let volume = self.volumes.get(name);
            let labels = volume.and_then(|volume| volume.labels.as_ref());
            let is_anonymous =
                labels.is_some_and(|labels| labels.iter().any(|(key, _)| key == ANONYMOUS));
            if is_anonymous && self.users(name).next().is_none() {
                self.take_volume(name);
            }
        }
    }

    /// Makes a volume unless there is one of that name. Returns its name.
    fn have_volume(&mut self, mut wanted: Volume) -> String {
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

    fn take_volume(&mut self, name: &str) {
        self.volumes.remove(name);
        self.event("volume", "destroy", name, &[("driver", "local")]);
    }

    /// The containers that have a volume.
    fn users(&self, volume: &str) -> impl Iterator<Item = &Made> {
        let has_it = move |made: &&Made| made.mounts.iter().any(|mount| mount.volume == volume);
        self.containers.values().filter(has_it)
    }
}

fn missing(name: &str) -> Refused {
    (404, format!("get {name}: no such volume"))
}

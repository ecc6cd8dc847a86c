//! The fields of a container's create request that the cluster rewrites, as the client sent them.
//!
//! Tools such as Ansible compare an inspect response with their request and recreate the container if the two differ.
//! The original values are stored in a hidden label, so they last as long as the container and need nothing from the
//! manager that created it. Name servers and aliases ([`crate::extensions::dns_names`]) and the restart policy
//! ([`crate::containers::restart_policy`]) have labels of their own.
//!
//! **Invariant**: the label applies only to the container that it was written for, not to one that inherits it from an
//! image.

use std::collections::BTreeMap;
use std::convert::identity;

use serde::{Deserialize, Serialize};

use crate::containers::create::Body;
use crate::containers::start_checks::StartChecks;
use crate::extensions::labels;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::View;

/// The original values. A field that was not rewritten is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requested {
    /// The value of [`labels::ID`] of the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The entries that were removed from `Env`, by position. The others may be secret and stay out of labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    env: BTreeMap<usize, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    image: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port_bindings: Option<BTreeMap<String, Vec<Binding>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    network_mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volumes_from: Option<Vec<String>>,
    /// The `Source` of `Mounts`, by position.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    mount_sources: BTreeMap<usize, String>,
    /// The options that were added to `LogConfig`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log_options: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device_requests: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start_checks: Option<StartChecks>,
}

/// A port binding, in the form that an engine returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Binding {
    host_ip: String,
    host_port: String,
}

impl Requested {
    /// Returns the bytes of a client's body, with a record of its pending changes. A record that the client sent is
    /// replaced.
    pub fn record_first(mut body: Body<'_>) -> Vec<u8> {
        let before = body.edit().root();
        record(Some(before), body.finish(), |_| Self::default(), None)
    }

    /// Returns a body after a further edit, with the new changes added to its record. Pass `id` when the body goes to
    /// an engine.
    pub fn record_more(original: &[u8], edited: Vec<u8>, id: Option<&str>) -> Vec<u8> {
        record(View::parse(original).ok(), edited, identity, id)
    }

    fn add_changes(&mut self, before: View<'_>, after: View<'_>) {
        if let Some((before, after)) = changed(before, after, "Env") {
            let before = strings(before);
            let after = strings(after);
            let mut kept = after.iter().peekable();
            let entries = before.into_iter().enumerate();
            self.env = entries
                .filter(|(_, entry)| kept.next_if_eq(&entry).is_none())
                .collect();
        }
        if let Some((image, _)) = changed(before, after, "Image") {
            self.image.get_or_insert_with(|| text(image));
        }
        if let Some((check, _)) = changed(before, after, "Healthcheck") {
            self.start_checks = Some(StartChecks::of(check));
        }
        let Some((before, Some(after))) = changed(before, after, "HostConfig") else {
            return;
        };
        let had = log_options(before);
        let has = log_options(Some(after));
        self.log_options
            .extend(has.into_iter().filter(|it| !had.contains(it)));
        let Some(before) = before else {
            return;
        };
        if let Some((ports, now)) = changed(before, after, "PortBindings")
            && bindings(ports) != bindings(now)
        {
            self.port_bindings = Some(bindings(ports));
        }
        if let Some((mode, _)) = changed(before, after, "NetworkMode") {
            // An engine replaces the name in `container:NAME` with the ID itself.
            self.network_mode = Some(text(mode)).filter(|mode| !mode.starts_with("container:"));
        }
        if let Some((containers, _)) = changed(before, after, "VolumesFrom") {
            self.volumes_from = Some(strings(containers));
        }
        if let Some((Some(requests), _)) = changed(before, after, "DeviceRequests") {
            self.device_requests = serde_json::from_str(requests.as_json()).ok();
        }
        if let Some((Some(before), Some(after))) = changed(before, after, "Mounts") {
            for (index, (before, after)) in before.elements().zip(after.elements()).enumerate() {
                if let Some((source, _)) = changed(before, after, "Source") {
                    self.mount_sources.insert(index, text(source));
                }
            }
        }
    }

    /// Puts the original values back into an inspect response.
    pub(crate) fn restore(edit: &mut Edit<'_>) {
        let root = edit.root();
        let Some(record) = Self::of_inspect(root) else {
            return;
        };
        if !record.env.is_empty() {
            let mut env = strings(root.at(&["Config", "Env"]));
            for (index, entry) in record.env {
                env.insert(index.min(env.len()), entry);
            }
            edit.set(&["Config", "Env"], &json(&env));
        }
        if let Some(image) = &record.image {
            edit.set(&["Config", "Image"], &quote(image));
        }
        if let Some((checks, config)) = record.start_checks.zip(root.get("Config")) {
            checks.write(edit, config);
        }
        if let Some(ports) = &record.port_bindings {
            edit.set(&["HostConfig", "PortBindings"], &json(ports));
        }
        if let Some(mode) = &record.network_mode {
            edit.set(&["HostConfig", "NetworkMode"], &quote(mode));
        }
        if let Some(containers) = &record.volumes_from {
            edit.set(&["HostConfig", "VolumesFrom"], &json(containers));
        }
        if let Some(requests) = &record.device_requests {
            edit.set(&["HostConfig", "DeviceRequests"], &json(requests));
        }
        let options = root.at(&["HostConfig", "LogConfig", "Config"]);
        if let Some(options) = options.filter(|it| it.is_object() && !record.log_options.is_empty())
        {
            edit.members(options, |name, _| {
                match record.log_options.iter().any(|it| it == name) {
                    true => Change::Drop,
                    false => Change::Keep,
                }
            });
        }
        let mounts = root.at(&["HostConfig", "Mounts"]);
        for (index, mount) in mounts.iter().flat_map(View::elements).enumerate() {
            if let (Some(source), Some(original)) =
                (mount.get("Source"), record.mount_sources.get(&index))
            {
                edit.replace(source, quote(original));
            }
        }
    }

    /// Returns the client's `DeviceRequests` as JSON, if the cluster has chosen the inspected container's devices.
    pub(crate) fn device_requests(inspect: View<'_>) -> Option<String> {
        Self::of_inspect(inspect)?
            .device_requests
            .as_ref()
            .map(json)
    }

    fn of_inspect(root: View<'_>) -> Option<Self> {
        let all = root.at(&["Config", "Labels"]);
        let id = all?.get(labels::ID)?.str()?;
        Self::in_labels(all).filter(|record| record.id.as_deref() == Some(&*id))
    }

    fn in_labels(all: Option<View<'_>>) -> Option<Self> {
        serde_json::from_str(&all?.get(labels::REQUESTED)?.str()?).ok()
    }
}

/// `carry_over` decides what remains of the record that `before` has.
fn record(
    before: Option<View<'_>>,
    edited: Vec<u8>,
    carry_over: impl FnOnce(Requested) -> Requested,
    id: Option<&str>,
) -> Vec<u8> {
    let labelled = || {
        let before = before?;
        let after = match edited.trim_ascii() == before.as_json().as_bytes() {
            true => before,
            false => View::parse(&edited).ok()?,
        };
        let earlier = Requested::in_labels(before.get_folded("Labels"));
        let had_label = earlier.is_some();
        let mut record = earlier.map(carry_over).unwrap_or_default();
        record.add_changes(before, after);
        if !had_label && record == Requested::default() {
            return None;
        }
        record.id = id.map(str::to_owned);
        let mut body = Body::parse(&edited).ok()?;
        body.add_labels(&[(labels::REQUESTED, &json(&record))]);
        Some(body.finish())
    };
    labelled().unwrap_or(edited)
}

/// Returns a field's value before and after an edit, if they differ.
fn changed<'a, 'b>(
    before: View<'a>,
    after: View<'b>,
    field: &str,
) -> Option<(Option<View<'a>>, Option<View<'b>>)> {
    let before = before.get_folded(field);
    let after = after.get_folded(field);
    let differs = before.map(|it| it.as_json()) != after.map(|it| it.as_json());
    differs.then_some((before, after))
}

fn bindings(ports: Option<View<'_>>) -> BTreeMap<String, Vec<Binding>> {
    let binding = |binding: View<'_>| Binding {
        host_ip: text(binding.get_folded("HostIp")),
        host_port: text(binding.get_folded("HostPort")),
    };
    let ports = ports.iter().flat_map(View::members);
    ports
        .map(|port| {
            (
                port.key.into_owned(),
                port.value.elements().map(binding).collect(),
            )
        })
        .collect()
}

fn log_options(host_config: Option<View<'_>>) -> Vec<String> {
    let options = host_config.and_then(|it| it.get_folded("LogConfig")?.get_folded("Config"));
    let options = options.iter().flat_map(View::members);
    options.map(|option| option.key.into_owned()).collect()
}

fn text(value: Option<View<'_>>) -> String {
    let text = value.and_then(|value| value.str());
    text.unwrap_or_default().into_owned()
}

fn strings(list: Option<View<'_>>) -> Vec<String> {
    let entries = list.iter().flat_map(View::elements);
    entries.map(|entry| text(Some(entry))).collect()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings, lists and maps are JSON")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the inspect of a container with this ID, created from `sent`.
    fn inspect(sent: &[u8], id: &str) -> Value {
        let mut config: Value = serde_json::from_slice(sent).expect("JSON");
        config["Labels"][labels::ID] = json!(id);
        let host = config["HostConfig"].take();
        let inspect = json!({"Config": config, "HostConfig": host}).to_string();
        let mut edit = Edit::new(inspect.as_bytes()).expect("JSON");
        Requested::restore(&mut edit);
        serde_json::from_slice(&edit.finish()).expect("JSON")
    }

    fn bytes(body: &Value) -> Vec<u8> {
        body.to_string().into_bytes()
    }

    #[test]
    fn inspect_restores_the_request_after_several_edits() {
        let request = json!({
            "Image": "it:1",
            "Env": ["constraint:a==b", "TOKEN=hush", "affinity:image==x"],
            "HostConfig": {
                "PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": ""}]},
                "NetworkMode": "0a1b",
                "VolumesFrom": ["host1/data:ro"],
                "Mounts": [{"Source": "data"}, {"Source": "tools:1"}],
                "LogConfig": {"Config": {"tag": "it"}},
            },
        });
        let text = bytes(&request);
        let mut body = Body::parse(&text).expect("a body");
        body.edit().set(&["Env"], r#"["TOKEN=hush"]"#);
        let stored = Requested::record_first(body);
        let mut sent: Value = serde_json::from_slice(&stored).expect("JSON");
        sent["Image"] = json!("sha256:1f");
        sent["HostConfig"] = json!({
            "PortBindings": {"80/tcp": [{"HostPort": "24507"}], "81/tcp": [{"HostPort": "24508"}]},
            "NetworkMode": "front",
            "VolumesFrom": ["data:ro"],
            "Mounts": [{"Source": "data"}, {"Source": "sha256:2e"}],
            "LogConfig": {"Config": {"max-file": "3", "max-size": "10m", "tag": "it"}},
        });
        let sent = Requested::record_more(&stored, bytes(&sent), Some("r1"));
        let restored = inspect(&sent, "r1");
        assert_eq!(restored["HostConfig"], request["HostConfig"]);
        assert_eq!(restored["Config"]["Env"], request["Env"]);
        assert_eq!(restored["Config"]["Image"], "it:1");
        assert!(!restored["Config"]["Labels"].to_string().contains("hush"));
        // This container inherits the label from an image committed from the first.
        assert_eq!(inspect(&sent, "r2")["Config"]["Image"], "sha256:1f");
    }

    #[test]
    fn client_cannot_supply_the_record() {
        let forged = json!({"id": "r1", "image": "other"}).to_string();
        let request = bytes(&json!({"Image": "it", "Labels": {labels::REQUESTED: forged}}));
        let stored = Requested::record_first(Body::parse(&request).expect("a body"));
        let sent = Requested::record_more(&stored, stored.clone(), Some("r1"));
        assert_eq!(inspect(&sent, "r1")["Config"]["Image"], "it");
    }

    #[test]
    fn unchanged_request_gets_no_label() {
        let request = bytes(&json!({"Image": "it", "HostConfig": {}}));
        let sent = Requested::record_more(&request, request.clone(), Some("r1"));
        assert_eq!(sent, request);
    }
}

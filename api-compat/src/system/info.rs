//! Merges the `GET /info` responses of several engines.
//!
//! Numbers are summed. A feature counts only if every engine has it. Settings that differ are reported as `mixed` or
//! left empty. The table of nodes goes into `SystemStatus`, where classic Swarm put it; see [`for_cli`] for the
//! exception.
//!
//! Source: moby 28.5.2 `system.Info` and the version gates of `getInfo`.
//!
//! **Invariant**: a member without a merge rule is copied verbatim from the first engine.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::version::ApiVersion;

/// The member `Swarm` of an engine that is not in a swarm.
const NO_SWARM: &str = r#"{"NodeID":"","NodeAddr":"","LocalNodeState":"inactive","ControlAvailable":false,"Error":"","RemoteManagers":null}"#;

/// The `Swarm` section that a manager reports.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Swarm {
    /// The ID of the manager's own entry in the list of nodes. Clients use it for `self`.
    #[serde(rename = "NodeID")]
    pub node: String,
    /// The address.
    #[serde(rename = "NodeAddr")]
    pub address: String,
    /// All managers.
    #[serde(rename = "RemoteManagers")]
    pub managers: Vec<RemoteManager>,
    /// The number of nodes.
    #[serde(rename = "Nodes")]
    pub nodes: usize,
    /// The body of `GET /swarm`, without the join tokens.
    #[serde(rename = "Cluster")]
    pub cluster: Box<RawValue>,
}

/// A manager, as [`Swarm`] lists it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RemoteManager {
    /// The ID of its entry in the list of nodes.
    #[serde(rename = "NodeID")]
    pub node: String,
    /// The address and port.
    #[serde(rename = "Addr")]
    pub address: String,
}

impl Swarm {
    /// Returns the member `Swarm`.
    fn json(&self) -> String {
        let fixed = [
            ("LocalNodeState", serde_json::json!("active")),
            ("ControlAvailable", serde_json::json!(true)),
            ("Error", serde_json::json!("")),
            ("Managers", serde_json::json!(self.managers.len())),
        ];
        let mut member = serde_json::json!(self);
        if let Some(members) = member.as_object_mut() {
            members.extend(fixed.map(|(key, value)| (key.to_owned(), value)));
        }
        member.to_string()
    }
}

fn swarm_member(swarm: Option<&Swarm>) -> String {
    swarm.map_or_else(|| NO_SWARM.to_owned(), Swarm::json)
}

/// Cluster-wide values, which no single engine can report.
#[derive(Debug, Clone, Default)]
pub struct ClusterInfo {
    /// `ID`
    pub id: String,
    /// `Name`
    pub name: String,
    /// `ServerVersion`
    pub server_version: String,
    /// `OperatingSystem`
    pub operating_system: String,
    /// `SystemTime`
    pub system_time: String,
    /// `Containers`
    pub containers: usize,
    /// `ContainersRunning`, without the paused ones.
    pub running: usize,
    /// `ContainersPaused`
    pub paused: usize,
    /// `Images`; images with the same ID count once.
    pub images: usize,
    /// `NCPU`
    pub cpus: u64,
    /// `MemTotal`
    pub memory_bytes: u64,
    /// `GenericResources`, by kind.
    pub generic: BTreeMap<String, u64>,
    /// The rows of `SystemStatus`.
    pub rows: Vec<(String, String)>,
    /// Warnings that precede those of the engines.
    pub warnings: Vec<String>,
    /// Set once swarm mode is enabled.
    pub swarm: Option<Swarm>,
}

/// A node's rows in the table.
#[derive(Debug, Clone, Default)]
pub struct NodeRow {
    /// The name, or its endpoint while the name is unknown.
    pub name: String,
    /// The address on which its engine listens.
    pub endpoint: String,
    /// The human-readable status.
    pub status: String,
    /// The remaining rows. Without them, only the status is shown.
    pub details: Option<NodeDetails>,
}

/// Details of a node that has responded at least once.
#[derive(Debug, Clone, Default)]
pub struct NodeDetails {
    /// Number of containers.
    pub containers: usize,
    /// Number of running containers, without paused ones.
    pub running: usize,
    /// Number of paused containers.
    pub paused: usize,
    /// CPU requested by its containers, in billionths of a CPU.
    pub reserved_cpu_nanos: u64,
    /// CPU capacity, in billionths of a CPU.
    pub cpu_nanos: u64,
    /// Memory requested by its containers.
    pub reserved_memory_bytes: u64,
    /// Memory capacity.
    pub memory_bytes: u64,
    /// Generic resources by name: the amount requested by containers, and the capacity.
    pub generic: BTreeMap<String, (u64, u64)>,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// The time of its last response.
    pub updated_at: String,
    /// The engine's version.
    pub server_version: String,
}

impl NodeRow {
    /// Appends the node's rows, in classic Swarm's form.
    pub fn rows(&self, rows: &mut Vec<(String, String)>) {
        let mut row = |key: &str, value: String| rows.push((key.to_owned(), value));
        row(&format!(" {}", self.name), self.endpoint.clone());
        row("  └ Status", self.status.clone());
        let Some(details) = &self.details else { return };
        let stopped = details
            .containers
            .saturating_sub(details.running + details.paused);
        row(
            "  └ Containers",
            format!(
                "{} ({} Running, {} Paused, {stopped} Stopped)",
                details.containers, details.running, details.paused
            ),
        );
        row(
            "  └ Reserved CPUs",
            format!(
                "{} / {}",
                cpus(details.reserved_cpu_nanos),
                cpus(details.cpu_nanos)
            ),
        );
        row(
            "  └ Reserved Memory",
            format!(
                "{} / {}",
                bytes_size(details.reserved_memory_bytes),
                bytes_size(details.memory_bytes)
            ),
        );
        for (name, (reserved, capacity)) in &details.generic {
            row(
                &format!("  └ Reserved {name}"),
                format!("{reserved} / {capacity}"),
            );
        }
        let labels: Vec<_> = details
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        row("  └ Labels", labels.join(", "));
        row("  └ UpdatedAt", details.updated_at.clone());
        row("  └ ServerVersion", details.server_version.clone());
    }
}

/// Formats a number of CPUs: `1.5`, `2`.
fn cpus(nanos: u64) -> String {
    let text = format!(
        "{}.{:03}",
        nanos / 1_000_000_000,
        nanos % 1_000_000_000 / 1_000_000
    );
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a size as Docker does: four digits and a binary unit.
fn bytes_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    let digits = match size {
        size if size >= 1000.0 => 0,
        size if size >= 100.0 => 1,
        size if size >= 10.0 => 2,
        _ => 3,
    };
    let text = format!("{size:.digits$}");
    let text = if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        &text
    };
    format!("{text}{}", UNITS[unit])
}

/// Returns the response for a single-engine cluster: the engine's own, with the cluster's `Swarm` section.
pub fn for_single_engine(info: &[u8], swarm: Option<&Swarm>) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(info)?;
    if let Some(engines) = edit.root().get("Swarm")
        && (swarm.is_some() || engines.text_of("LocalNodeState") != "inactive")
    {
        edit.replace(engines, swarm_member(swarm));
    }
    Ok(edit.finish())
}

/// Subtracts 1 from a count in an engine's response for each time that `counts` names it.
pub fn without_hidden(info: &[u8], counts: &[&str]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(info)?;
    for name in counts
        .iter()
        .copied()
        .collect::<std::collections::BTreeSet<_>>()
    {
        let hidden = counts.iter().filter(|it| **it == name).count() as i64;
        let shown = edit.root().int_of(name).saturating_sub(hidden).max(0);
        edit.set(&[name], &shown.to_string());
    }
    Ok(edit.finish())
}

/// Prepends warnings to those in an engine's response.
pub fn with_warnings(info: &[u8], warnings: &[String]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(info)?;
    if !warnings.is_empty() {
        let own = edit.root().get("Warnings");
        let own = own
            .iter()
            .flat_map(View::elements)
            .map(|it| it.as_json().to_owned());
        let all: Vec<_> = warnings.iter().map(|it| quote(it)).chain(own).collect();
        edit.set(&["Warnings"], &format!("[{}]", all.join(",")));
    }
    Ok(edit.finish())
}

/// Returns the response of a cluster. `infos` are the engines' last responses and may be empty. The first one supplies
/// the settings that are not merged.
pub fn merge(infos: &[View<'_>], totals: &ClusterInfo) -> Result<Vec<u8>, Malformed> {
    let base = infos.first().map_or("{}", View::as_json);
    let mut edit = Edit::new(base.as_bytes())?;
    let root = edit.root();
    edit.members(root, |key, value| match merged(key, value, infos, totals) {
        Some(json) => crate::json::edit::Change::Replace(json),
        None => crate::json::edit::Change::Keep,
    });
    // Mandatory members must be present even if no engine has responded. Engines never send `SystemStatus`.
    let always = [
        "ID",
        "Name",
        "ServerVersion",
        "OperatingSystem",
        "SystemTime",
        "Containers",
        "ContainersRunning",
        "ContainersPaused",
        "ContainersStopped",
        "Images",
        "NCPU",
        "MemTotal",
        "SystemStatus",
        "Swarm",
        "Warnings",
    ];
    for key in always
        .into_iter()
        .filter(|key| !root.members().any(|member| member.key == *key))
    {
        if let Some(json) = merged(key, root, infos, totals) {
            edit.set(&[key], &json);
        }
    }
    Ok(edit.finish())
}

/// Returns the merged value of a member; `None` keeps the first engine's.
fn merged(key: &str, value: View<'_>, infos: &[View<'_>], totals: &ClusterInfo) -> Option<String> {
    let differs = || {
        infos.iter().any(|info| {
            info.get(key)
                .is_some_and(|other| other.as_json() != value.as_json())
        })
    };
    Some(match key {
        "ID" => quote(&totals.id),
        "Name" => quote(&totals.name),
        "ServerVersion" => quote(&totals.server_version),
        "OperatingSystem" => quote(&totals.operating_system),
        "SystemTime" => quote(&totals.system_time),
        "DockerRootDir" => quote(""),
        "Containers" => totals.containers.to_string(),
        "ContainersRunning" => totals.running.to_string(),
        "ContainersPaused" => totals.paused.to_string(),
        "ContainersStopped" => totals
            .containers
            .saturating_sub(totals.running + totals.paused)
            .to_string(),
        "Images" => totals.images.to_string(),
        "NCPU" => totals.cpus.to_string(),
        "MemTotal" => totals.memory_bytes.to_string(),
        "NFd" | "NGoroutines" | "NEventsListener" => infos
            .iter()
            .fold(0, |sum: i64, info| sum.saturating_add(info.int_of(key)))
            .to_string(),
        "Swarm" => swarm_member(totals.swarm.as_ref()),
        "SystemStatus" => {
            let rows: Vec<_> = totals
                .rows
                .iter()
                .map(|(key, value)| format!("[{},{}]", quote(key), quote(value)))
                .collect();
            format!("[{}]", rows.join(","))
        }
        "Warnings" => {
            let mut all = totals.warnings.clone();
            for info in infos {
                let reported = info.get(key).into_iter().flat_map(|list| list.elements());
                for warning in reported.filter_map(|warning| warning.str()) {
                    if !all.iter().any(|known| *known == warning) {
                        all.push(warning.into_owned());
                    }
                }
            }
            if all.is_empty() {
                return None;
            }
            let quoted: Vec<_> = all.iter().map(|warning| quote(warning)).collect();
            format!("[{}]", quoted.join(","))
        }
        "Labels" | "SecurityOptions" | "CDISpecDirs" => common_elements(value, infos, &[key])?,
        "Plugins" => {
            let kinds: Vec<_> = value
                .members()
                .map(|member| {
                    let list = common_elements(member.value, infos, &[key, &member.key]);
                    format!(
                        "{}:{}",
                        quote(&member.key),
                        list.as_deref().unwrap_or(member.value.as_json())
                    )
                })
                .collect();
            format!("{{{}}}", kinds.join(","))
        }
        "Runtimes" => {
            let everywhere = |name: &str| infos.iter().all(|info| info.at(&[key, name]).is_some());
            let shared: Vec<_> = value
                .members()
                .filter(|member| everywhere(&member.key))
                .map(|member| format!("{}:{}", quote(&member.key), member.value.as_json()))
                .collect();
            format!("{{{}}}", shared.join(","))
        }
        "GenericResources" if totals.generic.is_empty() => "null".to_owned(),
        "GenericResources" => {
            let kinds = totals.generic.iter();
            let kinds: Vec<_> = kinds
                .map(|(kind, count)| {
                    let kind = quote(kind);
                    format!(r#"{{"DiscreteResourceSpec":{{"Kind":{kind},"Value":{count}}}}}"#)
                })
                .collect();
            format!("[{}]", kinds.join(","))
        }
        "DriverStatus" if differs() => "null".to_owned(),
        "Driver" | "LoggingDriver" | "CgroupDriver" | "KernelVersion" | "OSVersion"
        | "Architecture" | "DefaultRuntime"
            if differs() =>
        {
            quote("mixed")
        }
        "CgroupVersion" | "HttpProxy" | "HttpsProxy" | "NoProxy" if differs() => quote(""),
        _ if value.bool() == Some(true)
            && infos
                .iter()
                .any(|info| info.get(key).and_then(|b| b.bool()) == Some(false)) =>
        {
            "false".to_owned()
        }
        _ => return None,
    })
}

/// Returns the elements of `value` that every engine has in the member `path`, or `None` if that is all of them.
fn common_elements(value: View<'_>, infos: &[View<'_>], path: &[&str]) -> Option<String> {
    let others: Vec<BTreeSet<&str>> = infos
        .iter()
        .map(|info| {
            info.at(path)
                .into_iter()
                .flat_map(|list| list.elements())
                .map(|item| item.as_json())
                .collect()
        })
        .collect();
    let all: Vec<_> = value.elements().map(|item| item.as_json()).collect();
    let common: Vec<_> = all
        .iter()
        .copied()
        .filter(|item| others.iter().all(|other| other.contains(item)))
        .collect();
    (common.len() < all.len()).then(|| format!("[{}]", common.join(",")))
}

/// Moves the table of nodes from `SystemStatus` to the end of `DriverStatus`, for the docker CLI.
///
/// The CLI prints both. Libraries that parse its JSON output, such as python-on-whales, reject rows in `SystemStatus`,
/// which engines never send and the API no longer documents.
pub fn for_cli(info: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(info)?;
    let root = edit.root();
    if let Some(table) = root.get("SystemStatus") {
        let heading = format!(r#"["Cluster",{}]"#, quote(&root.text_of("Name")));
        let driver_rows = root.get("DriverStatus");
        let driver_rows = driver_rows.iter().flat_map(View::elements);
        let mut rows: Vec<_> = driver_rows.map(|row| row.as_json()).collect();
        rows.push(&heading);
        for row in table.elements() {
            rows.push(row.as_json());
        }
        edit.set(&["DriverStatus"], &format!("[{}]", rows.join(",")));
        edit.remove(&["SystemStatus"]);
    }
    Ok(edit.finish())
}

/// Converts a response built for [`ApiVersion::MAX`] for clients with an older version.
pub fn for_version(info: &[u8], version: ApiVersion) -> Result<Vec<u8>, Malformed> {
    let below = |minor| version < ApiVersion::new(1, minor);
    let mut edit = Edit::new(info)?;
    let root = edit.root();
    if below(25)
        && let Some(options) = root.get("SecurityOptions")
    {
        edit.elements(options, |option| {
            let text = option.str().unwrap_or_default();
            let name = text
                .split(',')
                .find_map(|pair| pair.strip_prefix("name="))
                .unwrap_or(&text);
            crate::json::edit::Change::Replace(quote(name))
        });
    }
    if below(44)
        && let Some(runtimes) = root.get("Runtimes")
    {
        for runtime in runtimes.members() {
            edit.remove(&["Runtimes", &runtime.key, "status"]);
        }
    }
    if below(46) {
        edit.remove(&["Containerd"]);
    }
    if below(47)
        && let Some(registries) = root.get("RegistryConfig").filter(View::is_object)
    {
        for key in [
            "AllowNondistributableArtifactsCIDRs",
            "AllowNondistributableArtifactsHostnames",
        ] {
            if registries.members().all(|member| member.key != key) {
                edit.add(registries, key, "null");
            }
        }
    }
    if below(49) {
        edit.remove(&["FirewallBackend"]);
        for commit in ["ContainerdCommit", "RuncCommit", "InitCommit"] {
            if let Some(id) = root.at(&[commit, "ID"]) {
                edit.set(&[commit, "Expected"], id.as_json());
            }
        }
    }
    if below(50) {
        edit.remove(&["DiscoveredDevices"]);
        for key in ["BridgeNfIptables", "BridgeNfIp6tables"] {
            if root.members().all(|member| member.key != key) {
                edit.add(root, key, "false");
            }
        }
    }
    Ok(edit.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = r#"{"ID":"x","Containers":1,"Images":2,"Driver":"overlay2","Plugins":{"Volume":["local","nfs"],"Log":["json-file"]},"MemoryLimit":true,"CpuCfsQuota":true,"NCPU":2,"GenericResources":null,"Labels":["a=1","b=2"],"Runtimes":{"runc":{"path":"runc","status":{}},"gvisor":{"path":"g"}},"Swarm":{"LocalNodeState":"active"},"New":{"z":1.50},"Warnings":null}"#;
    const TWO: &str = r#"{"ID":"y","Containers":3,"Images":4,"Driver":"btrfs","Plugins":{"Volume":["local"],"Log":["json-file"]},"MemoryLimit":true,"CpuCfsQuota":false,"NCPU":4,"Labels":["a=1","b=3"],"Runtimes":{"runc":{"path":"runc"}},"Warnings":["w"]}"#;

    fn view(text: &str) -> View<'_> {
        View::parse(text.as_bytes()).expect("well-formed")
    }

    #[test]
    fn merged_features_are_the_intersection() {
        let totals = ClusterInfo {
            name: "fleet".to_owned(),
            containers: 5,
            running: 2,
            paused: 1,
            images: 3,
            cpus: 6,
            generic: [("gpu".to_owned(), 3)].into(),
            rows: vec![("Nodes".to_owned(), "2".to_owned())],
            ..ClusterInfo::default()
        };
        let merged = merge(&[view(ONE), view(TWO)], &totals).expect("well-formed");
        let text = String::from_utf8(merged).expect("text");
        let merged = view(&text);
        for (path, expected) in [
            (&["Containers"] as &[&str], "5"),
            (&["ContainersStopped"], "2"),
            (&["Images"], "3"),
            (&["NCPU"], "6"),
            (
                &["GenericResources"],
                r#"[{"DiscreteResourceSpec":{"Kind":"gpu","Value":3}}]"#,
            ),
            (&["Name"], "\"fleet\""),
            (&["Driver"], "\"mixed\""),
            (&["Plugins", "Volume"], "[\"local\"]"),
            (&["Plugins", "Log"], "[\"json-file\"]"),
            (&["MemoryLimit"], "true"),
            (&["CpuCfsQuota"], "false"),
            (&["Labels"], "[\"a=1\"]"),
            (&["Runtimes"], r#"{"runc":{"path":"runc","status":{}}}"#),
            (&["Swarm", "LocalNodeState"], "\"inactive\""),
            (&["New"], r#"{"z":1.50}"#),
            (&["Warnings"], "[\"w\"]"),
            (&["SystemStatus"], r#"[["Nodes","2"]]"#),
        ] {
            assert_eq!(
                merged.at(path).map(|value| value.as_json().to_owned()),
                Some(expected.to_owned()),
                "{path:?}"
            );
        }
        let no_engines = merge(&[], &totals).expect("well-formed");
        assert!(
            String::from_utf8(no_engines)
                .expect("text")
                .contains("\"Containers\":5")
        );
    }

    #[test]
    fn single_engine_info_is_preserved() {
        let inactive = ONE.replace("active", "inactive");
        assert_eq!(
            for_single_engine(inactive.as_bytes(), None).expect("well-formed"),
            inactive.as_bytes()
        );
        let swarm = for_single_engine(ONE.as_bytes(), None).expect("well-formed");
        assert!(String::from_utf8(swarm).expect("text").contains(NO_SWARM));
    }

    #[test]
    fn swarm_mode_reports_an_active_manager() {
        let manager = |node: &str| RemoteManager {
            node: node.to_owned(),
            address: "10.0.0.1:2380".to_owned(),
        };
        let swarm = Swarm {
            node: "n1".to_owned(),
            managers: vec![manager("n1"), manager("m2")],
            nodes: 4,
            cluster: RawValue::from_string(r#"{"ID":"c"}"#.to_owned()).expect("JSON"),
            ..Swarm::default()
        };
        let render = |info: Vec<u8>| {
            let text = String::from_utf8(info).expect("text");
            let swarm = view(&text);
            let member = |path: &[&str]| swarm.at(path).map(|value| value.as_json().to_owned());
            assert_eq!(
                member(&["Swarm", "LocalNodeState"]).as_deref(),
                Some("\"active\"")
            );
            assert_eq!(
                member(&["Swarm", "ControlAvailable"]).as_deref(),
                Some("true")
            );
            assert_eq!(member(&["Swarm", "Managers"]).as_deref(), Some("2"));
            assert_eq!(
                member(&["Swarm", "Cluster", "ID"]).as_deref(),
                Some("\"c\"")
            );
        };
        let inactive = ONE.replace("active", "inactive");
        render(for_single_engine(inactive.as_bytes(), Some(&swarm)).expect("well-formed"));
        let totals = ClusterInfo {
            swarm: Some(swarm),
            ..ClusterInfo::default()
        };
        render(merge(&[view(ONE), view(TWO)], &totals).expect("well-formed"));
    }

    #[test]
    fn adapts_info_for_older_clients() {
        let info = r#"{"SecurityOptions":["name=seccomp,profile=builtin","name=cgroupns"],"Runtimes":{"runc":{"path":"r","status":{"a":"b"}}},"RegistryConfig":{"Mirrors":[]},"RuncCommit":{"ID":"r1"},"FirewallBackend":{},"Containerd":{}}"#;
        let render = |minor| {
            let bytes =
                for_version(info.as_bytes(), ApiVersion::new(1, minor)).expect("well-formed");
            String::from_utf8(bytes).expect("text")
        };
        assert_eq!(render(51), info);
        assert_eq!(
            render(24),
            r#"{"SecurityOptions":["seccomp","cgroupns"],"Runtimes":{"runc":{"path":"r"}},"RegistryConfig":{"Mirrors":[],"AllowNondistributableArtifactsCIDRs":null,"AllowNondistributableArtifactsHostnames":null},"RuncCommit":{"ID":"r1","Expected":"r1"},"BridgeNfIptables":false,"BridgeNfIp6tables":false}"#
        );
    }

    #[test]
    fn node_rows_match_classic_swarm() {
        let mut rows = Vec::new();
        let details = NodeDetails {
            containers: 4,
            running: 2,
            paused: 1,
            reserved_cpu_nanos: 1_500_000_000,
            cpu_nanos: 4_000_000_000,
            reserved_memory_bytes: 0,
            memory_bytes: 2_147_483_648,
            generic: [("gpu".to_owned(), (1, 4))].into(),
            ..NodeDetails::default()
        };
        let node = NodeRow {
            name: "host1".to_owned(),
            endpoint: "tcp://10.0.0.1:2375".to_owned(),
            status: "Ready".to_owned(),
            details: Some(details),
        };
        node.rows(&mut rows);
        let render: Vec<_> = rows
            .iter()
            .map(|(key, value)| format!("{key}: {value}"))
            .collect();
        assert_eq!(
            render[..6].join("\n"),
            " host1: tcp://10.0.0.1:2375\n  └ Status: Ready\n  └ Containers: 4 (2 Running, 1 Paused, 1 Stopped)\n  \
             └ Reserved CPUs: 1.5 / 4\n  └ Reserved Memory: 0B / 2GiB\n  └ Reserved gpu: 1 / 4"
        );
        for (bytes, text) in [
            (1023, "1023B"),
            (1536, "1.5KiB"),
            (16_777_216_000, "15.62GiB"),
            (u64::MAX, "16EiB"),
        ] {
            assert_eq!(bytes_size(bytes), text);
        }
    }
}

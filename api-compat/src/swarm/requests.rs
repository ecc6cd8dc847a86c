//! Parses swarm init, swarm update and node update requests.
//!
//! The cluster exists before swarm mode is enabled and manages its own addresses, certificates and Raft log. Clients
//! cannot change those settings.
//!
//! Source: Engine 28.5.2, the defaults as observed after `docker swarm init`.
//!
//! **Invariant**: a setting that would have no effect is rejected unless it has its default value.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fields::Fields;
use super::responses::{Availability, Role};
use crate::protocol::error::ApiError;

/// The default number of terminated tasks retained per slot.
const DEFAULT_TASK_HISTORY: i64 = 5;

/// The parameters of `POST /swarm/init`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Init {
    /// The swarm's spec.
    pub spec: String,
    /// The address pool for overlay subnets, as the client sent it.
    pub address_pool: Option<String>,
}

/// Parses the body of `POST /swarm/init`.
pub fn init(body: &str) -> Result<Init, ApiError> {
    let request = Fields::parse(body, "InitRequest")?;
    let unsupported = |what: &str| {
        Err(ApiError::not_implemented(format!(
            "{what} is not supported by a cluster"
        )))
    };
    if request.bool("ForceNewCluster")? {
        return unsupported(
            "--force-new-cluster (`flotilla recover` restarts from one manager after quorum loss)",
        );
    }
    if request.bool("AutoLockManagers")? {
        return unsupported("--autolock");
    }
    let pools = request.strings("DefaultAddrPool")?;
    if pools.len() > 1 {
        return unsupported("more than one --default-addr-pool");
    }
    // The CLI sends 24 by default.
    if !matches!(request.count("SubnetSize")?, 0 | 24) {
        return unsupported(
            "--default-addr-pool-mask-length (`docker network create --subnet` chooses a size)",
        );
    }
    if request.count("DataPathPort")? != 0 {
        return unsupported("--data-path-port");
    }
    if !matches!(
        &*request.text("Availability")?.to_ascii_lowercase(),
        "" | "active"
    ) {
        return unsupported("--availability (use `docker node update --availability`)");
    }
    Ok(Init {
        spec: build_spec(&request.object("Spec")?)?,
        address_pool: pools.first().map(ToString::to_string),
    })
}

/// Parses the body of `POST /swarm/update`. Returns the swarm's new spec.
pub fn update(body: &str) -> Result<String, ApiError> {
    build_spec(&Fields::parse(body, "Spec")?)
}

/// Returns the number of terminated tasks that a swarm spec retains per slot. Negative means unlimited.
pub fn task_history(spec: &str) -> i64 {
    let limit = Fields::parse(spec, "Spec").and_then(|spec| {
        let orchestration = spec.object("Orchestration")?;
        let limit = orchestration.value("TaskHistoryRetentionLimit");
        Ok(limit.and_then(|limit| limit.i64()))
    });
    limit.ok().flatten().unwrap_or(DEFAULT_TASK_HISTORY)
}

fn build_spec(request: &Fields<'_>) -> Result<String, ApiError> {
    let fixed = json!({
        "Raft": {
            "SnapshotInterval": 10_000,
            "KeepOldSnapshots": 0,
            "LogEntriesForSlowFollowers": 500,
            "ElectionTick": 10,
            "HeartbeatTick": 1,
        },
        "Dispatcher": {"HeartbeatPeriod": 5_000_000_000_i64},
        "CAConfig": {"NodeCertExpiry": 7_776_000_000_000_000_i64},
        "EncryptionConfig": {"AutoLockManagers": false},
    });
    let mut spec = json!({
        "Name": "default",
        "Labels": request.map("Labels")?,
        "Orchestration": {"TaskHistoryRetentionLimit": DEFAULT_TASK_HISTORY},
        "TaskDefaults": {},
    });
    let ca_config = request.object("CAConfig")?.compact();
    if let Some(key) = ca_config
        .keys()
        .find(|key| !key.eq_ignore_ascii_case("NodeCertExpiry"))
    {
        return Err(ApiError::not_implemented(format!(
            "CAConfig.{key} cannot be changed: the cluster has its own certificates"
        )));
    }
    for (group, members) in fixed.as_object().into_iter().flatten() {
        let given = request.object(group)?;
        for (key, default) in members.as_object().into_iter().flatten() {
            check_fixed(&given, group, key, default)?;
        }
        spec[group] = members.clone();
    }
    let history = request.object("Orchestration")?;
    if history.value("TaskHistoryRetentionLimit").is_some() {
        let limit = history.int("TaskHistoryRetentionLimit")?;
        spec["Orchestration"]["TaskHistoryRetentionLimit"] = json!(limit);
    }
    let defaults = request.object("TaskDefaults")?;
    if defaults.object("LogDriver")?.is_present() {
        return Err(ApiError::not_implemented(
            "a log driver for all tasks is not supported by a cluster: set it per service (--log-driver), or set it on the \
             engines",
        ));
    }
    Ok(spec.to_string())
}

/// Rejects a non-default value for a fixed setting.
fn check_fixed(
    given: &Fields<'_>,
    group: &str,
    key: &str,
    default: &Value,
) -> Result<(), ApiError> {
    let Some(value) = given.value(key) else {
        return Ok(());
    };
    let text = value.as_json();
    let is_default = serde_json::from_str::<Value>(text).is_ok_and(|given| given == *default);
    if is_default || matches!(text, "0" | "false" | "null") {
        return Ok(());
    }
    Err(ApiError::not_implemented(format!(
        "{group}.{key} cannot be changed: the cluster has its own log, certificates and health checks"
    )))
}

/// The body of `POST /nodes/ID/update`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUpdate {
    /// The complete set of node labels.
    pub labels: BTreeMap<String, String>,
    /// Whether the node accepts tasks.
    pub availability: Availability,
    /// The role.
    pub role: Role,
}

impl NodeUpdate {
    /// Parses the body of an update of the node called `name`. The body may repeat that name.
    pub fn parse(body: &str, name: &str) -> Result<Self, ApiError> {
        let spec = Fields::parse(body, "NodeSpec")?;
        let new_name = spec.text("Name")?;
        if !new_name.is_empty() && new_name != name {
            return Err(ApiError::not_implemented(
                "a node cannot be renamed: it keeps its hostname, or the name it was added with",
            ));
        }
        let invalid = |what: &str, value: &str| {
            ApiError::bad_parameter(format!("invalid {what}: \"{value}\""))
        };
        let availability = spec.text("Availability")?;
        let role = spec.text("Role")?;
        Ok(Self {
            labels: spec.map("Labels")?,
            availability: match &*availability.to_ascii_lowercase() {
                "active" => Availability::Active,
                "pause" => Availability::Pause,
                "drain" => Availability::Drain,
                _ => return Err(invalid("Availability", &availability)),
            },
            role: match &*role.to_ascii_lowercase() {
                "worker" => Role::Worker,
                "manager" => Role::Manager,
                _ => return Err(invalid("Role", &role)),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The body that `docker swarm init` sends.
    const INIT: &str = r#"{"ListenAddr":"0.0.0.0:2377","AdvertiseAddr":"","DataPathAddr":"","DataPathPort":0,
        "DefaultAddrPool":null,"ForceNewCluster":false,"Spec":{"Labels":null,"Orchestration":{"TaskHistoryRetentionLimit":5},
        "Raft":{"ElectionTick":0,"HeartbeatTick":0},"Dispatcher":{"HeartbeatPeriod":5000000000},
        "CAConfig":{"NodeCertExpiry":7776000000000000},"TaskDefaults":{},"EncryptionConfig":{"AutoLockManagers":false}},
        "AutoLockManagers":false,"Availability":"active","SubnetSize":24}"#;

    #[test]
    fn init_uses_defaults() {
        let spec = init(INIT).expect("accepted").spec;
        assert_eq!(task_history(&spec), 5);
        assert_eq!(init("{}").map(|request| request.spec), Ok(spec.clone()));
        // An inspected spec is a valid update.
        assert_eq!(update(&spec), Ok(spec));
        let other = update(r#"{"Orchestration":{"TaskHistoryRetentionLimit":0}}"#);
        assert_eq!(task_history(&other.expect("accepted")), 0);
    }

    #[test]
    fn unsupported_settings_are_rejected() {
        let check = |from: &str, to: &str, expected: &str| {
            let body = INIT.replacen(from, to, 1);
            assert_ne!(body, INIT);
            let actual = init(&body).map_err(|error| error.message);
            assert!(
                actual.is_err_and(|actual| actual.contains(expected)),
                "{to}"
            );
        };
        check(r#"Cluster":false"#, r#"Cluster":true"#, "flotilla recover");
        check(
            r#"Managers":false,"Av"#,
            r#"Managers":true,"Av"#,
            "--autolock",
        );
        check(
            r#"Pool":null"#,
            r#"Pool":["10.0.0.0/8","11.0.0.0/8"]"#,
            "more than one",
        );
        check(r#"Size":24"#, r#"Size":26"#, "mask-length");
        check(r#""active""#, r#""drain""#, "docker node update");
        check(
            "5000000000",
            "6000000000",
            "Dispatcher.HeartbeatPeriod cannot",
        );
        check(
            r#"DataPathPort":0"#,
            r#"DataPathPort":4789"#,
            "--data-path-port",
        );
    }

    #[test]
    fn parses_node_update() {
        let read = |body: &str| NodeUpdate::parse(body, "").map_err(|error| error.message);
        let node = read(r#"{"Labels":{"a":"b"},"Role":"worker","Availability":"drain"}"#);
        let node = node.expect("accepted");
        assert_eq!(node.availability, Availability::Drain);
        assert_eq!(node.labels["a"], "b");
        assert_eq!(
            read(r#"{"Role":"worker","Availability":"x"}"#),
            Err("invalid Availability: \"x\"".to_owned())
        );
        let named = r#"{"name":"x","role":"Manager","availability":"ACTIVE"}"#;
        let node = NodeUpdate::parse(named, "x").expect("accepted");
        assert_eq!(node.role, Role::Manager);
        assert_eq!(node.availability, Availability::Active);
        assert!(NodeUpdate::parse(named, "y").is_err());
    }
}

//! The bodies of requests about the swarm itself and its nodes.
//!
//! A cluster is there before the swarm is: addresses, certificates and the log are its own. What a client sets of them must be
//! what is so anyway.
//!
//! Source: Engine 28.5.2, the defaults as observed after `docker swarm init`.
//!
//! **Invariant**: what would have no effect is refused, unless it is the default.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fields::Fields;
use super::show::{Availability, Role};
use crate::error::ApiError;

/// The number of ended tasks that are kept for each slot.
const HISTORY: i64 = 5;

/// The wishes of `POST /swarm/init`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Init {
    /// The swarm's spec.
    pub spec: String,
    /// The subnet from which overlay networks get theirs, as the client wrote it.
    pub address_pool: Option<String>,
}

/// Reads the body of `POST /swarm/init`.
pub fn init(body: &str) -> Result<Init, ApiError> {
    let asked = Fields::parse(body, "InitRequest")?;
    let refusal = |what: &str| {
        Err(ApiError::not_implemented(format!(
            "{what} is not supported by a cluster"
        )))
    };
    if asked.switch("ForceNewCluster")? {
        return refusal(
            "--force-new-cluster (`flotilla recover` goes on with one manager if most are lost)",
        );
    }
    if asked.switch("AutoLockManagers")? {
        return refusal("--autolock");
    }
    let pools = asked.texts("DefaultAddrPool")?;
    if pools.len() > 1 {
        return refusal("more than one --default-addr-pool");
    }
    // The CLI sends 24 unasked.
    if !matches!(asked.count("SubnetSize")?, 0 | 24) {
        return refusal(
            "--default-addr-pool-mask-length (`docker network create --subnet` chooses a size)",
        );
    }
    if asked.count("DataPathPort")? != 0 {
        return refusal("--data-path-port");
    }
    if !matches!(
        &*asked.text("Availability")?.to_ascii_lowercase(),
        "" | "active"
    ) {
        return refusal("--availability (`docker node update --availability` does it)");
    }
    Ok(Init {
        spec: spec_of(&asked.object("Spec")?)?,
        address_pool: pools.first().map(ToString::to_string),
    })
}

/// Reads the body of `POST /swarm/update`. Returns the swarm's new spec.
pub fn update(body: &str) -> Result<String, ApiError> {
    spec_of(&Fields::parse(body, "Spec")?)
}

/// The number of ended tasks that are kept for each slot, from a swarm's spec. Negative for all.
pub fn task_history(spec: &str) -> i64 {
    let limit = Fields::parse(spec, "Spec").and_then(|spec| {
        let orchestration = spec.object("Orchestration")?;
        let limit = orchestration.value("TaskHistoryRetentionLimit");
        Ok(limit.and_then(|limit| limit.i64()))
    });
    limit.ok().flatten().unwrap_or(HISTORY)
}

fn spec_of(asked: &Fields<'_>) -> Result<String, ApiError> {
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
        "Labels": asked.map("Labels")?,
        "Orchestration": {"TaskHistoryRetentionLimit": HISTORY},
        "TaskDefaults": {},
    });
    let authority = asked.object("CAConfig")?.compact();
    if let Some(key) = authority
        .keys()
        .find(|key| !key.eq_ignore_ascii_case("NodeCertExpiry"))
    {
        return Err(ApiError::not_implemented(format!(
            "CAConfig.{key} cannot be changed: the cluster has its own certificates"
        )));
    }
    for (group, members) in fixed.as_object().into_iter().flatten() {
        let given = asked.object(group)?;
        for (key, default) in members.as_object().into_iter().flatten() {
            check_fixed(&given, group, key, default)?;
        }
        spec[group] = members.clone();
    }
    let history = asked.object("Orchestration")?;
    if history.value("TaskHistoryRetentionLimit").is_some() {
        let limit = history.int("TaskHistoryRetentionLimit")?;
        spec["Orchestration"]["TaskHistoryRetentionLimit"] = json!(limit);
    }
    let defaults = asked.object("TaskDefaults")?;
    if defaults.object("LogDriver")?.is_given() {
        return Err(ApiError::not_implemented(
            "a log driver for all tasks is not supported by a cluster: give it with each service (--log-driver), or set it on the \
             engines",
        ));
    }
    Ok(spec.to_string())
}

/// Refuses another value than the one that holds.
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

/// What an operator wants of a node: the body of `POST /nodes/ID/update`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUpdate {
    /// All labels that the node should have.
    pub labels: BTreeMap<String, String>,
    /// Whether it takes tasks.
    pub availability: Availability,
    /// Its role.
    pub role: Role,
}

impl NodeUpdate {
    /// Reads the body.
    pub fn parse(body: &str) -> Result<Self, ApiError> {
        Self::parse_for(body, "")
    }

    /// Reads the body of an update of the node called `name`. The body may repeat that name.
    pub fn parse_for(body: &str, name: &str) -> Result<Self, ApiError> {
        let spec = Fields::parse(body, "NodeSpec")?;
        let new_name = spec.text("Name")?;
        if !new_name.is_empty() && new_name != name {
            return Err(ApiError::not_implemented(
                "a node cannot be renamed: its name is the one of its host, or the one with which it was added",
            ));
        }
        let invalid = |what: &str, value: &str| {
            ApiError::bad_parameter(format!("invalid {what}: \"{value}\""))
        };
        let (availability, role) = (spec.text("Availability")?, spec.text("Role")?);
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

    /// What `docker swarm init` of the stock CLI sends.
    const INIT: &str = r#"{"ListenAddr":"0.0.0.0:2377","AdvertiseAddr":"","DataPathAddr":"","DataPathPort":0,
        "DefaultAddrPool":null,"ForceNewCluster":false,"Spec":{"Labels":null,"Orchestration":{"TaskHistoryRetentionLimit":5},
        "Raft":{"ElectionTick":0,"HeartbeatTick":0},"Dispatcher":{"HeartbeatPeriod":5000000000},
        "CAConfig":{"NodeCertExpiry":7776000000000000},"TaskDefaults":{},"EncryptionConfig":{"AutoLockManagers":false}},
        "AutoLockManagers":false,"Availability":"active","SubnetSize":24}"#;

    #[test]
    fn a_swarm_begins_with_the_defaults() {
        let spec = init(INIT).expect("accepted").spec;
        assert_eq!(task_history(&spec), 5);
        assert_eq!(init("{}").map(|asked| asked.spec), Ok(spec.clone()));
        // What is shown can be sent back.
        assert_eq!(update(&spec), Ok(spec));
        let other = update(r#"{"Orchestration":{"TaskHistoryRetentionLimit":0}}"#);
        assert_eq!(task_history(&other.expect("accepted")), 0);
    }

    #[test]
    fn what_would_have_no_effect_is_refused() {
        let check = |from: &str, to: &str, expected: &str| {
            let body = INIT.replacen(from, to, 1);
            assert_ne!(body, INIT);
            let said = init(&body).map_err(|error| error.message);
            assert!(said.is_err_and(|said| said.contains(expected)), "{to}");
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
    fn a_node_gets_labels_and_an_availability() {
        let read = |body: &str| NodeUpdate::parse(body).map_err(|error| error.message);
        let node = read(r#"{"Labels":{"a":"b"},"Role":"worker","Availability":"drain"}"#);
        let node = node.expect("accepted");
        assert_eq!(node.availability, Availability::Drain);
        assert_eq!(node.labels["a"], "b");
        assert_eq!(
            read(r#"{"Role":"worker","Availability":"x"}"#),
            Err("invalid Availability: \"x\"".to_owned())
        );
        let named = r#"{"name":"x","role":"Manager","availability":"ACTIVE"}"#;
        let node = NodeUpdate::parse_for(named, "x").expect("accepted");
        assert_eq!(node.role, Role::Manager);
        assert_eq!(node.availability, Availability::Active);
        assert!(NodeUpdate::parse_for(named, "y").is_err());
    }
}

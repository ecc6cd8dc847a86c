//! The settings by which the cluster decides, by their names in flags, in the file and in `flotilla settings`.
//!
//! **Invariant**: each value that is shown can be set.

use std::collections::BTreeMap;

use api_compat::lenient;

use super::settings::Sources;
use super::values::{
    duration, missing_bind, network_driver, node_timeout, on_node_loss, overcommit, overlay_pool,
    random_ports, read_cpus, read_size, rebalance, service_hostconfig, slots, strategy, survive,
};
use super::{Error, Settings};
use crate::model::{MissingBind, NetworkDriver, OnNodeLoss, Policy, Rebalance, SurviveNodeLoss};

/// The word for a limit that is not set.
const NONE: &str = "none";

/// A setting's name, and where flags have it.
type Key = (&'static str, fn(&Settings) -> &Option<String>);

const KEYS: [Key; 19] = [
    ("strategy", |from| &from.strategy),
    ("slots", |from| &from.slots),
    ("reserve-cpu", |from| &from.reserve_cpu),
    ("reserve-memory", |from| &from.reserve_memory),
    ("overcommit", |from| &from.overcommit),
    ("default-cpu", |from| &from.default_cpu),
    ("default-memory", |from| &from.default_memory),
    ("survive-node-loss", |from| &from.survive_node_loss),
    ("random-ports", |from| &from.random_ports),
    ("on-node-loss", |from| &from.on_node_loss),
    ("engine-grace", |from| &from.engine_grace),
    ("outage-grace", |from| &from.outage_grace),
    ("keep-replaced", |from| &from.keep_replaced),
    ("node-timeout", |from| &from.node_timeout),
    ("overlay-pool", |from| &from.overlay_pool),
    ("default-network-driver", |from| {
        &from.default_network_driver
    }),
    ("rebalance", |from| &from.rebalance),
    ("missing-bind", |from| &from.missing_bind),
    ("service-hostconfig", |from| &from.service_hostconfig),
];

/// Reads the settings that are given, by name. Others stay as the cluster has them.
pub(super) fn given(sources: &Sources) -> Result<BTreeMap<String, String>, Error> {
    let mut given = BTreeMap::new();
    for (key, get) in KEYS {
        let check = |text: &str| {
            set(&mut Policy::default(), key, text)?;
            Ok(text.to_owned())
        };
        if let Some(text) = sources.one(key, get, check)? {
            given.insert(key.to_owned(), text);
        }
    }
    Ok(given)
}

/// Changes one setting. The error says what would be right.
pub fn set(policy: &mut Policy, key: &str, text: &str) -> Result<(), String> {
    let text = lenient::trim(text);
    let known = KEYS
        .iter()
        .find(|(known, _)| lenient::is_keyword(key, known));
    match known.map_or(key, |(known, _)| *known) {
        "strategy" => policy.strategy = strategy(text)?,
        "slots" if lenient::is_keyword(text, NONE) => policy.slots = None,
        "slots" => policy.slots = Some(slots(text)?),
        "reserve-cpu" => policy.reserve.cpu_nanos = read_cpus(text)?,
        "reserve-memory" => policy.reserve.memory_bytes = bytes(text)?,
        "overcommit" => policy.overcommit_per_mille = overcommit(text)?,
        "default-cpu" => policy.default_claim.cpu_nanos = read_cpus(text)?,
        "default-memory" => policy.default_claim.memory_bytes = bytes(text)?,
        "survive-node-loss" => policy.survive_node_loss = survive(text)?,
        "random-ports" => policy.random_ports = random_ports(text)?,
        "on-node-loss" => policy.on_node_loss = on_node_loss(text)?,
        "engine-grace" => policy.engine_grace = duration(text)?,
        "outage-grace" => policy.outage_grace = duration(text)?,
        "keep-replaced" => policy.keep_replaced = duration(text)?,
        "node-timeout" => policy.node_timeout = node_timeout(text)?,
        "overlay-pool" => policy.overlay_pool = overlay_pool(text)?,
        "default-network-driver" => policy.default_network_driver = network_driver(text)?,
        "rebalance" => policy.rebalance = rebalance(text)?,
        "missing-bind" => policy.missing_bind = missing_bind(text)?,
        "service-hostconfig" => policy.service_hostconfig = service_hostconfig(text)?,
        _ => {
            let all = KEYS.map(|(key, _)| key).join(", ");
            return Err(format!(
                "`{key}` is no setting of the cluster: there are {all}"
            ));
        }
    }
    Ok(())
}

/// All settings as text, by name.
pub fn shown(policy: &Policy) -> BTreeMap<String, String> {
    // Billionths have more digits than anybody writes, so this comes out as it went in.
    let cpus = |nanos: u64| (nanos as f64 / 1e9).to_string();
    let (reserve, default) = (policy.reserve, policy.default_claim);
    let ports = policy.random_ports;
    let share = policy.overcommit_per_mille;
    let value = |key: &str| match key {
        "strategy" => policy.strategy.to_string(),
        "slots" => policy
            .slots
            .map_or_else(|| NONE.to_owned(), |count| count.to_string()),
        "reserve-cpu" => cpus(reserve.cpu_nanos),
        "reserve-memory" => memory(reserve.memory_bytes),
        "overcommit" => (share as f64 / 1000.0).to_string(),
        "default-cpu" => cpus(default.cpu_nanos),
        "default-memory" => memory(default.memory_bytes),
        "survive-node-loss" => match policy.survive_node_loss {
            SurviveNodeLoss::Off => "off",
            SurviveNodeLoss::Warn => "warn",
            SurviveNodeLoss::Refuse => "refuse",
        }
        .to_owned(),
        "on-node-loss" => match policy.on_node_loss {
            OnNodeLoss::Move => "move",
            OnNodeLoss::Hold => "hold",
        }
        .to_owned(),
        "engine-grace" => humantime::format_duration(policy.engine_grace).to_string(),
        "outage-grace" => humantime::format_duration(policy.outage_grace).to_string(),
        "keep-replaced" => humantime::format_duration(policy.keep_replaced).to_string(),
        "node-timeout" => humantime::format_duration(policy.node_timeout).to_string(),
        "overlay-pool" => policy.overlay_pool.to_string(),
        "default-network-driver" => match policy.default_network_driver {
            NetworkDriver::Bridge => "bridge",
            NetworkDriver::Overlay => "overlay",
        }
        .to_owned(),
        "rebalance" => match policy.rebalance {
            Rebalance::Off => "off",
            Rebalance::Auto => "auto",
        }
        .to_owned(),
        "service-hostconfig" => policy.service_hostconfig.name().to_owned(),
        "missing-bind" => match policy.missing_bind {
            MissingBind::Refuse => "refuse",
            MissingBind::Create => "create",
        }
        .to_owned(),
        _ => format!("{}-{}", ports.first, ports.last),
    };
    KEYS.iter()
        .map(|(key, _)| ((*key).to_owned(), value(key)))
        .collect()
}

/// The amount in the largest unit of which it is a whole number.
fn memory(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let fits = |(_, size): &&(&str, u64)| bytes > 0 && bytes.is_multiple_of(*size);
    match units.iter().find(fits) {
        Some((unit, size)) => format!("{}{unit}", bytes / size),
        None => bytes.to_string(),
    }
}

fn bytes(text: &str) -> Result<u64, String> {
    // `read_size` rejects zero, but can still check its unit.
    let unit = text
        .strip_prefix('0')
        .filter(|unit| !unit.contains(|c: char| c.is_ascii_digit()));
    match unit {
        Some(unit) if read_size(&format!("1{unit}")).is_ok() => Ok(0),
        _ => read_size(text).map(|bytes| bytes as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_can_be_set() {
        let mut policy = Policy::default();
        for (key, text) in [
            ("strategy", "binpack"),
            ("slots", "20"),
            ("reserve-cpu", "0.5"),
            ("reserve-memory", "1025MiB"),
            ("overcommit", "0.05"),
            ("default-cpu", "0.000000001"),
            ("default-memory", "100001"),
            ("survive-node-loss", "warn"),
            ("random-ports", "4000-5000"),
            ("on-node-loss", "hold"),
            ("engine-grace", "1m 30s"),
            ("outage-grace", "1h"),
            ("keep-replaced", "0"),
            ("node-timeout", "1m 2500ms"),
            ("rebalance", "auto"),
            ("service-hostconfig", "resources"),
            ("default-network-driver", "overlay"),
        ] {
            set(&mut policy, key, text).expect(key);
        }
        for policy in [policy, Policy::default()] {
            let mut again = Policy::default();
            for (key, text) in shown(&policy) {
                set(&mut again, &key, &text).expect(&key);
            }
            assert_eq!(again, policy);
        }
        let unknown = set(&mut policy, "drain", "1").expect_err("not the cluster's");
        assert!(unknown.contains("there are strategy, slots"), "{unknown}");
    }
}

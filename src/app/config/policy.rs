//! Cluster settings. Flags, the file and `flotilla settings` use the same names.

use std::collections::BTreeMap;

use flotilla_model::Policy;
use flotilla_model::policy_settings::{self, set_policy};

use super::settings::Sources;
use super::{Error, Settings};

/// A setting's name and its accessor.
type Key = (&'static str, fn(&Settings) -> &Option<String>);

const KEYS: [Key; policy_settings::KEYS.len()] = [
    ("strategy", |from| &from.strategy),
    ("slots", |from| &from.slots),
    ("reserve-cpu", |from| &from.reserve_cpu),
    ("reserve-memory", |from| &from.reserve_memory),
    ("overcommit", |from| &from.overcommit),
    ("default-cpu", |from| &from.default_cpu),
    ("default-memory", |from| &from.default_memory),
    ("survive-node-loss", |from| &from.survive_node_loss),
    ("random-ports", |from| &from.random_ports),
    ("create-wait", |from| &from.create_wait),
    ("on-node-loss", |from| &from.on_node_loss),
    ("engine-grace", |from| &from.engine_grace),
    ("outage-grace", |from| &from.outage_grace),
    ("keep-replaced", |from| &from.keep_replaced),
    ("update-order", |from| &from.update_order),
    ("deploy-keys", |from| &from.deploy_keys),
    ("keep-revisions", |from| &from.keep_revisions),
    ("node-timeout", |from| &from.node_timeout),
    ("overlay-pool", |from| &from.overlay_pool),
    ("default-network-driver", |from| {
        &from.default_network_driver
    }),
    ("rebalance", |from| &from.rebalance),
    ("missing-bind", |from| &from.missing_bind),
    ("upload-max-size", |from| &from.upload_max_size),
    ("upload-max-files", |from| &from.upload_max_files),
    ("service-hostconfig", |from| &from.service_hostconfig),
    ("node-ingress", |from| &from.node_ingress),
    ("ingress-health-port", |from| &from.ingress_health_port),
    ("encryption", |from| &from.encryption),
    ("key-rotation", |from| &from.key_rotation),
    ("disk-check-interval", |from| &from.disk_check_interval),
    ("disk-limit", |from| &from.disk_limit),
    ("image-gc", |from| &from.image_gc),
    ("log-max-size", |from| &from.log_max_size),
    ("sample-interval", |from| &from.sample_interval),
    ("alert-webhook", |from| &from.alert_webhook),
    ("alert-format", |from| &from.alert_format),
    ("alert-heartbeat", |from| &from.alert_heartbeat),
];

/// Returns the configured cluster settings by name. The others keep their current values.
pub(super) fn resolve(sources: &Sources) -> Result<BTreeMap<String, String>, Error> {
    let mut given = BTreeMap::new();
    for (key, get) in KEYS {
        let check =
            |text: &str| set_policy(&mut Policy::default(), key, text).map(|()| text.to_owned());
        if let Some(text) = sources.one(key, get, check)? {
            given.insert(key.to_owned(), text);
        }
    }
    Ok(given)
}

//! `POST /networks/prune`.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use flotilla_engine::ListKind;
use flotilla_model::Caller;
use flotilla_planner::requests::networks::prune_rules;
use serde::{Deserialize, Serialize};

use super::pass_through_host;
use crate::Proxy;
use crate::docker::prunes::{self, PRUNE_TIMEOUT};
use crate::forward::exchange::Exchange;
use crate::forward::fan_out;
use crate::forward::reply::{Outcome, ok_json};

pub(super) async fn prune(proxy: &Proxy, exchange: Exchange) -> Outcome {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Pruned {
        #[serde(default)]
        networks_deleted: Option<Vec<String>>,
    }
    let mut query = exchange.query()?;
    let wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::NETWORK_PRUNE)?;
    let managed = prune_managed(proxy, &exchange.peer.caller, &wanted).await?;
    if exchange.peer.caller.team.is_some() {
        return ok_json(&Pruned {
            networks_deleted: Some(managed),
        });
    }
    let alone = pass_through_host(proxy).is_some();
    let engine_filters = match alone {
        true => wanted.clone(),
        false => prune_rules::for_engines(&wanted),
    };
    if !alone {
        query.set("filters", &engine_filters.to_json());
    }
    let (mut hosts, call) = prunes::prepare(
        proxy,
        "/networks/prune",
        &query,
        &engine_filters,
        exchange.version,
    );
    hosts.retain(|host| alone || prune_rules::may_prune(&host.info, &wanted));
    let (responses, missing) = if !alone && hosts.is_empty() {
        Default::default()
    } else {
        fan_out::send(hosts, &call, PRUNE_TIMEOUT).await.merge()?
    };
    let mut total = Pruned {
        networks_deleted: (!managed.is_empty()).then_some(managed),
    };
    for (host, response) in responses {
        let pruned: Pruned = fan_out::read(&host, &response.body)?;
        if let Some(names) = pruned.networks_deleted {
            total.networks_deleted.get_or_insert_default().extend(names);
            host.reread(ListKind::Networks).await;
        }
    }
    let mut reply = ok_json(&total)?;
    missing.report(&proxy.fleet.ring, "network prune", &mut reply);
    Ok(reply)
}

/// Removes the cluster's unused networks that pass the filters, and returns their names.
async fn prune_managed(
    proxy: &Proxy,
    caller: &Caller,
    wanted: &Filters,
) -> Result<Vec<String>, ApiError> {
    let mut pruned = Vec::new();
    let manager = &proxy.manager;
    let unused = manager.view(|view| prune_rules::unused(view, caller.team.as_ref(), wanted))?;
    for network in unused {
        // The removal fails if a container or a service has joined meanwhile.
        let removed = manager.networks.remove_network(network.id, caller).await;
        pruned.extend(removed.is_ok().then(|| network.name.clone()));
    }
    Ok(pruned)
}

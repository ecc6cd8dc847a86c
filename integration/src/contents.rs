//! Reads an engine's actual state, for comparison with the cluster's committed state.

use std::time::Duration;

use anyhow::{Context, Result};
use fake_engine::checker::{Contents, EngineContainer};
use serde_json::Value;

use crate::http;
use crate::lab::{Host, is_disk_check};

/// Timeout for the engine's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Lists an engine's containers.
pub fn of(host: &Host) -> Result<Contents> {
    let all = http::get(&host.tcp(), "/containers/json?all=1", RESPONSE_TIMEOUT)?.json()?;
    let all = all.as_array().context("no list of containers")?;
    let containers = all.iter().filter(|item| !is_disk_check(item));
    let containers = containers.map(|item| EngineContainer {
        id: text(&item["Id"]),
        name: name(item),
        request: item["Labels"]["com.flotilla.id"]
            .as_str()
            .map(str::to_owned),
        is_up: item["State"] == "running",
        ..EngineContainer::default()
    });
    Ok(Contents {
        node: host.name().to_owned(),
        containers: containers.collect(),
        ..Contents::default()
    })
}

/// Returns the name of a container in a list.
pub(crate) fn name(item: &Value) -> String {
    text(&item["Names"][0]).trim_start_matches('/').to_owned()
}

/// Returns the text of a field, empty if there is none.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

//! The requests about backups and standby copies of volumes.

use std::collections::BTreeMap;

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use bytes::Bytes;
use flotilla_model::Caller;
use flotilla_model::admin_api::{BackupRequest, PromoteRequest, RestoreRequest};
use flotilla_planner::protection::backups::Restore;
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::find;
use super::requests::read_json;
use super::routes::Protection;
use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

pub(super) async fn perform(
    proxy: &Proxy,
    operation: Protection,
    body: &Bytes,
    caller: Caller,
) -> Outcome {
    let protector = &proxy.manager.protector;
    let name = |it: String| {
        proxy
            .manager
            .protector
            .volume_name(it)
            .map_err(from_manager)
    };
    match operation {
        Protection::List => reply::ok_json(&protector.list(false)),
        Protection::Protect(volume) => respond(
            protector
                .protect(&name(volume)?, &labels_in(body)?, &caller)
                .await,
        ),
        Protection::BackUp(volume) => {
            let request: BackupRequest = optional(body)?;
            respond(protector.back_up(name(volume)?, request, &caller).await)
        }
        Protection::Snapshots(volume) => {
            let volume = protector.backed_up_name(volume, true).await;
            respond(protector.snapshots(volume.map_err(from_manager)?).await)
        }
        Protection::BackedUpVolumes => respond(protector.backed_up_volumes().await),
        Protection::Restore(volume) => {
            let request: RestoreRequest = optional(body)?;
            let volume = protector.backed_up_name(volume, !request.overwrite).await;
            let restore = Restore {
                volume: volume.map_err(from_manager)?,
                snapshot: request
                    .snapshot
                    .map(|it| it.trim().to_ascii_lowercase())
                    .filter(|it| it != "latest"),
                to: request.to,
                node: request.node.map(|it| find(proxy, &it)).transpose()?,
                overwrite: request.overwrite,
            };
            respond(protector.restore(restore, caller).await)
        }
        Protection::Promote(volume) => {
            let request: PromoteRequest = optional(body)?;
            respond(protector.promote(&name(volume)?, &request, &caller).await)
        }
        Protection::Job(id) => respond(protector.operation(&id).await),
        Protection::Repository => respond(protector.repository()),
        Protection::SetRepository => respond(protector.set_repository(&read_json(body)?).await),
        Protection::ForgetRepository => {
            protector.forget_repository().await.map_err(from_manager)?;
            Ok(reply::status(StatusCode::NO_CONTENT))
        }
    }
}

fn respond(result: Result<impl Serialize, flotilla_control::Error>) -> Outcome {
    reply::ok_json(&result.map_err(from_manager)?)
}

fn optional<T: DeserializeOwned + Default>(body: &Bytes) -> Result<T, ApiError> {
    match body.is_empty() {
        true => Ok(T::default()),
        false => read_json(body),
    }
}

/// Reads options, which may lack the prefix of their labels.
fn labels_in(body: &Bytes) -> Result<BTreeMap<String, String>, ApiError> {
    let label = |(name, value): (String, String)| {
        let label = format!(
            "{}{}",
            labels::PREFIX,
            name.trim_start_matches(labels::PREFIX)
        );
        if labels::PROTECTION.contains(&&*label) {
            return Ok((label, value));
        }
        let valid = labels::PROTECTION
            .map(|it| it.trim_start_matches(labels::PREFIX))
            .join(", ");
        Err(ApiError::bad_parameter(format!(
            "unknown option {name:?}: expected {valid}"
        )))
    };
    read_json::<BTreeMap<String, String>>(body)?
        .into_iter()
        .map(label)
        .collect()
}

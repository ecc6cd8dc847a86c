//! Rotates secrets and configs.
//!
//! **Invariant**: a request that is rejected changes nothing.

use api_compat::protocol::error::ApiError;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use flotilla_model::Caller;
use flotilla_model::admin_api::RotationRequest;

use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

/// Signals that commonly trigger a configuration reload.
const SIGNALS: [&str; 4] = ["HUP", "USR1", "USR2", "WINCH"];

pub(super) async fn rotate(
    proxy: &Proxy,
    kind: Kind,
    name: &str,
    request: RotationRequest,
    caller: &Caller,
) -> Outcome {
    let known = proxy.manager.cluster().file_named(kind, name).cloned();
    let known = known.filter(|it| caller.sees(it.team.as_ref()));
    let known = known.ok_or_else(|| ApiError::not_found(format!("{kind} {name} not found")))?;
    let signal = request.signal.as_deref().map(read_signal).transpose()?;
    let spec = serde_json::json!({"Name": name, "Data": request.data});
    let data = FileSpec::parse(kind, &spec.to_string())?.data;
    let services = &proxy.manager.services;
    let rotated = services.rotate_file(&known, data, signal, caller);
    reply::ok_json(&rotated.await.map_err(from_manager)?)
}

fn read_signal(text: &str) -> Result<&'static str, ApiError> {
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    SIGNALS.into_iter().find(|one| *one == name).ok_or_else(|| {
        let all = SIGNALS.join(", ");
        ApiError::bad_parameter(format!("`{text}` is not a reload signal: use one of {all}"))
    })
}

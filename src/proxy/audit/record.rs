//! Makes audit entries of requests.

use std::sync::Arc;

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{AuditEntry, Verdict};
use flotilla_model::{Caller, ClientRole};
use flotilla_planner::access::roles::Permission;
use flotilla_runtime::clock;
use flotilla_transport::full;
use http::StatusCode;
use http_body::Body as _;
use jiff::Timestamp;

use super::{AuditLog, verdict_of};
use crate::Proxy;
use crate::access::Action;
use crate::forward::exchange::read_body;
use crate::forward::reply::Reply;

/// The longest object or reason, in characters.
const TEXT_MAX: usize = 400;
/// The longest response that is read for a reason or an ID.
const RESPONSE_MAX_BYTES: usize = 64 << 10;

/// The entry of a request in progress, if it gets one.
#[derive(Debug, Default)]
pub(crate) struct Record(Option<Box<Pending>>);

/// An entry that is added to the log when it is dropped, so also if the client disconnects.
#[derive(Debug)]
pub(crate) struct Pending {
    log: Arc<AuditLog>,
    entry: AuditEntry,
    is_wanted: bool,
}

impl Pending {
    pub(crate) fn start(proxy: &Proxy, caller: &Caller, action: &Action<'_>) -> Record {
        Record(proxy.settings.audit.as_ref().map(|log| {
            let entry = AuditEntry {
                time: clock::now(),
                manager: proxy.manager.id().to_string(),
                user: caller.identity.clone(),
                role: caller.role,
                team: caller.team.as_ref().map(ToString::to_string),
                certificate: caller.certificate.map(|it| it.to_string()),
                action: action.name.to_owned(),
                object: shortened(&action.object),
                verdict: Verdict::Unknown,
                status: None,
                reason: String::new(),
            };
            Box::new(Self {
                log: Arc::clone(log),
                entry,
                is_wanted: action.is_recorded,
            })
        }))
    }

    fn set_status(&mut self, status: StatusCode) {
        self.entry.status = Some(status.as_u16());
        self.entry.verdict = verdict_of(status);
        // A client that is asked for its files sends the request again.
        self.is_wanted &= status != StatusCode::PRECONDITION_REQUIRED;
        self.is_wanted |= self.entry.verdict == Verdict::Denied;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.is_wanted {
            self.log.add(self.entry.clone());
        }
    }
}

impl Record {
    /// Completes the entry with the response.
    pub(crate) async fn finish(self, reply: &mut Reply) {
        let Some(mut pending) = self.0 else { return };
        let status = reply.status();
        pending.set_status(status);
        // Other errors may quote the request's body.
        let (text, field) = match status {
            StatusCode::FORBIDDEN => (&mut pending.entry.reason, "message"),
            StatusCode::CREATED
                if pending.entry.object.is_empty() || pending.entry.action == "exec.create" =>
            {
                (&mut pending.entry.object, "Id")
            }
            _ => return,
        };
        let is_short = reply
            .body()
            .size_hint()
            .exact()
            .is_some_and(|it| it <= RESPONSE_MAX_BYTES as u64);
        if is_short && let Ok(body) = read_body(reply.body_mut(), RESPONSE_MAX_BYTES).await {
            let found = Json::parse(&body)
                .ok()
                .and_then(|it| it.get_folded(field)?.str());
            *text = shortened(format!("{text} {}", found.unwrap_or_default()).trim());
            *reply.body_mut() = full(body);
        }
    }

    /// Completes the entry of a request that gets no HTTP response.
    pub(crate) fn finish_with(self, outcome: Result<(), &ApiError>) {
        let Some(mut pending) = self.0 else { return };
        pending.set_status(outcome.map_or_else(|error| error.status, |()| StatusCode::OK));
        if let Some(error) = outcome
            .err()
            .filter(|it| it.status == StatusCode::FORBIDDEN)
        {
            pending.entry.reason = shortened(&error.message);
        }
    }
}

/// Records a refusal that comes before any route.
pub(crate) fn record_refusal(
    proxy: &Proxy,
    caller: &Caller,
    action: &'static str,
    error: &ApiError,
) {
    Pending::start(
        proxy,
        caller,
        &Action::read(action, Permission::Administer, ""),
    )
    .finish_with(Err(error));
}

/// Returns an entry about the log itself.
pub(super) fn notice(manager: String, time: Timestamp, action: &str, reason: String) -> AuditEntry {
    AuditEntry {
        time,
        user: format!("manager {manager}"),
        manager,
        role: ClientRole::Admin,
        team: None,
        certificate: None,
        action: action.to_owned(),
        object: String::new(),
        verdict: Verdict::Failed,
        status: None,
        reason,
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

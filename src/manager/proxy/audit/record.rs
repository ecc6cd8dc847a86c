//! Makes audit entries of requests.

use std::sync::Arc;

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_control::Manager;
use flotilla_model::admin_api::{AuditEntry, Verdict};
use flotilla_model::{Caller, ClientRole};
use flotilla_planner::access::roles::Permission;
use flotilla_planner::access::subject::{self, Subject};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_transport::full;
use http::StatusCode;
use http_body::Body as _;
use jiff::Timestamp;

use super::{AuditLog, verdict_of};
use crate::Proxy;
use crate::access::{Action, fields_as_text};
use crate::forward::exchange::read_body;
use crate::forward::reply::Reply;

/// The longest object or reason, in characters.
const TEXT_MAX: usize = 400;
/// The longest details, in characters.
const DETAILS_MAX: usize = 4000;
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
    reported_fields: &'static [&'static str],
    /// Set for a request that creates an object, whose name the cluster may choose.
    creates: Option<(Operation, Arc<Manager>)>,
}

impl Pending {
    pub(crate) fn start(proxy: &Proxy, caller: &Caller, action: &Action<'_>) -> Record {
        Record(proxy.settings.audit.as_ref().map(|log| {
            let subject = action
                .operation
                .filter(|_| action.is_recorded)
                .and_then(|operation| {
                    let find =
                        |view: &View<'_>| subject::find(view, caller, operation, &action.reference);
                    proxy.manager.view(find)
                });
            let Subject { name, id } = subject.unwrap_or_default();
            let member = action.member.as_ref().and_then(|member| {
                proxy
                    .manager
                    .view(|view| subject::find(view, caller, Operation::ContainerInspect, member))
            });
            let details = match member {
                Some(member) => format!("Container={} ContainerID={}", member.name, member.id),
                None => action.details.chars().take(DETAILS_MAX).collect(),
            };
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
                object_name: name,
                object_id: id,
                details,
            };
            let creates = action.operation.filter(|it| subject::is_create(*it));
            Box::new(Self {
                log: Arc::clone(log),
                entry,
                is_wanted: action.is_recorded,
                reported_fields: action.reported_fields,
                creates: creates.map(|operation| (operation, Arc::clone(&proxy.manager))),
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

    /// Returns true if the body of a response adds to the entry. Errors other than refusals may quote the request's body.
    fn reads(&self, status: StatusCode) -> bool {
        matches!(status, StatusCode::FORBIDDEN | StatusCode::CREATED)
            || (status.is_success() && !self.reported_fields.is_empty())
    }

    fn read(&mut self, status: StatusCode, response: Json<'_>) {
        let entry = &mut self.entry;
        let text = |field| response.get_folded(field)?.str();
        if status == StatusCode::FORBIDDEN {
            entry.reason = shortened(&text("message").unwrap_or_default());
            return;
        }
        if !self.reported_fields.is_empty() {
            let reported = fields_as_text(response, self.reported_fields);
            entry.details = reported.chars().take(DETAILS_MAX).collect();
        }
        let Some(id) = text("Id") else { return };
        if entry.object.is_empty() || entry.action == "exec.create" {
            entry.object = shortened(format!("{} {id}", entry.object).trim());
        }
        if let Some((operation, manager)) = &self.creates {
            // The entry is for an admin, and the response came from the cluster.
            let created =
                manager.view(|view| subject::find(view, &Caller::local(), *operation, &id));
            entry.object_name = created.map(|it| it.name).unwrap_or_default();
            entry.object_id = shortened(&id);
        }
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
        if !pending.reads(status) {
            return;
        }
        let is_short = reply
            .body()
            .size_hint()
            .exact()
            .is_some_and(|it| it <= RESPONSE_MAX_BYTES as u64);
        if is_short && let Ok(body) = read_body(reply.body_mut(), RESPONSE_MAX_BYTES).await {
            if let Ok(response) = Json::parse(&body) {
                pending.read(status, response);
            }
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

/// Records that an image from a team's builder has entered the cluster. BuildKit's own requests name no image.
pub(crate) fn record_built_image(proxy: &Proxy, caller: &Caller, tag: &str) {
    let action = Action::change("image.built", Permission::Deploy, tag);
    let action = action.resolved_like(Operation::ImageInspect);
    Pending::start(proxy, caller, &action).finish_with(Ok(()));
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
        object_name: String::new(),
        object_id: String::new(),
        details: String::new(),
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

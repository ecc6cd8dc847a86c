//! Describes a request for the role check and the audit log.

use std::borrow::Cow;

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::{Match, Operation};
use flotilla_planner::access::roles::Permission;
use flotilla_transport::{Body, full};
use http::Request;

use crate::Proxy;
use crate::audit::{Pending, Record};
use crate::forward::exchange::{Peer, read_body};

/// What a request does.
#[derive(Debug)]
pub(crate) struct Action<'a> {
    /// The name in errors and in the audit log.
    pub(crate) name: &'static str,
    pub(crate) permission: Permission,
    /// The object as the client names it.
    pub(crate) object: Cow<'a, str>,
    /// The field of the body that names the object.
    pub(crate) field: Option<&'static str>,
    /// False if only a refusal is recorded.
    pub(crate) is_recorded: bool,
}

impl<'a> Action<'a> {
    /// Returns an action that is recorded only if it is refused.
    pub(crate) fn read(
        name: &'static str,
        permission: Permission,
        object: impl Into<Cow<'a, str>>,
    ) -> Self {
        Self {
            name,
            permission,
            object: object.into(),
            field: None,
            is_recorded: false,
        }
    }

    /// Returns an action that is always recorded.
    pub(crate) fn change(
        name: &'static str,
        permission: Permission,
        object: impl Into<Cow<'a, str>>,
    ) -> Self {
        Self {
            is_recorded: true,
            ..Self::read(name, permission, object)
        }
    }

    /// Returns the action with its object in a field of the body.
    pub(crate) fn naming(self, field: &'static str) -> Self {
        Self {
            field: Some(field),
            ..self
        }
    }

    /// Describes a request of the Docker API.
    pub(crate) fn docker(route: &'a Match, query: Option<&str>) -> Self {
        use Operation as O;
        let operation = route.operation;
        let action = Self::change(operation.name(), Permission::of(operation), &route.name);
        let from_query = |names: &[&str]| {
            let query = Query::parse_lossy(query.unwrap_or_default());
            let values: Vec<_> = names
                .iter()
                .flat_map(|name| query.all(name))
                .filter(|it| !it.is_empty())
                .collect();
            let values = [&*route.name]
                .into_iter()
                .filter(|it| !it.is_empty())
                .chain(values);
            Self::change(
                operation.name(),
                action.permission,
                values.collect::<Vec<_>>().join(" "),
            )
        };
        match operation {
            O::ContainerCreate | O::ContainerRename => from_query(&["name"]),
            O::ContainerArchive | O::ContainerExtract => from_query(&["path"]),
            O::Commit | O::ImageTag | O::ImagePush | O::ImageCreate => {
                from_query(&["container", "fromImage", "repo", "tag"])
            }
            O::ImageSaveMany => from_query(&["names"]),
            O::Build => from_query(&["t"]),
            O::NetworkCreate
            | O::VolumeCreate
            | O::ServiceCreate
            | O::SecretCreate
            | O::ConfigCreate => action.naming("Name"),
            O::NetworkConnect | O::NetworkDisconnect => action.naming("Container"),
            _ => Self {
                is_recorded: is_recorded(operation),
                ..action
            },
        }
    }

    /// Returns true if a request of the Docker API needs neither a check nor an audit entry.
    pub(crate) fn is_plain(operation: Operation, peer: &Peer) -> bool {
        peer.caller.role.is_admin() && (!is_recorded(operation) || peer.is_manager())
    }

    /// Starts the audit entry, and checks the client's role. The entry is for the manager that the client has reached.
    pub(crate) async fn admit(
        mut self,
        proxy: &Proxy,
        peer: &Peer,
        request: &mut Request<Body>,
    ) -> (Record, Result<(), ApiError>) {
        let mut outcome = self.permission.check(&peer.caller, self.name);
        if peer.is_manager() {
            return (Record::default(), outcome);
        }
        if let Some(field) = self.field.filter(|_| outcome.is_ok()) {
            outcome = read_body(request.body_mut(), proxy.settings.max_body)
                .await
                .map(|body| {
                    let named = Json::parse(&body)
                        .ok()
                        .and_then(|it| it.get_folded(field)?.str());
                    self.object = format!("{} {}", self.object, named.unwrap_or_default())
                        .trim()
                        .to_owned()
                        .into();
                    *request.body_mut() = full(body);
                });
        }
        (Pending::start(proxy, &peer.caller, &self), outcome)
    }
}

/// Returns true for changes, exec and copies.
fn is_recorded(operation: Operation) -> bool {
    use Operation as O;
    match operation {
        O::ContainerArchive
        | O::ContainerExport
        | O::ContainerAttachWebsocket
        | O::ImageSave
        | O::ImageSaveMany => true,
        O::ContainerWait | O::ContainerResize | O::ExecResize => false,
        _ => !operation.method().is_safe(),
    }
}

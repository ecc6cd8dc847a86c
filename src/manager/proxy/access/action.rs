//! Describes a request for the role check and the audit log.

use std::borrow::Cow;

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::{Match, Operation};
use flotilla_planner::access::roles::Permission;
use flotilla_planner::routes::{Audit, Route};
use flotilla_transport::{Body, full};
use http::Request;
use http_body::Body as _;

use crate::Proxy;
use crate::audit::{Pending, Record};
use crate::forward::exchange::{Peer, read_body};

/// The field of a connect or a disconnect that names the container.
const MEMBER_FIELD: &str = "Container";
/// The longest body of a refused request that is read for its entry.
const REFUSED_BODY_MAX_BYTES: u64 = 4 << 10;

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
    /// The operation of the Docker API, or one for the same kind of object.
    pub(crate) operation: Option<Operation>,
    /// The object whose name and ID the entry gets.
    pub(crate) reference: Cow<'a, str>,
    /// The container that joins or leaves a network.
    pub(crate) member: Option<String>,
    /// The part of the body that the entry gets as its details.
    detail: Detail,
    /// The fields of the response that replace the details.
    pub(crate) reported_fields: &'static [&'static str],
    /// The details, once the body has been read.
    pub(crate) details: String,
}

/// A part of a body that may be recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Detail {
    Fields(&'static [&'static str]),
    /// The names of all fields. The values may have passwords.
    Names,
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
            operation: None,
            reference: Cow::default(),
            member: None,
            detail: Detail::Fields(&[]),
            reported_fields: &[],
            details: String::new(),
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

    /// Returns the action with the name and the ID of its object, which is resolved as for this operation.
    pub(crate) fn resolved_like(self, operation: Operation) -> Self {
        Self {
            operation: Some(operation),
            reference: self.object.clone(),
            ..self
        }
    }

    /// Returns the action with its object in a field of the body.
    pub(crate) fn naming(self, field: &'static str) -> Self {
        Self {
            field: Some(field),
            ..self
        }
    }

    /// Returns the action with these fields of the body as its details.
    pub(crate) fn detailing(self, fields: &'static [&'static str]) -> Self {
        Self {
            detail: Detail::Fields(fields),
            ..self
        }
    }

    /// Returns the action with the names of the body's fields as its details.
    pub(crate) fn detailing_names(self) -> Self {
        Self {
            detail: Detail::Names,
            ..self
        }
    }

    /// Returns the action with these fields as its details: those of the response if it succeeds, or else of the body.
    pub(crate) fn reporting(self, fields: &'static [&'static str]) -> Self {
        Self {
            reported_fields: fields,
            ..self.detailing(fields)
        }
    }

    /// Describes a request of the Docker API.
    pub(crate) fn docker(route: &'a Match, query: Option<&str>) -> Self {
        let reference = if route.operation == Operation::Commit {
            let query = Query::parse_lossy(query.unwrap_or_default());
            Cow::Owned(query.text("container").to_owned())
        } else {
            Cow::Borrowed(&*route.name)
        };
        Self {
            operation: Some(route.operation),
            reference,
            ..Self::of_route(route, query)
        }
    }

    fn of_route(route: &'a Match, query: Option<&str>) -> Self {
        use Operation as O;
        let operation = route.operation;
        let action = Self::change(
            operation.name(),
            Route::of(operation).permission,
            &route.name,
        );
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
            O::Commit => Self {
                reported_fields: &["Id"],
                ..from_query(&["container", "repo", "tag"])
            },
            O::ImageTag | O::ImagePush | O::ImageCreate => {
                from_query(&["fromImage", "repo", "tag"])
            }
            O::ImageSaveMany => from_query(&["names"]),
            O::Build => from_query(&["t"]),
            O::NetworkCreate
            | O::VolumeCreate
            | O::ServiceCreate
            | O::SecretCreate
            | O::ConfigCreate => action.naming("Name"),
            O::NetworkConnect | O::NetworkDisconnect => action.naming(MEMBER_FIELD),
            O::NodeUpdate => action.detailing(&["Availability"]),
            _ => Self {
                is_recorded: Route::of(operation).audit == Audit::Always,
                ..action
            },
        }
    }

    /// Returns true if a request of the Docker API needs neither a check nor an audit entry.
    pub(crate) fn is_plain(operation: Operation, peer: &Peer) -> bool {
        peer.caller.role.is_admin()
            && (Route::of(operation).audit == Audit::Refusals || peer.is_manager())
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
        let reads_body = self.field.is_some() || self.detail != Detail::Fields(&[]);
        let length = request.body().size_hint().exact();
        let is_short = length.is_some_and(|bytes| bytes <= REFUSED_BODY_MAX_BYTES);
        if reads_body && (outcome.is_ok() || is_short) {
            let body = read_body(request.body_mut(), proxy.settings.max_body).await;
            let read = body.map(|body| {
                if let Ok(json) = Json::parse(&body) {
                    self.read_body(json);
                }
                *request.body_mut() = full(body);
            });
            outcome = outcome.and(read);
        }
        (Pending::start(proxy, &peer.caller, &self), outcome)
    }

    fn read_body(&mut self, body: Json<'_>) {
        if let Some(named) = self.field.and_then(|field| body.get_folded(field)?.str()) {
            self.object = format!("{} {named}", self.object).trim().to_owned().into();
            self.member = (self.field == Some(MEMBER_FIELD)).then(|| named.into_owned());
        }
        self.details = match self.detail {
            Detail::Fields(fields) => fields_as_text(body, fields),
            Detail::Names => {
                let names: Vec<_> = body.members().map(|member| member.key).collect();
                names.join(" ")
            }
        };
    }
}

/// Formats those of the fields that have a value, as in `Role=viewer AddGrants=ports:80,builds`.
pub(crate) fn fields_as_text(object: Json<'_>, fields: &[&str]) -> String {
    if object.is_array() {
        let objects = object.elements().filter(|element| element.is_object());
        let texts: Vec<_> = objects
            .map(|object| fields_as_text(object, fields))
            .collect();
        return texts.join("; ");
    }
    let scalar = |value: Json<'_>| {
        value
            .str()
            .map_or_else(|| value.as_json().to_owned(), Cow::into_owned)
    };
    let fields = fields.iter().filter_map(|field| {
        let value = object.get_folded(field).filter(|value| !value.is_null())?;
        let text = if value.is_array() {
            value.elements().map(scalar).collect::<Vec<_>>().join(",")
        } else {
            scalar(value)
        };
        (!text.is_empty()).then(|| format!("{field}={text}"))
    });
    fields.collect::<Vec<_>>().join(" ")
}

//! Helper containers, through which the manager reads and writes files on a node.
//!
//! The Docker API reaches a volume or a path only through a container that mounts it. Uploads, volume moves and the
//! secrets of tasks all use such a container. Its label hides it from lists, and identifies the work that it belongs to,
//! so that a later leader can remove it.
//!
//! **Invariant**: a helper is never started.

use std::sync::Arc;

use api_compat::ApiVersion;
use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::internal_objects::is_for_files;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use api_compat::protocol::query::Query;
use flotilla_engine::{Error, Host};
use flotilla_model::ContainerId;
use flotilla_transport::{Body, empty};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::containers::engine_create::created;
use crate::images::transfer::refusal;

/// A helper on its node. Dropping it removes nothing, and its requests have no timeouts of their own.
#[derive(Debug, Clone)]
pub(crate) struct HelperContainer {
    pub(crate) host: Arc<Host>,
    pub(crate) id: ContainerId,
}

/// A helper in an engine's list.
#[derive(Debug)]
pub(crate) struct ListedHelper {
    pub(crate) id: String,
    pub(crate) image: String,
    /// The value of [`labels::HELPER`].
    pub(crate) label: String,
}

/// The size of an upload, which decides how it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UploadSize {
    /// It uses a connection from the pool.
    Small,
    /// It gets a connection of its own.
    Large,
}

impl HelperContainer {
    /// Creates a helper from an image that the node has. `host_config` has its mounts.
    pub(crate) async fn create(
        host: &Arc<Host>,
        image: &str,
        label: &str,
        mut host_config: Value,
    ) -> Result<Self, Error> {
        host_config["NetworkMode"] = json!("none");
        let body = json!({"Image": image, "Cmd": ["-"], "Labels": {labels::HELPER: label}, "HostConfig": host_config});
        let reply = host.create_container(None, body.to_string().into()).await?;
        let id = created(&reply.error_for_status(&host.info.name)?);
        let id = id.ok_or_else(|| {
            host.client
                .invalid_response("its create response has no container ID")
        })?;
        Ok(Self {
            host: Arc::clone(host),
            id,
        })
    }

    /// Lists the helpers on a node, or only those with this label. That includes the containers that run a program on files.
    pub(crate) async fn list(host: &Host, label: Option<&str>) -> Result<Vec<ListedHelper>, Error> {
        let filter = label.map(|label| format!("{}={label}", labels::HELPER));
        let body = host
            .list_containers(Some(filter.as_deref().unwrap_or(labels::HELPER)))
            .await?;
        let items = View::parse(&body).map_err(|why| host.client.invalid_response(why))?;
        let helpers = items.elements().filter(|item| is_for_files(*item));
        let helpers = helpers.map(ItemFields::of).map(|fields| ListedHelper {
            id: fields.id.to_string(),
            image: fields.image_id.to_string(),
            label: fields.label(labels::HELPER).unwrap_or_default().to_owned(),
        });
        Ok(helpers.collect())
    }

    /// Begins to read a path as a tar archive.
    pub(crate) async fn download(&self, path: &str) -> Result<Incoming, Error> {
        let target = self.archive_target(path);
        let reply = self
            .host
            .send(ApiVersion::MAX, &target, Request::new(empty()))
            .await?;
        Ok(self.succeeded(reply).await?.into_body())
    }

    /// Extracts a tar archive into a directory.
    pub(crate) async fn upload(
        &self,
        directory: &str,
        archive: Body,
        size: UploadSize,
    ) -> Result<(), Error> {
        let mut request = Request::new(archive);
        *request.method_mut() = Method::PUT;
        let tar = HeaderValue::from_static("application/x-tar");
        request.headers_mut().insert(CONTENT_TYPE, tar);
        let target = self.archive_target(directory);
        let reply = match size {
            UploadSize::Small => self.host.send(ApiVersion::MAX, &target, request).await?,
            UploadSize::Large => {
                self.host
                    .send_large(ApiVersion::MAX, &target, request)
                    .await?
            }
        };
        self.succeeded(reply).await.map(drop)
    }

    fn archive_target(&self, path: &str) -> String {
        let mut query = Query::default();
        query.set("path", path);
        format!("/containers/{}/archive?{}", self.id, query.encode())
    }

    async fn succeeded(&self, reply: Response<Incoming>) -> Result<Response<Incoming>, Error> {
        match reply.status() {
            StatusCode::OK => Ok(reply),
            status => Err(Error::Refused {
                node: self.host.info.name.clone(),
                status,
                message: refusal(reply).await,
            }),
        }
    }
}

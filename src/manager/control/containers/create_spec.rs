//! Create specs: stored create requests, used to recreate a container on another node.
//!
//! A create spec contains the client's original request body. It is stored as an encrypted blob.
//!
//! **Invariant**: the body round-trips unchanged, including unknown fields.

use std::collections::BTreeSet;

use api_compat::ApiVersion;
use api_compat::containers::recreate::{create_body, update_body, without_networks};
use api_compat::extensions::labels;
use api_compat::json::view::{Malformed, View};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use bytes::Bytes;
use flotilla_model::RequestId;
use flotilla_model::encryption::DecryptionError;
use flotilla_model::files::without_node_paths;
use flotilla_planner::scheduler::CreateInput;
use flotilla_planner::view::Image;
use raft_store::BlobError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Maximum size of a create spec. A larger one would delay other log writes.
const MAX_BYTES: usize = 4 << 20;
/// The first API version in which a create may name several networks.
pub(crate) const SEVERAL_NETWORKS: ApiVersion = ApiVersion::new(1, 44);

/// A stored create request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateSpec {
    /// The API version of the body.
    pub version: ApiVersion,
    /// The query parameters except the name, which may have changed since.
    pub query: Query,
    /// The body as the client sent it.
    pub body: Bytes,
    /// The ID of the container's image. Its tag may since have moved.
    pub image: Option<String>,
    /// The files that Compose copied into the container before its first start.
    pub copies: Vec<CopiedFiles>,
}

/// An archive that was extracted at a container's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFiles {
    /// The query of the request.
    pub query: String,
    /// The tar archive, as hexadecimal text.
    pub archive: String,
}

/// The reason why an existing create spec cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The blob could not be read from disk.
    #[error(transparent)]
    Disk(#[from] BlobError),
    /// The state refers to a blob that the log does not have.
    #[error(
        "the create spec of request {request} cannot be read: it is not on the disk of the log"
    )]
    Missing {
        /// The placement's request.
        request: RequestId,
    },
    /// The blob is corrupt or was encrypted with another key.
    #[error("failed to decrypt the create spec of request {request}: {why}")]
    Sealed {
        /// The placement's request.
        request: RequestId,
        /// The reason.
        why: DecryptionError,
    },
    /// The decrypted bytes are not a create spec.
    #[error("the create spec of request {request} cannot be read: {why}")]
    Malformed {
        /// The placement's request.
        request: RequestId,
        /// The reason.
        why: DecodeError,
    },
}

/// The reason why bytes are not a create spec.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// They are not the expected JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The API version cannot be parsed.
    #[error("it names no API version")]
    Version,
    /// The query cannot be parsed.
    #[error("{}", .0.message)]
    Query(ApiError),
}

impl From<Error> for crate::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Disk(error @ (BlobError::Late | BlobError::Stopped(_))) => Self::Late(error),
            error => Self::Conflict(error.to_string()),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Written<'a> {
    version: String,
    query: String,
    #[serde(borrow)]
    body: &'a RawValue,
    #[serde(default)]
    image: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    copies: Vec<CopiedFiles>,
}

impl CreateSpec {
    /// Returns the create spec of a new container.
    pub(crate) fn of(input: &CreateInput<'_>, image: Option<&Image>) -> Self {
        Self {
            version: input.version,
            query: input.query.clone(),
            body: Bytes::copy_from_slice(input.body),
            image: image.map(|image| image.id.clone()),
            copies: Vec::new(),
        }
    }

    /// Builds a create spec from an inspect response, updating `before` if present. `hostname` is the engine's host
    /// name.
    pub(crate) fn inspected(
        before: Option<Self>,
        inspect: &[u8],
        hostname: &str,
    ) -> Result<Self, Malformed> {
        let image = View::parse(inspect)?.text_of("Image").into_owned();
        let image = Some(image).filter(|image| !image.is_empty());
        let Some(before) = before else {
            let body = create_body(inspect, hostname)?;
            let all = View::parse(inspect)?.at(&["Config", "Labels"]);
            let reversed = all.and_then(|it| without_node_paths(&body, &it.text_of(labels::FILES)));
            return Ok(Self {
                version: ApiVersion::MAX,
                query: Query::default(),
                body: reversed.unwrap_or(body).into(),
                image,
                copies: Vec::new(),
            });
        };
        let body = update_body(&before.body, inspect)?;
        let endpoints = View::parse(&body)?;
        let endpoints = endpoints.get_folded("NetworkingConfig");
        let endpoints = endpoints.and_then(|all| all.get("EndpointsConfig"));
        let is_in_several = endpoints.is_some_and(|all| all.members().nth(1).is_some());
        Ok(Self {
            version: match is_in_several {
                true => before.version.max(SEVERAL_NETWORKS),
                false => before.version,
            },
            query: before.query,
            body: body.into(),
            image,
            copies: before.copies,
        })
    }

    /// Returns the create spec without networks that the container has left.
    pub(crate) fn without_networks(&self, left: &BTreeSet<String>) -> Result<Self, Malformed> {
        let body = without_networks(&self.body, |name| left.contains(name))?;
        Ok(Self {
            body: body.into(),
            ..self.clone()
        })
    }

    /// Serialises the create spec. Returns `None` if it is too large.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let body = std::str::from_utf8(&self.body).ok()?;
        let written = Written {
            version: self.version.to_string(),
            query: self.query.encode(),
            body: serde_json::from_str(body).ok()?,
            image: self.image.clone(),
            copies: self.copies.clone(),
        };
        let written = serde_json::to_vec(&written).ok()?;
        (written.len() <= MAX_BYTES).then_some(written)
    }

    /// Reads decrypted bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let written: Written<'_> = serde_json::from_slice(bytes)?;
        Ok(Self {
            version: ApiVersion::parse(&written.version).ok_or(DecodeError::Version)?,
            query: Query::parse(&written.query).map_err(DecodeError::Query)?,
            body: Bytes::copy_from_slice(written.body.get().as_bytes()),
            image: written.image,
            copies: written.copies,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_spec_round_trips() {
        let spec = CreateSpec {
            copies: vec![CopiedFiles {
                query: "path=/".to_owned(),
                archive: "00".to_owned(),
            }],
            version: ApiVersion::new(1, 44),
            query: Query::parse("platform=linux%2Famd64").expect("a query"),
            body: Bytes::from_static(br#"{"Image":"x", "Unheard":[1,2]}"#),
            image: Some("sha256:1".to_owned()),
        };
        let plain = spec.encode().expect("is written");
        assert_eq!(CreateSpec::decode(&plain).expect("is read"), spec);
        let body = format!("\"{}\"", "x".repeat(MAX_BYTES)).into();
        assert!(CreateSpec { body, ..spec }.encode().is_none());
    }
}

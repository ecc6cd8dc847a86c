//! Recipes: stored create requests, from which a container can be created on another node when its own is lost.
//!
//! A recipe has the client's own body of the create. It is encrypted and stored beside the log.
//!
//! **Invariant**: a recipe reads back as the client sent it, fields that nobody here knows included.

use std::collections::BTreeSet;

use api_compat::ApiVersion;
use api_compat::json_view::{Malformed, View};
use api_compat::query::Query;
use api_compat::recreate::{create_body, update_body, without_networks};
use bytes::Bytes;
use flotilla_model::RequestId;
use flotilla_model::encryption::Unsealable;
use flotilla_planner::scheduler::CreateOrder;
use flotilla_planner::view::Image;
use raft_store::BlobError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Size limit for a recipe. A larger one would delay the writes beside it.
const MOST_BYTES: usize = 4 << 20;
/// The first API version in which a create may name several networks.
pub(crate) const SEVERAL_NETWORKS: ApiVersion = ApiVersion::new(1, 44);

/// A stored create request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recipe {
    /// The API version of the body.
    pub version: ApiVersion,
    /// The query parameters except the name, which may have changed since.
    pub query: Query,
    /// The body as the client sent it.
    pub body: Bytes,
    /// The id of the container's image. Its name may mean another image since.
    pub image: Option<String>,
}

/// The reason why an existing recipe cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk does not return the recipe.
    #[error(transparent)]
    Disk(#[from] BlobError),
    /// The recipe has another key or is damaged.
    #[error("the recipe of request {request} cannot be opened: {why}")]
    Sealed {
        /// The placement's request.
        request: RequestId,
        /// The reason.
        why: Unsealable,
    },
    /// The decrypted bytes are not a recipe.
    #[error("the recipe of request {request} cannot be read: {why}")]
    InvalidResponse {
        /// The placement's request.
        request: RequestId,
        /// The reason.
        why: String,
    },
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
}

impl Recipe {
    /// The recipe of a new container.
    pub(crate) fn of(order: &CreateOrder<'_>, image: Option<&Image>) -> Self {
        Self {
            version: order.version,
            query: order.query.clone(),
            body: Bytes::copy_from_slice(order.body),
            image: image.map(|image| image.id.clone()),
        }
    }

    /// The recipe of an existing container, from an inspect: the one of before with what was changed since, or a new one.
    /// `hostname` is the name of the engine's machine.
    pub(crate) fn inspected(
        before: Option<Self>,
        inspect: &[u8],
        hostname: &str,
    ) -> Result<Self, Malformed> {
        let image = View::parse(inspect)?.text_of("Image").into_owned();
        let image = Some(image).filter(|image| !image.is_empty());
        let Some(before) = before else {
            return Ok(Self {
                version: ApiVersion::MAX,
                query: Query::default(),
                body: create_body(inspect, hostname)?.into(),
                image,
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
        })
    }

    /// The recipe without networks that the container has left.
    pub(crate) fn without_networks(&self, left: &BTreeSet<String>) -> Result<Self, Malformed> {
        let body = without_networks(&self.body, |name| left.contains(name))?;
        Ok(Self {
            body: body.into(),
            ..self.clone()
        })
    }

    /// The bytes to encrypt and store. `None` if they are too many.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let body = std::str::from_utf8(&self.body).ok()?;
        let written = Written {
            version: self.version.to_string(),
            query: self.query.encode(),
            body: serde_json::from_str(body).ok()?,
            image: self.image.clone(),
        };
        let written = serde_json::to_vec(&written).ok()?;
        (written.len() <= MOST_BYTES).then_some(written)
    }

    /// Reads decrypted bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let written: Written<'_> =
            serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        Ok(Self {
            version: ApiVersion::parse(&written.version).ok_or("it names no API version")?,
            query: Query::parse(&written.query).map_err(|error| error.message)?,
            body: Bytes::copy_from_slice(written.body.get().as_bytes()),
            image: written.image,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipe_reads_back_as_it_was_written() {
        let recipe = Recipe {
            version: ApiVersion::new(1, 44),
            query: Query::parse("platform=linux%2Famd64").expect("a query"),
            body: Bytes::from_static(br#"{"Image":"x", "Unheard":[1,2]}"#),
            image: Some("sha256:1".to_owned()),
        };
        let plain = recipe.encode().expect("is written");
        assert_eq!(Recipe::decode(&plain), Ok(recipe.clone()));
        let body = format!("\"{}\"", "x".repeat(MOST_BYTES)).into();
        assert!(Recipe { body, ..recipe }.encode().is_none());
    }
}

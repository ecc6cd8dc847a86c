//! Resolves a tag to a digest before a pull, so that nodes that pull at different times get the same image.
//!
//! **Invariant**: this is best effort. If it fails, each node resolves the tag itself.

use std::time::Duration;

use api_compat::images::reference::ImageRef;
use api_compat::json::view::View;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::{Platform, TeamName};
use flotilla_transport::empty;
use http::header::HeaderName;
use http::{HeaderValue, Method, Request};
use http_body_util::{BodyExt as _, Limited};

use super::resolution;
use super::tag::TAG_TIMEOUT;
use crate::Proxy;
use crate::forward::{nodes, with_query};

/// Timeout for the registry lookup, which bounds the added delay.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the registry's response.
const RESPONSE_MAX_BYTES: usize = 1 << 20;
/// Header with the client's registry credentials.
pub(super) const REGISTRY_AUTH: HeaderName = HeaderName::from_static("x-registry-auth");

/// A tag as its registry describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InRegistry {
    name: ImageRef,
    /// The digest of its manifest.
    pub(crate) digest: String,
    /// The image's platforms. Empty if the registry does not name them.
    pub(super) platforms: Vec<Platform>,
}

/// Pins a node's pull to the same digest as the first node's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Follow {
    repository: String,
    tag: String,
    digest: String,
    /// The request target that pulls by digest.
    pub(super) by_digest: String,
}

/// Resolves the tag in its registry through one node. Returns `None` if the name is not a tag or the lookup fails.
pub(crate) async fn in_registry(
    proxy: &Proxy,
    query: &Query,
    version: ApiVersion,
    owner: Option<TeamName>,
    auth: Option<HeaderValue>,
) -> Option<InRegistry> {
    let name = resolution::joined(query.text("fromImage"), query.text("tag"));
    // Without a tag, all tags are pulled.
    let name = ImageRef::parse(&name)
        .ok()
        .filter(|name| name.tag.is_some() && name.digest.is_none())?;
    let host = nodes::order_by_health(nodes::trusted_by(proxy, owner.as_ref(), nodes::up(proxy)))
        .into_iter()
        .next()?;
    let target = Operation::DistributionInspect.target(&[&name.familiar()]);
    let mut request = Request::new(empty());
    *request.method_mut() = Method::GET;
    if let Some(auth) = auth {
        request.headers_mut().insert(REGISTRY_AUTH, auth);
    }
    let response = async {
        let reply = host.send(version, &target, request).await.ok()?;
        let body = reply.status().is_success().then(|| reply.into_body())?;
        let body = Limited::new(body, RESPONSE_MAX_BYTES)
            .collect()
            .await
            .ok()?;
        InRegistry::read(name, &body.to_bytes())
    };
    tokio::time::timeout(TIMEOUT, response).await.ok()?
}

impl InRegistry {
    fn read(name: ImageRef, body: &[u8]) -> Option<Self> {
        let view = View::parse(body).ok()?;
        let digest = view.get("Descriptor")?.text_of("digest").into_owned();
        let platforms = view.get("Platforms");
        let platforms = platforms.into_iter().flat_map(|all| all.elements());
        let platform = |platform: View<'_>| Platform {
            os: platform.text_of("os").into_owned(),
            arch: platform.text_of("architecture").into_owned(),
        };
        Some(Self {
            name,
            digest,
            platforms: platforms
                .map(platform)
                .filter(|platform| !platform.os.is_empty() && !platform.arch.is_empty())
                .collect(),
        })
    }

    /// Prepares the requests for the other nodes, when the first one pulls by `query`.
    pub(super) fn follow(self, query: &Query) -> Option<Follow> {
        let repository = self.name.familiar_name();
        let mut query = query.clone();
        query.set("fromImage", &repository);
        query.set("tag", &self.digest);
        Some(Follow {
            repository,
            tag: self.name.tag?,
            digest: self.digest,
            by_digest: with_query(Operation::ImageCreate.target(&[]), &query.encode()),
        })
    }
}

impl Follow {
    /// Returns the pull request for another node, when the first one gets `by_tag`. With containerd's image store that
    /// is the tag as well: there a digest is a name like any other, and an image pulled by digest would never be
    /// dangling and never pruned.
    pub(super) fn target(&self, host: &Host, by_tag: &str) -> String {
        if host.facts().images_in_containerd {
            by_tag.to_owned()
        } else {
            self.by_digest.clone()
        }
    }

    /// Returns true if the node has the digest under the tag.
    pub(super) fn is_done(&self, host: &Host) -> bool {
        let images = host.images();
        let there = images.named(&resolution::joined(&self.repository, &self.tag));
        let digest = resolution::joined(&self.repository, &self.digest);
        there.is_some_and(|image| image.digests.contains(&digest))
    }

    /// Gives the image that was pulled by digest its tag.
    pub(super) async fn tag_on(&self, host: &Host) -> Result<(), flotilla_engine::Error> {
        let mut query = Query::default();
        query.set("repo", &self.repository);
        query.set("tag", &self.tag);
        let name = resolution::joined(&self.repository, &self.digest);
        let target = with_query(Operation::ImageTag.target(&[&name]), &query.encode());
        let tagged = host.call_checked(EngineCall::post(target, None));
        host.within(TAG_TIMEOUT, tagged).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ImageRef {
        ImageRef::parse(text).expect(text)
    }

    #[test]
    fn pull_by_digest_keeps_the_other_parameters() {
        let body = r#"{"Descriptor":{"mediaType":"m","digest":"sha256:aa","size":1},
            "Platforms":[{"architecture":"amd64","os":"linux"},{"architecture":"arm64","os":"linux","variant":"v8"},{}]}"#;
        let found = InRegistry::read(name("host:5000/some/it:1"), body.as_bytes()).expect("parses");
        let platforms: Vec<_> = found.platforms.iter().map(ToString::to_string).collect();
        assert_eq!(platforms, ["linux/amd64", "linux/arm64"]);
        let query =
            Query::parse("fromImage=host%3A5000%2Fsome%2Fit&tag=1&platform=linux").expect("parses");
        let follow = found.follow(&query).expect("a tag");
        let by_digest =
            "/images/create?fromImage=host%3A5000%2Fsome%2Fit&tag=sha256%3Aaa&platform=linux";
        assert_eq!(
            follow,
            Follow {
                repository: "host:5000/some/it".to_owned(),
                tag: "1".to_owned(),
                digest: "sha256:aa".to_owned(),
                by_digest: by_digest.to_owned(),
            }
        );
    }

    #[test]
    fn response_without_a_digest_is_ignored() {
        for body in ["", "{}", r#"{"message":"no"}"#, "[]"] {
            assert_eq!(
                InRegistry::read(name("it:1"), body.as_bytes()),
                None,
                "{body}"
            );
        }
    }
}

//! `GET /distribution/{name}/json`, served from an engine's image inspect response. Needs containerd's image store.
//!
//! Source: moby 28.5.2 `daemon/server/router/distribution` and `daemon/containerd/image_inspect.go` (`Descriptor` since
//! API 1.48). Docker's own image store keeps only the digest of a manifest, so its inspect response has no
//! `Descriptor`.
//!
//! **Invariant**: no response is built unless the digest, media type and size are known.

use crate::json::edit::quote;
use crate::json::view::View;

/// A distribution inspect response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DistributionInspect {
    /// The digest that the name refers to.
    pub digest: String,
    /// The body of the response.
    pub body: String,
}

/// Builds the response from `GET /images/{name}/json?manifests=1`.
pub fn of_image(image: View<'_>) -> Option<DistributionInspect> {
    let descriptor = image.get("Descriptor")?;
    let media_type = descriptor.text_of("mediaType");
    let digest = descriptor.text_of("digest");
    let size = descriptor.int_of("size");
    if media_type.is_empty() || digest.is_empty() || size <= 0 {
        return None;
    }
    let manifests = image.get("Manifests").into_iter();
    let manifests = manifests.flat_map(|all| all.elements());
    let platforms = manifests.filter_map(|manifest| manifest.at(&["ImageData", "Platform"]));
    let mut platforms: Vec<_> = platforms.map(|platform| platform.as_json()).collect();
    let own = platform(image);
    if platforms.is_empty() {
        platforms.extend(own.as_deref());
    }
    let body = format!(
        "{{\"Descriptor\":{{\"mediaType\":{},\"digest\":{},\"size\":{size}}},\"Platforms\":[{}]}}\n",
        quote(&media_type),
        quote(&digest),
        platforms.join(",")
    );
    Some(DistributionInspect {
        digest: digest.into_owned(),
        body,
    })
}

/// Returns the registry digest in an engine's response.
pub fn digest(response: View<'_>) -> Option<String> {
    let descriptor = response.get("Descriptor")?;
    Some(descriptor.text_of("digest").into_owned())
}

/// Returns the operating system and architecture of each platform in a response.
pub fn platforms(response: View<'_>) -> Vec<(String, String)> {
    let all = response.get("Platforms").into_iter();
    let all = all.flat_map(|all| all.elements());
    let pairs = all.map(|one| (one.text_of("os"), one.text_of("architecture")));
    pairs
        .filter(|(os, arch)| !os.is_empty() && !arch.is_empty())
        .map(|(os, arch)| (os.into_owned(), arch.into_owned()))
        .collect()
}

/// Returns the platform of an image whose manifests do not state one.
fn platform(image: View<'_>) -> Option<String> {
    let arch = image.text_of("Architecture");
    let os = image.text_of("Os");
    let known = !arch.is_empty() && !os.is_empty();
    known.then(|| {
        format!(
            "{{\"architecture\":{},\"os\":{}}}",
            quote(&arch),
            quote(&os)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An image inspect of Engine 28.5.2 with containerd's store, shortened.
    const CONTAINERD_INSPECT: &str = r#"{"Id":"sha256:e5","RepoDigests":["it@sha256:e5"],"Architecture":"amd64","Os":"linux",
        "Descriptor":{"mediaType":"application/vnd.oci.image.index.v1+json","digest":"sha256:e5","size":422,
        "annotations":{"io.containerd.image.name":"docker.io/library/it:1"}},
        "Manifests":[{"ID":"sha256:e6","Available":true,"Kind":"image","ImageData":{"Platform":{"architecture":"amd64","os":"linux"}}},
        {"ID":"sha256:e7","Available":false,"Kind":"image","ImageData":{"Platform":{"architecture":"arm","os":"linux","variant":"v7"}}},
        {"ID":"sha256:e8","Available":true,"Kind":"attestation","AttestationData":{"For":"sha256:e6"}}]}"#;

    #[track_caller]
    fn check(image: &str, expected: Option<&str>) {
        let image = View::parse(image.as_bytes()).expect("JSON");
        let found = of_image(image).map(|described| described.body);
        assert_eq!(found.as_deref().map(str::trim_end), expected);
    }

    #[test]
    fn containerd_inspect_yields_a_registry_response() {
        check(
            CONTAINERD_INSPECT,
            Some(concat!(
                r#"{"Descriptor":{"mediaType":"application/vnd.oci.image.index.v1+json","digest":"sha256:e5","size":422},"#,
                r#""Platforms":[{"architecture":"amd64","os":"linux"},{"architecture":"arm","os":"linux","variant":"v7"}]}"#
            )),
        );
        check(
            r#"{"Architecture":"arm64","Os":"linux","Descriptor":{"mediaType":"m","digest":"sha256:e5","size":1}}"#,
            Some(
                r#"{"Descriptor":{"mediaType":"m","digest":"sha256:e5","size":1},"Platforms":[{"architecture":"arm64","os":"linux"}]}"#,
            ),
        );
    }

    #[test]
    fn reads_digest_and_platforms() {
        let response = r#"{"Descriptor":{"digest":"sha256:aa"},
            "Platforms":[{"architecture":"arm64","os":"linux","variant":"v8"},{"os":"linux"},{}]}"#;
        let response = View::parse(response.as_bytes()).expect("JSON");
        assert_eq!(digest(response).as_deref(), Some("sha256:aa"));
        let arm = ("linux".to_owned(), "arm64".to_owned());
        assert_eq!(platforms(response), [arm]);
        let rejection = View::parse(br#"{"message":"no"}"#).expect("JSON");
        assert_eq!(
            (digest(rejection), platforms(rejection)),
            (None, Vec::new())
        );
    }

    #[test]
    fn inspect_without_full_descriptor_yields_none() {
        check(
            r#"{"Id":"sha256:1f","RepoDigests":["it@sha256:b9"],"Architecture":"amd64","Os":"linux"}"#,
            None,
        );
        check(
            r#"{"Descriptor":{"mediaType":"m","digest":"sha256:e5"}}"#,
            None,
        );
        check(r#"{"Descriptor":null}"#, None);
    }
}

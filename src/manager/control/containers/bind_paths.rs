//! Checks that a node has the paths that a container binds.
//!
//! If a bound path does not exist, an engine creates an empty directory. On a single machine, the user notices that
//! at once. In a cluster, the path most likely exists only on the client's machine, and the container would run with
//! an empty directory. Docker's API has no operation to look for a path. But for a create, an engine first checks the
//! mounts, which must exist if they are given as `Mounts`, and only then looks for the image. So the manager sends a
//! create with these mounts and an image that cannot exist. The error shows which of the two is missing.
//!
//! **Invariant**: this request never creates a container, since no engine has an image whose ID is all zeros.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error_text::ErrorText;
use bytes::Bytes;
use flotilla_engine::{EngineReply, Host};
use flotilla_model::NodeName;
use flotilla_planner::files::sources::Survey;
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;

use crate::Error;

/// Timeout for one path in a survey.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of nodes that are asked at a time.
const SURVEY_CONCURRENCY: usize = 64;

/// Asks these nodes for each path.
pub(super) async fn survey(hosts: Vec<Arc<Host>>, paths: &BTreeSet<String>) -> Survey {
    let asking: Vec<_> = hosts
        .iter()
        .map(|host| async move { (host, paths_on(host, paths).await) })
        .collect();
    let mut responses = stream::iter(asking).buffered(SURVEY_CONCURRENCY);
    let mut survey = Survey::default();
    while let Some((host, found)) = responses.next().await {
        let name = host.info.name.to_string();
        survey
            .unreachable
            .extend(found.is_none().then(|| name.clone()));
        for path in found.into_iter().flatten() {
            survey
                .holders
                .entry(path)
                .or_default()
                .insert(host.info.id, name.clone());
        }
    }
    survey
}

/// Returns the paths that a node has, or `None` if it does not say.
async fn paths_on(host: &Host, paths: &BTreeSet<String>) -> Option<Vec<String>> {
    let mut found = Vec::new();
    for path in paths {
        let response = host
            .within(SURVEY_TIMEOUT, path_probe(host, &[path.into()]))
            .await
            .ok();
        let response = response.filter(|it| it.status.is_client_error())?;
        // An engine without root, or a path below a file, gives other errors than a missing path.
        let is_unusable = response.status == StatusCode::BAD_REQUEST
            && ErrorText::InvalidMount.is_in(&response.message());
        found.extend((!is_unusable).then(|| path.clone()));
    }
    Some(found)
}

/// Probes a node for these paths. [`check_path_probe`] interprets the response.
pub(crate) async fn path_probe(
    host: &Host,
    paths: &[Cow<'_, str>],
) -> Result<EngineReply, flotilla_engine::Error> {
    host.create_container(None, Bytes::from(body(paths))).await
}

/// Fails if the probe's response reports a missing path. Any other error recurs when the real container is created.
pub(crate) fn check_path_probe(response: &EngineReply, node: &NodeName) -> Result<(), Error> {
    let message = response.message();
    if response.status == StatusCode::BAD_REQUEST && ErrorText::MissingBindSource.is_in(&message) {
        let node = node.clone();
        return Err(Error::NoSuchPath { message, node });
    }
    Ok(())
}

/// Returns the body of the create that cannot succeed.
fn body(paths: &[Cow<'_, str>]) -> Vec<u8> {
    let mounts: Vec<_> = paths
        .iter()
        .enumerate()
        .map(|(number, path)| {
            serde_json::json!({"Type": "bind", "Source": path, "Target": format!("/{number}"), "ReadOnly": true})
        })
        .collect();
    let body = serde_json::json!({
        "Image": format!("sha256:{}", "0".repeat(64)),
        "Cmd": ["true"],
        "HostConfig": {"Mounts": mounts},
    });
    body.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_compat::containers::create::Body;

    #[test]
    fn probe_requires_every_path_to_exist() {
        let probe = body(&["/a \"b\"".into(), "/c".into()]);
        let body = Body::parse(&probe).expect("a body");
        let read = body.read().expect("reads");
        assert_eq!(read.host_paths, ["/a \"b\"", "/c"]);
        assert_eq!(read.image, format!("sha256:{}", "0".repeat(64)));
        assert!(!String::from_utf8_lossy(&probe).contains("CreateMountpoint"));
    }

    #[test]
    fn only_a_missing_path_counts() {
        let check = |status: StatusCode, message: &str, expected: bool| {
            let refusal = api_compat::protocol::error::ApiError {
                status,
                message: message.to_owned(),
            };
            let response = EngineReply::refusal(&refusal);
            let node = "host1".parse().expect("a name");
            assert_eq!(
                check_path_probe(&response, &node).is_err(),
                expected,
                "{message}"
            );
        };
        let missing = "invalid mount config for type \"bind\": bind source path does not exist: /x";
        check(StatusCode::BAD_REQUEST, missing, true);
        check(StatusCode::NOT_FOUND, "No such image: sha256:0", false);
        check(StatusCode::BAD_REQUEST, "invalid reference format", false);
    }
}

//! Creates containers that bind the client's files, as `flotilla connect` would serve them.
//!
//! The client has two directories. Each has one file, whose name and text are its version.

use bytes::Bytes;
use flotilla_model::admin_api::{FILES, UPLOADS};
use flotilla_model::files::{
    Challenge, Content, Delta, Description, Entry, Hasher, MAX_ROUNDS, Manifest, Need, Report,
    Source, SourceKind, Version,
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Client, Reply};

/// The client's directories: one to bind read-only, and one to bind writable.
pub(crate) const PATHS: [&str; 2] = ["/home/p/conf", "/home/p/data"];

impl Client {
    /// Replaces a container by one with this version of the files, and starts it. Returns `None` if a request fails.
    pub(crate) async fn deploy_with_files(
        &self,
        name: &str,
        body: &Value,
        version: &str,
    ) -> Option<()> {
        let removal = format!("/containers/{name}?force=1");
        self.send(Method::DELETE, &removal, Value::Null).await;
        let create = format!("/containers/create?name={name}");
        let mut report = Report::default();
        for _ in 0..MAX_ROUNDS {
            let response = self
                .send_bytes(
                    Method::POST,
                    &create,
                    body.to_string().into(),
                    Some(&report),
                )
                .await;
            self.world.steps.note(format!(
                "{}: create {name}: {:.200}",
                self.name,
                response.summary()
            ));
            match response {
                response if response.is(201) => {
                    let start = format!("/containers/{}/start", response.created_id()?);
                    let started = self.send(Method::POST, &start, Value::Null).await;
                    return started.is(204).then_some(());
                }
                Reply::Received(_, error) => {
                    self.respond(Challenge::from_error(&error)?, version, &mut report)
                        .await?;
                }
                Reply::NoManager | Reply::Broken => return None,
            }
        }
        None
    }

    /// Returns the number of paths whose uploads the cluster stores.
    pub(crate) async fn stored_files(&self) -> Option<usize> {
        let Reply::Received(StatusCode::OK, body) =
            self.send(Method::GET, FILES, Value::Null).await
        else {
            return None;
        };
        Some(serde_json::from_slice::<Vec<Value>>(&body).ok()?.len())
    }

    async fn respond(
        &self,
        challenge: Challenge,
        version: &str,
        report: &mut Report,
    ) -> Option<()> {
        let Need::Content { upload, .. } = challenge.need else {
            let sources = PATHS.map(|path| {
                (
                    path.to_owned(),
                    Source {
                        kind: SourceKind::Directory,
                        is_linked: false,
                    },
                )
            });
            report.description = Some(Description {
                sources: sources.into(),
                ..Description::default()
            });
            return Some(());
        };
        let entry = |path: &str, content| Entry {
            path: path.to_owned(),
            mode: 0o755,
            owner: (0, 0),
            modified: 0,
            content,
        };
        let entries = vec![
            entry("", Content::Directory),
            entry(
                version,
                Content::File(version.len() as u64, Hasher::of(version)),
            ),
        ];
        let manifest = Manifest::try_from(entries.clone()).ok()?;
        let id = manifest.id(challenge.salt);
        for wanted in upload {
            let delta = Delta {
                source: wanted.source.clone(),
                base: None,
                node: None,
                removed: [].into(),
                changed: entries.clone(),
            };
            let head = json!(delta).to_string();
            let body = Bytes::from(
                [
                    &(head.len() as u64).to_be_bytes(),
                    head.as_bytes(),
                    version.as_bytes(),
                ]
                .concat(),
            );
            self.send_bytes(Method::PUT, &format!("{UPLOADS}/{id}"), body, None)
                .await
                .is(204)
                .then_some(())?;
            report.uploads.insert(
                wanted.source,
                Version {
                    id,
                    totals: manifest.totals(),
                    stamp: None,
                },
            );
        }
        Some(())
    }
}

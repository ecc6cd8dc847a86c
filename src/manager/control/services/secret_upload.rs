//! Uploads the secrets and configs of a task, and starts its container with them.
//!
//! They are in a volume in the memory of the task's host. Its engine keeps that only as long as something mounts it: a container
//! that runs, or an upload while it lasts.
//!
//! | step | what keeps the volume |
//! | --- | --- |
//! | Two helpers are created: containers that mount the volume and are never started | nothing |
//! | The files are uploaded into one of them, but not the end of the archive | the upload |
//! | Once the other one shows all files, the container starts | the upload, then the container too |
//! | The archive ends, and the helpers are removed | the container |
//!
//! The container itself is not queried for its files: an engine that finds one missing may keep the others mounted
//! forever.
//!
//! **Invariant**: no file is ever on a disk. If a step fails or the manager dies, the container has not started, and any leader
//! begins with the first step again.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use api_compat::json::view::View;
use api_compat::protocol::error_text::ErrorText;
use api_compat::swarm::{task_archive, task_files};
use bytes::Bytes;
use flotilla_engine::{EngineReply, Error, Host, Removal, StartOutcome};
use flotilla_model::{ContainerId, TaskId};
use flotilla_transport::{Body, BoxError};
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use jiff::Timestamp;
use tokio::sync::oneshot;

use crate::helper_container::{HelperContainer, UploadSize};

/// The volume's mount point in a helper.
const IN_HELPER: &str = "/flotilla-files";
/// Timeout for a container to have its files.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the engine is asked whether the last file has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for the end of an upload, and for each removal.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How far the files are backdated, in seconds. This distinguishes a complete file from one that is being written.
const AGE: u64 = 60;

/// The files of one task.
pub(crate) struct Upload {
    pub(crate) task: TaskId,
    /// The archive without its end-of-archive marker.
    pub(crate) archive: Bytes,
    /// The path of the last file in the volume.
    pub(crate) last: String,
    /// The time of the files' last change, in seconds since 1970.
    pub(crate) modified: u64,
}

/// The arguments for creating the helpers of one task.
struct HelperSpec {
    image: String,
    label: String,
    host_config: serde_json::Value,
}

impl HelperSpec {
    async fn create(&self, host: &Arc<Host>) -> Result<HelperContainer, Error> {
        HelperContainer::create(host, &self.image, &self.label, self.host_config.clone()).await
    }
}

/// An upload that stays open until it is released.
type Sending = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

impl Upload {
    /// Returns the modification time for files uploaded now.
    pub(crate) fn modified(now: Timestamp) -> u64 {
        u64::try_from(now.as_second())
            .unwrap_or_default()
            .saturating_sub(AGE)
    }

    /// Starts a container once it has the files. `start` asks the engine to do so.
    pub(crate) async fn start(
        self,
        host: &Arc<Host>,
        container: ContainerId,
        start: impl Future<Output = Result<StartOutcome, Error>>,
        cluster: &str,
    ) -> Result<StartOutcome, Error> {
        let spec = self.helper_spec(host, container, cluster).await?;
        let (written, read) = tokio::try_join!(spec.create(host), spec.create(host))?;
        let (hold, mut sending) = send(written.clone(), self.archive.clone());
        let starting = async {
            self.until_uploaded(host, read.id).await?;
            start.await
        };
        let (started, is_sent) = tokio::select! {
            biased;
            sent = &mut sending => (Err(sent.err().unwrap_or_else(|| interrupted(host))), true),
            started = starting => (started, false),
        };
        flotilla_runtime::spawn::spawn_detached(tracing::debug_span!("files"), async move {
            drop(hold);
            if !is_sent {
                let _ = tokio::time::timeout(TIMEOUT, sending).await;
            }
            for helper in [written, read] {
                remove_helper(helper).await;
            }
        });
        match started {
            Ok(outcome) if lacks_files(&outcome) => Err(interrupted(host)),
            started => started,
        }
    }

    /// Replaces the files of a running container, which keeps the volume mounted.
    pub(crate) async fn replace(
        self,
        host: &Arc<Host>,
        container: ContainerId,
        cluster: &str,
    ) -> Result<(), Error> {
        let spec = self.helper_spec(host, container, cluster).await?;
        let helper = spec.create(host).await?;
        let (hold, sending) = send(helper.clone(), self.archive);
        drop(hold);
        let sent = sending.await;
        remove_helper(helper).await;
        sent
    }

    /// Describes a helper for the task. It uses the task's image, which the node already has.
    async fn helper_spec(
        &self,
        host: &Host,
        container: ContainerId,
        cluster: &str,
    ) -> Result<HelperSpec, Error> {
        let inspect = host.inspect_container(&container).await?;
        let inspect = View::parse(&inspect).map_err(|why| host.client.invalid_response(why))?;
        // The engine would otherwise create and populate anonymous volumes for these paths.
        let volumes = inspect.at(&["Config", "Volumes"]);
        let volumes = volumes.into_iter().flat_map(|all| all.members());
        let covered = volumes.map(|volume| (volume.key.into_owned(), String::new().into()));
        let volume = task_files::volume_of(&self.task.to_string());
        Ok(HelperSpec {
            image: inspect.text_of("Image").into_owned(),
            label: self.task.to_string(),
            host_config: serde_json::json!({
                "Mounts": [task_files::volume_mount(&volume, IN_HELPER, cluster)],
                "Tmpfs": covered.collect::<serde_json::Map<_, _>>(),
            }),
        })
    }

    /// Waits until a helper has all files.
    async fn until_uploaded(&self, host: &Host, helper: ContainerId) -> Result<(), Error> {
        let path = format!("{IN_HELPER}/{}", self.last);
        let arriving = async {
            while !self.is_complete(&host.stat_path(&helper, &path).await?) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        host.within(UPLOAD_TIMEOUT, arriving).await
    }

    /// Returns true if the last file's stat shows that it is complete. The engine sets timestamps last.
    fn is_complete(&self, reply: &EngineReply) -> bool {
        let stat = reply.headers.get(task_archive::STAT);
        let changed = stat.and_then(|stat| task_archive::changed_at(stat.as_bytes()));
        changed == Some(self.modified)
    }
}

/// Uploads an archive into a helper. The upload ends once the first value is dropped.
fn send(helper: HelperContainer, archive: Bytes) -> (oneshot::Sender<()>, Sending) {
    let (hold, held) = oneshot::channel::<()>();
    let end = stream::once(async move {
        // The sender is only ever dropped, so an error is expected.
        let _ = held.await;
        Bytes::from_static(&task_archive::END)
    });
    let parts = stream::iter([archive]).chain(end);
    let parts = parts.map(|part| Ok::<_, BoxError>(Frame::data(part)));
    let body: Body = StreamBody::new(parts).boxed_unsync();
    let sending = async move { helper.upload(IN_HELPER, body, UploadSize::Small).await };
    (hold, Box::pin(sending))
}

/// Returns true if the engine did not start a container because its files were gone: the upload was interrupted.
fn lacks_files(outcome: &StartOutcome) -> bool {
    matches!(outcome, StartOutcome::Refused(error)
        if error.status == StatusCode::NOT_FOUND && ErrorText::MissingSubpath.is_in(&error.message))
}

/// Returns the error for an upload that has ended too early. The start is tried again.
fn interrupted(host: &Host) -> Error {
    Error::Unreachable {
        node: host.info.name.clone(),
        source: std::io::Error::other("the upload of secrets and configs broke off"),
    }
}

/// Removes the volume of a task, and the helpers that a manager has left.
pub(crate) async fn remove_files(host: &Host, task: TaskId) -> Result<(), Error> {
    for helper in HelperContainer::list(host, Some(&task.to_string())).await? {
        let removal = host.remove_container(&helper.id, Removal::ForceWithVolumes);
        host.within(TIMEOUT, removal).await?;
    }
    let volume = task_files::volume_of(&task.to_string());
    host.within(TIMEOUT, host.remove_volume(&volume)).await
}

async fn remove_helper(helper: HelperContainer) {
    let HelperContainer { host, id: helper } = helper;
    let removal = host.remove_container(&helper, Removal::ForceWithVolumes);
    if let Err(error) = host.within(TIMEOUT, removal).await {
        tracing::debug!(%helper, %error, "a helper stays until its task is removed");
    }
}

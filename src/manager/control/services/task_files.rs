//! Mounts and renders the secrets and configs of a task.
//!
//! **Invariant**: a container is never created or started without its secrets and configs.

use std::sync::Arc;

use api_compat::swarm::container_body::{NodeFacts, TaskContext};
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_archive::{self, Entry};
use api_compat::swarm::task_files::{self, TaskFile};
use api_compat::swarm::task_payloads::{self, Payload};
use flotilla_engine::{Host, StartOutcome};
use flotilla_model::{ContainerId, NodeId, Owner, Placement, Slot, Task, TaskId};
use flotilla_planner::scheduler::{has_files, with_node_facts};
use flotilla_runtime::clock;
use flotilla_state::Cluster;

use super::Services;
use crate::Error;
use crate::services::secret_upload::Upload;

/// A task that has secrets or configs.
pub(crate) struct WithFiles {
    task: Arc<Task>,
    spec: ServiceSpec,
    /// The spec as sent.
    text: String,
}

impl WithFiles {
    /// Returns `None` unless the placement is a task with secrets or configs.
    pub(crate) fn find(cluster: &Cluster, placement: &Placement) -> Option<Self> {
        let Owner::Task { service, task, .. } = &placement.owner else {
            return None;
        };
        let task = cluster.task(*service, *task)?;
        let text = cluster.spec_of(task)?;
        let spec = ServiceSpec::parse(text).ok()?;
        has_files(&spec).then(|| Self {
            task: Arc::clone(task),
            spec,
            text: text.to_owned(),
        })
    }

    pub(crate) fn task(&self) -> TaskId {
        self.task.id
    }

    fn files(&self) -> Vec<TaskFile<'_>> {
        task_files::files(&self.spec.task.container)
    }

    /// Renders the files. `data` holds each file's stored data and whether it is a template.
    fn contents(
        &self,
        node: NodeFacts<'_>,
        data: &[(Vec<u8>, bool)],
    ) -> Result<Vec<Vec<u8>>, Error> {
        let [service_id, task_id] = [self.task.service.to_string(), self.task.id.to_string()];
        let context = TaskContext {
            spec: &self.text,
            ports: &[],
            service_id: &service_id,
            service_name: &self.spec.name,
            task_id: &task_id,
            slot: match self.task.slot {
                Slot::Replica(number) => Some(number),
                Slot::OnNode(_) => None,
            },
            node,
            generic: &Default::default(),
        };
        let payloads = data.iter().map(|(data, is_template)| Payload {
            data,
            is_template: *is_template,
        });
        let contents = task_payloads::contents(&context, &payloads.collect::<Vec<_>>());
        contents.map_err(|rejected| Error::Conflict(rejected.0))
    }
}

impl Services {
    /// Returns the body of a create, with the mounts for a task's secrets and configs.
    pub(crate) fn with_files(
        &self,
        body: Vec<u8>,
        placement: &Placement,
    ) -> Result<Vec<u8>, Error> {
        let Some(known) = WithFiles::find(&self.core.cluster(), placement) else {
            return Ok(body);
        };
        let task = known.task.id.to_string();
        let cluster = self.core.cluster_id().to_string();
        let body = task_files::with_mounts(&body, &known.files(), &task, &cluster);
        body.map_err(|error| Error::Conflict(error.message))
    }

    /// Starts a container. A task's secrets and configs are uploaded first. Its socket links come second, because the
    /// container is not writable before that.
    pub(crate) async fn start_with_files(
        &self,
        cluster: &Cluster,
        placement: &Placement,
        host: &Arc<Host>,
        id: ContainerId,
    ) -> Result<StartOutcome, Error> {
        let starting = async {
            self.link_sockets(cluster, placement, host, id).await?;
            self.containers
                .link_scoped_socket(host, placement, id)
                .await?;
            host.start_container(&id).await
        };
        let Some(known) = WithFiles::find(cluster, placement) else {
            return Ok(starting.await?);
        };
        let upload = self.upload(&known, placement.node, |_| true).await?;
        let cluster = self.core.cluster_id().to_string();
        Ok(upload.start(host, id, starting, &cluster).await?)
    }

    /// Returns the upload of the chosen files of a task.
    pub(super) async fn upload(
        &self,
        known: &WithFiles,
        node: NodeId,
        is_chosen: impl Fn(&TaskFile<'_>) -> bool,
    ) -> Result<Upload, Error> {
        let files = known.files();
        let mut data = Vec::new();
        for file in &files {
            data.push(self.data_of(file).await?);
        }
        let contents = self
            .core
            .view(|view| with_node_facts(view, node, |facts| known.contents(facts, &data)))?;
        let chosen = files
            .iter()
            .zip(&contents)
            .filter(|(file, _)| is_chosen(file));
        let entries = chosen.map(|(file, data)| Entry {
            path: &file.in_volume,
            // Spec validation ensures that these are numeric.
            uid: file.reference.uid.parse().unwrap_or_default(),
            gid: file.reference.gid.parse().unwrap_or_default(),
            mode: file.reference.mode & 0o777,
            data,
        });
        let modified = Upload::modified(clock::now());
        let archive = task_archive::archive(&entries.collect::<Vec<_>>(), modified);
        Ok(Upload {
            task: known.task.id,
            archive: archive.into(),
            last: files
                .last()
                .map_or_else(String::new, |file| file.in_volume.clone()),
            modified,
        })
    }

    /// Returns the stored data of a task's secret or config, and whether it is a template.
    async fn data_of(&self, file: &TaskFile<'_>) -> Result<(Vec<u8>, bool), Error> {
        let reference = file.reference;
        let cluster = self.core.cluster();
        let known = reference.id.parse().ok().and_then(|id| cluster.file(id));
        let kind = if file.is_secret {
            Kind::Secret
        } else {
            Kind::Config
        };
        let known = known.filter(|known| known.kind == kind);
        let known = known.ok_or_else(|| {
            Error::Conflict(format!(
                "{kind} {} was removed: update the service without it",
                reference.name
            ))
        })?;
        Ok((self.core.file_data(known).await?, known.is_template))
    }
}

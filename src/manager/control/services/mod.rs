//! Swarm services: their specs, tasks, secrets and configs.

pub(crate) mod connections;
mod files;
mod images;
mod operations;
mod rotation;
pub(crate) mod secret_upload;
pub(crate) mod sockets;
pub(crate) mod tag_pulls;
mod task_containers;
mod task_files;
mod task_placement;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::{ServiceId, TaskId};
use flotilla_planner::reconcile::Shortage;
use flotilla_runtime::KeyedLock;
use parking_lot::Mutex;

use crate::{Containers, Core, History, Images, LocalIngress, Volumes};

/// Manages services, tasks, secrets and configs.
#[derive(Debug)]
pub struct Services {
    core: Arc<Core>,
    images: Arc<Images>,
    history: Arc<History>,
    volumes: Arc<Volumes>,
    containers: Arc<Containers>,
    pulls: KeyedLock<String>,
    /// Cached reasons why tasks are pending.
    pending_reasons: task_placement::Reasons,
    ingress: Arc<dyn LocalIngress>,
}

/// The services' part of a term.
#[derive(Debug, Default)]
pub(crate) struct ServiceState {
    /// The tasks for which no node had capacity when they were last tried.
    pub(crate) unschedulable: Mutex<BTreeMap<ServiceId, BTreeMap<TaskId, Shortage>>>,
    /// The latest pull of each tag that services use.
    pub(crate) tag_pulls: tag_pulls::TagPulls,
    /// The version of each service in an update whose image has been sent ahead.
    prefetched: Mutex<BTreeMap<ServiceId, u64>>,
}

impl Services {
    pub(crate) fn new(
        core: &Arc<Core>,
        images: &Arc<Images>,
        history: &Arc<History>,
        volumes: &Arc<Volumes>,
        containers: &Arc<Containers>,
        ingress: &Arc<dyn LocalIngress>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            images: Arc::clone(images),
            history: Arc::clone(history),
            volumes: Arc::clone(volumes),
            containers: Arc::clone(containers),
            pulls: KeyedLock::default(),
            pending_reasons: task_placement::Reasons::default(),
            ingress: Arc::clone(ingress),
        })
    }
}

//! Pulls a service's tag again for new tasks, as swarm mode does. If that fails, they run the cluster's copy.
//!
//! One node pulls, and the others get the image from there. A pull serves all tasks that were created before it began. Once the
//! registry has responded, tasks wait for the download. Until then:
//!
//! | task | waits for the registry |
//! | --- | --- |
//! | after a create, update, rollback, scale or job run | up to [`REGISTRY_TIMEOUT`], once for each change of the service |
//! | restarted, rescheduled or added by autoscaling | only during its restart delay |
//!
//! **Invariant**: a registry that does not respond delays no recovery. Nothing here is committed but the tag's new image.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::images::reference::ImageRef;
use flotilla_model::{NodeId, Service, ServiceId};
use flotilla_planner::access::builder::check_implicit_pull;
use flotilla_planner::access::images::is_used_by_others;
use flotilla_planner::scheduler::Waiting;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use raft_store::watch;

use super::Services;
use crate::images::transfer::{Reason, finished, refusal};
use crate::leader::term::Term;
use crate::services::images::{PULL_STALL_TIMEOUT, begin_pull};

/// How long tasks wait for a registry's first response. The pull itself continues.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pull also serves later tasks of the same change. Otherwise each batch of a rolling update would wait for the
/// registry, and each task would repeat a pull that has failed.
const REUSE_WITHIN_CHANGE: SignedDuration = SignedDuration::from_secs(10);
/// How long the result of a pull is remembered at least.
const RESULT_TTL: Duration = Duration::from_secs(3600);

/// The latest pull of each tag. A service with registry credentials has its own.
#[derive(Debug, Default)]
pub(crate) struct TagPulls(Mutex<BTreeMap<(String, Option<ServiceId>), Pull>>);

#[derive(Debug, Clone)]
struct Pull {
    /// The cluster's time when it began.
    began: Timestamp,
    /// The end of the wait for the registry's first response.
    deadline: Instant,
    progress: watch::Receiver<Progress>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Connecting,
    Downloading,
    Pulled,
    Failed,
}

/// A task that needs the image of a tag.
#[derive(Debug, Clone, Copy)]
struct Need {
    created: Timestamp,
    /// The time of the change that asked for the task. `None` if the cluster created it by itself.
    requested: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Use the latest pull.
    Join,
    /// Start a pull, and wait for the registry.
    Start,
    /// Start a pull for the benefit of later tasks: the last one failed.
    StartInBackground,
}

/// Decides what a task needs after the latest pull, which began at the given time.
fn step(need: Need, latest: Option<(Timestamp, Progress)>) -> Step {
    let Some((began, progress)) = latest else {
        return Step::Start;
    };
    match progress {
        _ if need.created <= began => Step::Join,
        _ if need.requested.is_some_and(|requested| began < requested) => Step::Start,
        Progress::Connecting | Progress::Downloading => Step::Join,
        Progress::Pulled | Progress::Failed
            if need.requested.is_some()
                && need.created.duration_since(began) < REUSE_WITHIN_CHANGE =>
        {
            Step::Join
        }
        Progress::Pulled => Step::Start,
        Progress::Failed => Step::StartInBackground,
    }
}

impl Services {
    /// Pulls the image of a task if it is a tag that a node already has, and waits for that as long as the task may.
    pub(super) async fn refresh_tag(self: &Arc<Self>, term: &Term, waiting: &Waiting) {
        let service = &waiting.service;
        let task = &waiting.task;
        let Some(image) = self.images.find(&waiting.spec.task.container.image) else {
            return;
        };
        let Some(tag) = &image.tag else {
            return;
        };
        let is_shared = |team| self.core.view(|view| is_used_by_others(view, team, tag));
        let cluster = term.log.expected();
        if waiting.team.as_deref().is_some_and(is_shared)
            || check_implicit_pull(&cluster, tag).is_err()
        {
            return;
        }
        let changed = service.job_began.unwrap_or(service.updated_at);
        let need = Need {
            created: task.created_at,
            requested: (!waiting.is_automatic(&cluster)).then(|| changed.max(service.updated_at)),
        };
        let owner = service.spec.registry_auth.as_ref().map(|_| service.id);
        let began = cluster.now().max(task.created_at);
        let mut pull = term
            .services
            .tag_pulls
            .for_task((tag.clone(), owner), need, began, || {
                self.spawn_pull(Arc::clone(service), tag.clone(), image.holders.clone())
            });
        let mut timeout = pull.deadline.saturating_duration_since(clock::instant());
        if need.requested.is_none() {
            let delay = task.not_before.map(|at| at.duration_since(clock::now()));
            let delay = delay.and_then(|delay| Duration::try_from(delay).ok());
            timeout = timeout.min(delay.unwrap_or_default());
        }
        let responded = pull.progress.wait_for(|now| *now != Progress::Connecting);
        if tokio::time::timeout(timeout, responded).await.is_ok() {
            // An error means that the pull has ended too.
            let _ = pull
                .progress
                .wait_for(|now| *now != Progress::Downloading)
                .await;
        }
    }

    fn spawn_pull(
        self: &Arc<Self>,
        service: Arc<Service>,
        tag: String,
        holders: Vec<NodeId>,
    ) -> watch::Receiver<Progress> {
        let progress = watch::Sender::new(Progress::Connecting);
        let receiver = progress.subscribe();
        let this = Arc::clone(self);
        let span = tracing::info_span!(parent: None, "pull", tag);
        spawn_detached(span, async move {
            let pulled = this.pull_tag(&service, &tag, &holders, &progress).await;
            if let Err(reason) = &pulled {
                tracing::info!(
                    service = service.name,
                    reason = reason.to_string(),
                    "pull failed; using the cluster's copy of the image"
                );
            }
            progress.send_replace(pulled.map_or(Progress::Failed, |()| Progress::Pulled));
        });
        receiver
    }

    /// Pulls on a node that has the image if possible, since that one needs only the layers that have changed.
    async fn pull_tag(
        &self,
        service: &Service,
        tag: &str,
        holders: &[NodeId],
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Reason> {
        let name = ImageRef::parse(tag).map_err(|error| Reason::permanent(error.to_string()))?;
        let auth = self.registry_auth(service);
        let mut reason = Reason::permanent("no node is available");
        for host in self.pulling_hosts(service, holders) {
            match begin_pull(&host, name.clone(), auth.as_deref()).await {
                Ok(reply) if reply.status().is_success() => {
                    progress.send_replace(Progress::Downloading);
                    finished(reply, &host, PULL_STALL_TIMEOUT).await?;
                    self.record_pull(&host, tag).await;
                    return Ok(());
                }
                // The registry lacks the image or denies access, and would tell any other node the same.
                Ok(reply) if reply.status().is_client_error() => {
                    return Err(Reason::permanent(refusal(reply).await));
                }
                Ok(reply) => reason = Reason::permanent(refusal(reply).await),
                Err(why) => reason = why,
            }
        }
        Err(reason)
    }
}

impl TagPulls {
    /// Makes later tasks pull again, because the times of the pulls no longer compare with theirs.
    pub(crate) fn forget_all(&self) {
        self.0.lock().clear();
    }

    /// Returns the pull that serves a task. Calls `start` if that takes a new one.
    fn for_task(
        &self,
        key: (String, Option<ServiceId>),
        need: Need,
        began: Timestamp,
        start: impl FnOnce() -> watch::Receiver<Progress>,
    ) -> Pull {
        let mut pulls = self.0.lock();
        let latest = pulls.get(&key).cloned();
        let seen = latest.as_ref();
        let seen = seen.map(|pull| (pull.began, *pull.progress.borrow()));
        let timeout = match (step(need, seen), latest) {
            (Step::Join, Some(latest)) => return latest,
            (Step::StartInBackground, _) => Duration::ZERO,
            (Step::Start | Step::Join, _) => REGISTRY_TIMEOUT,
        };
        let pull = Pull {
            began,
            deadline: clock::deadline(timeout),
            progress: start(),
        };
        if pulls.insert(key, pull.clone()).is_none() {
            let now = clock::instant();
            pulls.retain(|_, pull| now.saturating_duration_since(pull.deadline) < RESULT_TTL);
        }
        pull
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_registry_is_waited_for_once_for_each_change() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let check = |created, requested: Option<i64>, progress, expected| {
            let need = Need {
                created: at(created),
                requested: requested.map(at),
            };
            assert_eq!(step(need, None), Step::Start);
            let step = step(need, Some((at(10), progress)));
            assert_eq!(step, expected, "{need:?} {progress:?}");
        };
        // Tasks that are created together, or that wait for capacity, share one pull.
        check(10, Some(9), Progress::Pulled, Step::Join);
        check(10, Some(9), Progress::Failed, Step::Join);
        // The next tasks of a rolling update, and restarts.
        check(19, Some(9), Progress::Pulled, Step::Join);
        check(19, Some(9), Progress::Failed, Step::Join);
        check(19, None, Progress::Pulled, Step::Start);
        check(19, None, Progress::Failed, Step::StartInBackground);
        for requested in [Some(9), None] {
            check(20, requested, Progress::Pulled, Step::Start);
            check(20, requested, Progress::Connecting, Step::Join);
            check(20, requested, Progress::Failed, Step::StartInBackground);
        }
        // Another update.
        check(12, Some(11), Progress::Pulled, Step::Start);
        check(20, Some(19), Progress::Failed, Step::Start);
        check(20, Some(19), Progress::Connecting, Step::Start);
    }
}

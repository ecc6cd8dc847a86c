//! The data of graphs. The leader samples and averages it, and every manager keeps a copy.

mod sampling;
mod store;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_control::{Manager, Periodic};
use flotilla_engine::Fleet;
use flotilla_model::ManagerId;
use flotilla_planner::graphs::{
    FrameId, MAX_LEAD_SECONDS, MAX_SERIES, Period, Points, RECORD_BYTES, Series,
};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Tasks;
use flotilla_transport::empty;
use http::Request;
use http_body_util::{BodyExt as _, Limited};
use tracing::info_span;

use store::Store;

/// The path at which a manager lists its frames for the others. A frame's name may follow.
pub const GRAPHS_PATH: &str = "/flotilla/v1/managers/graphs/";
const COPY_INTERVAL: Duration = Duration::from_secs(10);
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// The graphs of one manager.
#[derive(Debug)]
pub struct Graphs {
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    store: Arc<Store>,
}

/// The background task that copies the frames that only other managers have. The leader then adds the averages that are due.
struct Replication<'a>(&'a Graphs);

#[derive(Debug, thiserror::Error)]
#[error("the graphs of manager {0} could not be copied")]
struct NotCopied(ManagerId);

impl Periodic for Replication<'_> {
    const NAME: &'static str = "graph-replication";
    type Error = NotCopied;

    fn pause(&self) -> Duration {
        COPY_INTERVAL
    }

    async fn run(&mut self) -> Result<(), NotCopied> {
        let graphs = self.0;
        let core = &self.0.manager.core;
        let now = clock::now().as_second();
        let mut outcome = Ok(());
        graphs.with_store(move |store| store.make_room(now)).await;
        for manager in core.other_managers() {
            outcome = graphs
                .copy_from(manager)
                .await
                .ok_or(NotCopied(manager))
                .and(outcome);
        }
        if core.monitoring_term().is_some() {
            graphs
                .with_store(move |store| store.add_averages(now))
                .await;
        }
        outcome
    }
}

impl Graphs {
    /// Starts its tasks, with the frames in a directory.
    pub fn start(
        manager: Arc<Manager>,
        fleet: Arc<Fleet>,
        directory: PathBuf,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let store = Arc::new(Store::open(directory));
        let graphs = Arc::new(Self {
            manager,
            fleet,
            store,
        });
        tasks.spawn_until_stopped(info_span!("sampling"), Arc::clone(&graphs).sample());
        tasks.spawn_until_stopped(info_span!("graphs"), Arc::clone(&graphs).maintain());
        graphs
    }

    /// Returns a series over a period that ends now.
    pub async fn points(&self, series: Series, period: Period) -> Points {
        let now = clock::now().as_second();
        self.with_store(move |store| store.points(series, period, now))
            .await
    }

    /// Returns what another manager requests below [`GRAPHS_PATH`]: a frame, or the names of all.
    pub async fn read_for_peer(&self, name: &str) -> Option<Vec<u8>> {
        if name.is_empty() {
            let names = self
                .store
                .frames()
                .all()
                .map(|id| format!("{id}\n"))
                .collect::<String>();
            return Some(names.into_bytes());
        }
        let id = FrameId::parse(name)?;
        self.with_store(move |store| store.read(id)).await
    }

    /// Runs until it is cancelled.
    async fn maintain(self: Arc<Self>) {
        self.manager
            .core
            .background
            .repeat(Replication(&self))
            .await;
    }

    /// Stops at the first failure.
    async fn copy_from(&self, manager: ManagerId) -> Option<()> {
        let names = self.fetch(manager, "").await?;
        let names = std::str::from_utf8(&names).ok()?.lines();
        // Newest first, so that none is copied only to be dropped.
        for id in names.rev().filter_map(FrameId::parse) {
            if id.at <= clock::now().as_second() + MAX_LEAD_SECONDS && self.store.lacks(id) {
                let frame = self.fetch(manager, &id.to_string()).await?;
                self.with_store(move |store| store.write(id, &frame))
                    .await?;
            }
        }
        Some(())
    }

    async fn fetch(&self, manager: ManagerId, name: &str) -> Option<Bytes> {
        let fetching = async {
            let target = format!("{GRAPHS_PATH}{name}");
            let reply = self
                .manager
                .core
                .send_to_manager(manager, &target, Request::new(empty()));
            let reply = reply.await.ok().filter(|it| it.status().is_success())?;
            let body = Limited::new(reply.into_body(), MAX_SERIES * RECORD_BYTES);
            Some(body.collect().await.ok()?.to_bytes())
        };
        Box::pin(tokio::time::timeout(COPY_TIMEOUT, fetching))
            .await
            .ok()?
    }

    async fn with_store<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || work(&store))
            .await
            .unwrap_or_default()
    }
}

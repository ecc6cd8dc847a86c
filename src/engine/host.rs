//! One engine as a node: its client, its health, and the objects that it last listed.
//!
//! **Invariant**: no request waits for a node that is down. If the node goes down during a request, the request fails at
//! once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use api_compat::version::ApiVersion;
use arc_swap::{ArcSwap, ArcSwapOption};
use bollard::Docker;
use flotilla_model::inventory::{
    Details, Evidence, Facts, FoundImages, Health, Images, Liveness, Look, Networks, Node,
    NodeInfo, Volumes,
};
use flotilla_model::{ContainerId, RequestId};
use flotilla_runtime::clock;
use flotilla_transport::{Body, Connection};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use raft_store::watch;
use tokio::sync::{mpsc, oneshot};

use crate::RequestMetrics;
use crate::call::{EngineCall, EngineReply};
use crate::client::Client;
use crate::error::Error;
use crate::shared_inventory::SharedInventory;
use crate::size_retry::call_past_removals;
use crate::typed_client::{from_bollard, typed};

/// Time for which requests wait for the first lists of a node, from the moment at which this manager has met it.
const FIRST_LISTS: Duration = Duration::from_secs(30);
/// Time for which an unlisted image is remembered after a request for it.
const UNLISTED: Duration = Duration::from_secs(60);
/// The unlisted images of an engine, by id: each with its build time, and the time until which it is remembered.
pub(super) type Unlisted = BTreeMap<String, (i64, Instant)>;

/// The object lists that are read whole, because they are short and seldom change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListKind {
    /// `GET /images/json`.
    Images,
    /// `GET /networks`.
    Networks,
    /// `GET /volumes`.
    Volumes,
}

/// A command to a node's watcher.
#[derive(Debug)]
pub(super) enum Command {
    /// The manager begins a change to a container.
    Hold(ContainerId),
    /// The change is done. `last` is the action of its last event.
    Settle {
        container: ContainerId,
        last: Option<&'static str>,
        done: oneshot::Sender<()>,
    },
    /// The change failed.
    Abandon(ContainerId),
    /// The manager begins to create a container.
    HoldCreate(RequestId),
    /// The container is created.
    SettleCreate {
        request: RequestId,
        container: ContainerId,
        details: Details,
        /// The containers that it links, by name or id.
        linked: Vec<String>,
        done: oneshot::Sender<()>,
    },
    /// The create failed.
    AbandonCreate(RequestId),
    /// The manager has removed a container.
    Removed {
        container: ContainerId,
        done: oneshot::Sender<()>,
    },
    /// The manager begins a change to images.
    HoldImages,
    /// The change is done. It touched these images, by name or id, and `last` is the action of its last event.
    SettleImages {
        touched: Vec<String>,
        last: &'static str,
        done: oneshot::Sender<()>,
    },
    /// The change failed.
    AbandonImages,
    /// Reads one of the short lists again.
    Reread {
        kind: ListKind,
        done: oneshot::Sender<()>,
    },
}

/// One engine as a node of the cluster.
#[derive(Debug)]
pub struct Host {
    /// The node's identity.
    pub info: Arc<NodeInfo>,
    /// The verbatim client of its engine.
    pub client: Arc<Client>,
    pub(super) health: watch::Sender<Health>,
    /// The time at which this manager has met the node.
    pub(super) met: Instant,
    /// The node's last observed state, the same value as in the inventory.
    pub(super) observed: ArcSwap<Node>,
    pub(super) unlisted: Mutex<Unlisted>,
    pub(super) synced: watch::Sender<bool>,
    /// The reason why the engine that answers is not this node's, if so.
    pub(super) engine_id_mismatch: ArcSwapOption<String>,
    /// True once the node was removed from the fleet.
    pub(super) left: watch::Sender<bool>,
    /// An operator says that its machine is off.
    pub(super) given_up: AtomicBool,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) hint: tokio::sync::Notify,
    pub(super) metrics: RequestMetrics,
    pub(super) inventory: Arc<SharedInventory>,
}

impl Host {
    /// The last observed state.
    pub fn observed(&self) -> Arc<Node> {
        self.observed.load_full()
    }

    /// Changes the observed state, here and in the inventory.
    fn observe(&self, change: impl FnOnce(&mut Node)) {
        self.inventory.change_node(&self.observed, change);
    }

    /// Has the engine count as down after the next probe that it does not answer, or after the usual time again.
    pub fn give_up(&self, is_off: bool) {
        if self.given_up.swap(is_off, Ordering::Relaxed) != is_off {
            self.hint.notify_one();
        }
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.given_up.load(Ordering::Relaxed)
    }

    /// The facts that the engine last reported.
    pub fn facts(&self) -> Arc<Facts> {
        Arc::clone(&self.observed.load().facts)
    }

    /// Hides an image or tag whose removal is deferred until the node is back.
    pub fn forget_image(&self, name: &str) {
        // The lists were parsed before, so this cannot fail.
        if let Ok(left) = self.images().without(name) {
            self.show_images(left);
        }
    }

    /// Remembers an image that the engine has but does not list, for as long as a request for it may take.
    pub fn note_unlisted(&self, id: String, created: i64) {
        let mut unlisted = self.unlisted();
        unlisted.insert(id, (created, clock::deadline(UNLISTED)));
        // The lists were parsed before, so this cannot fail. The empty name removes nothing.
        if let Ok(images) = self.images().without("") {
            self.show_with(images, &mut unlisted);
        }
    }

    /// Records the images that the engine lists.
    pub(super) fn show_images(&self, images: Images) {
        self.show_with(images, &mut self.unlisted());
    }

    /// Records images that were inspected again.
    pub(super) fn show_looks(&self, looks: &[Look]) -> serde_json::Result<FoundImages> {
        let mut unlisted = self.unlisted();
        let (images, found) = self.images().with(looks)?;
        self.show_with(images, &mut unlisted);
        Ok(found)
    }

    fn show_with(&self, images: Images, unlisted: &mut Unlisted) {
        let now = clock::instant();
        unlisted.retain(|_, (_, until)| *until > now);
        let images = unlisted.iter().fold(images, |images, (id, (created, _))| {
            images.beside(id, *created)
        });
        self.observe(|node| node.images = Arc::new(images));
    }

    /// Locks the unlisted images. The lock is held while the image list is replaced.
    fn unlisted(&self) -> MutexGuard<'_, Unlisted> {
        self.unlisted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the usage of all its containers is known.
    pub(super) fn show_usage_known(&self) {
        if !self.observed.load().is_inspected {
            self.observe(|node| (node.usage_known, node.is_inspected) = (true, true));
            self.inventory.changes().note(self.info.id);
        }
    }

    /// Records that all its containers were listed.
    pub(super) fn show_listed(&self) {
        self.observe(|node| (node.is_listed, node.is_inspected) = (true, false));
        self.synced.send_replace(true);
    }

    /// Records that changes may be missed from now on, until all its containers are listed again.
    pub(super) fn show_unlisted(&self) {
        if self.observed.load().is_listed {
            self.observe(|node| node.is_listed = false);
        }
    }

    /// Records the networks that the engine lists.
    pub(super) fn show_networks(&self, networks: Networks) {
        self.observe(|node| node.networks = Arc::new(networks));
    }

    /// Records the volumes that the engine lists.
    pub(super) fn show_volumes(&self, volumes: Volumes) {
        self.observe(|node| node.volumes = Arc::new(volumes));
    }

    /// Changes the health. `change` returns true if watchers are to be told. The inventory has it first: whoever learns that a node
    /// is lost must not be led there again.
    pub(super) fn show_health(&self, change: impl FnOnce(&mut Health) -> bool) {
        let before = self.health();
        let mut health = before.clone();
        let is_told = change(&mut health);
        let is_shown = is_told || health.reason != before.reason;
        if is_shown {
            self.observe(|node| {
                node.health = health.clone();
                // Results from an earlier absence say nothing about this one.
                if before.liveness == Liveness::Ready && health.liveness != Liveness::Ready {
                    node.evidence = Arc::new(Evidence::UNKNOWN);
                }
            });
        }
        self.health.send_if_modified(|known| {
            // A probe may end after the host has left the fleet. Nothing would observe what is sent to it then.
            if self.has_left() {
                health.liveness = Liveness::Down;
            }
            *known = health;
            is_told
        });
        if is_shown {
            self.inventory.changes().note(self.info.id);
        }
    }

    /// Records a result of checking the host of an engine that does not answer.
    pub fn show_evidence(&self, change: impl FnOnce(&mut Evidence)) {
        let before = Arc::clone(&self.observed.load().evidence);
        let mut evidence = Evidence::clone(&before);
        change(&mut evidence);
        if evidence != *before {
            let (host, serving) = (evidence.host, evidence.serving_count());
            tracing::info!(?host, serving, "checked the host of an unresponsive engine");
            self.observe(|node| node.evidence = Arc::new(evidence));
        }
    }

    /// The images that the engine last listed.
    pub fn images(&self) -> Arc<Images> {
        Arc::clone(&self.observed.load().images)
    }

    /// The networks that the engine last listed.
    pub fn networks(&self) -> Arc<Networks> {
        Arc::clone(&self.observed.load().networks)
    }

    /// The volumes that the engine last listed.
    pub fn volumes(&self) -> Arc<Volumes> {
        Arc::clone(&self.observed.load().volumes)
    }

    /// The node's health now.
    pub fn health(&self) -> Health {
        self.health.borrow().clone()
    }

    /// Signals changes of [`Self::health`].
    pub fn watch_health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    /// Returns true unless the node is down.
    pub fn is_up(&self) -> bool {
        self.health.borrow().liveness != Liveness::Down
    }

    /// Returns true if all its containers have been listed at least once.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Resolves once all its containers have been listed.
    pub async fn until_synced(&self) {
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// Waits for its first lists. Gives up if the node is lost, or was met long ago: an engine that cannot list must not keep
    /// requests waiting for ever.
    pub fn first_lists(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let late = tokio::time::sleep_until((self.met + FIRST_LISTS).into());
            tokio::select! {
                biased;
                () = self.until_synced() => {}
                _ = self.lost() => {}
                () = late => {}
            }
        })
    }

    /// Returns true if the usage of all its containers is known, and so its free resources are.
    pub fn usage_known(&self) -> bool {
        self.observed.load().usage_known
    }

    /// Returns true once the node was removed from the fleet.
    pub fn has_left(&self) -> bool {
        *self.left.borrow()
    }

    /// Returns true if another engine answers at the node's endpoint.
    pub fn is_another_engine(&self) -> bool {
        self.engine_id_mismatch.load().is_some()
    }

    /// Resolves once the node was removed from the fleet.
    pub async fn until_left(&self) {
        let _ = self.left.subscribe().wait_for(|left| *left).await;
    }

    /// Records the engine's facts, if it is still the same engine. Another one in its place knows nothing of the
    /// cluster's containers, so its lists must not count.
    pub(super) fn recognise(&self, facts: Facts) -> Result<(), Error> {
        let known = self.facts();
        if !known.engine_id.is_empty() && known.engine_id != facts.engine_id {
            let why = another_engine(&self.info, &known.engine_id, &facts.engine_id);
            if self
                .engine_id_mismatch
                .swap(Some(Arc::new(why.clone())))
                .is_none()
            {
                self.hint.notify_one();
            }
            return Err(self.incompatible(&why));
        }
        self.engine_id_mismatch.store(None);
        self.observe(|node| node.facts = Arc::new(facts));
        self.inventory.changes().note(self.info.id);
        Ok(())
    }

    /// Fails if the node is known to be down, or if another engine answers there.
    pub fn ready(&self) -> Result<(), Error> {
        let health = self.health.borrow();
        if health.liveness == Liveness::Down {
            return Err(self.down(&health));
        }
        match &*self.engine_id_mismatch.load() {
            Some(why) => Err(self.incompatible(why)),
            None => Ok(()),
        }
    }

    /// Resolves once the node is down, with the error for whoever waited for it.
    pub async fn lost(&self) -> Error {
        let mut health = self.health.subscribe();
        match health
            .wait_for(|health| health.liveness == Liveness::Down)
            .await
        {
            Ok(health) => self.down(&health),
            // The sender is gone because the node has left the cluster.
            Err(_) => self.down(&self.health.borrow()),
        }
    }

    /// Puts a time limit on something that waits for this engine.
    pub fn within<T, E: From<Error>>(
        &self,
        patience: Duration,
        asking: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        let answer = tokio::time::timeout(patience, asking);
        answer.map(move |answer| answer.unwrap_or_else(|_| Err(self.no_answer(patience).into())))
    }

    /// Creates the error for an engine that did not answer within `patience`.
    pub fn no_answer(&self, patience: Duration) -> Error {
        let why = format!("no answer within {}s", patience.as_secs());
        Error::Unreachable {
            node: self.info.name.clone(),
            source: std::io::Error::new(std::io::ErrorKind::TimedOut, why),
        }
    }

    fn incompatible(&self, why: &str) -> Error {
        Error::Incompatible {
            node: self.info.name.clone(),
            why: why.to_owned(),
        }
    }

    fn down(&self, health: &Health) -> Error {
        let seconds = clock::now()
            .duration_since(health.last_seen)
            .as_secs()
            .max(0);
        Error::Down {
            node: self.info.name.clone(),
            last_seen: format!("last seen {seconds}s ago"),
        }
    }

    /// Performs a call, see `Client::call`.
    pub fn call(&self, call: EngineCall) -> BoxFuture<'_, Result<EngineReply, Error>> {
        Box::pin(async move {
            self.ready()?;
            let kind = if call.method.is_safe() {
                "read"
            } else {
                "change"
            };
            let began = clock::instant();
            tokio::select! {
                biased;
                reply = call_past_removals(call, |call| self.client.call(call)) => {
                    self.noted(reply).inspect(|_| self.metrics.observe(kind, began))
                }
                lost = self.lost() => Err(lost),
            }
        })
    }

    /// Like [`Self::call`], but any status other than 2xx is an error with the engine's message.
    pub async fn ask(&self, call: EngineCall) -> Result<EngineReply, Error> {
        let reply = self.call(call).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        Err(Error::Refused {
            node: self.info.name.clone(),
            status: reply.status,
            message: reply.message(),
        })
    }

    /// A typed client, for requests whose replies only the manager reads. [`Self::answer`] performs them.
    pub fn docker(&self) -> Docker {
        typed(&self.client)
    }

    /// Performs a request of [`Self::docker`] within `patience`. A refusal is an error with the engine's message.
    pub async fn answer<T>(
        &self,
        patience: Duration,
        request: impl Future<Output = Result<T, bollard::errors::Error>>,
    ) -> Result<T, Error> {
        self.ready()?;
        tokio::select! {
            biased;
            answer = request => self.noted(answer.map_err(|error| from_bollard(&self.client, error))),
            lost = self.lost() => Err(lost),
            () = tokio::time::sleep(patience) => Err(self.no_answer(patience)),
        }
    }

    /// Sends a request unchanged, see `Client::send`.
    pub fn send<'a>(
        &'a self,
        version: ApiVersion,
        target: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            self.ready()?;
            tokio::select! {
                biased;
                reply = self.client.send(version, target, request) => self.noted(reply),
                lost = self.lost() => Err(lost),
            }
        })
    }

    /// Like [`Self::send`], for a long body, see `Client::send_long`.
    pub fn send_long<'a>(
        &'a self,
        version: ApiVersion,
        target: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            self.ready()?;
            tokio::select! {
                biased;
                reply = self.client.send_long(version, target, request) => self.noted(reply),
                lost = self.lost() => Err(lost),
            }
        })
    }

    /// Sends a request that may be upgraded, see `Client::send_upgradable`.
    pub fn send_upgradable<'a>(
        &'a self,
        version: ApiVersion,
        target: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            self.ready()?;
            tokio::select! {
                biased;
                reply = self.client.send_upgradable(version, target, request) => self.noted(reply),
                lost = self.lost() => Err(lost),
            }
        })
    }

    /// Opens a raw connection to the engine.
    pub fn dial(&self) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(async move {
            self.ready()?;
            tokio::select! {
                biased;
                connection = self.client.dial() => self.noted(connection),
                lost = self.lost() => Err(lost),
            }
        })
    }

    /// Triggers a probe if a connection failed.
    fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if matches!(result, Err(Error::Unreachable { .. })) {
            self.hint.notify_one();
        }
        result
    }

    /// Announces a change to a container, so that all its events lead to a single re-read.
    pub async fn change(&self, container: ContainerId) -> Change {
        let place = self.announce(Command::Hold(container)).await;
        Change { place, container }
    }

    /// Reads a container again whose events may have been missed. Returns once the lists show it, or the node is lost. Its
    /// resources count as outdated until it has been inspected, as after an update.
    pub fn refresh(&self, container: ContainerId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let read = async { self.change(container).await.finish(Some("update")).await };
            tokio::select! {
                biased;
                () = read => {}
                _ = self.lost() => {}
            }
        })
    }

    /// Announces that a container is being created.
    pub async fn creation(&self, request: RequestId) -> Creation {
        let place = self.announce(Command::HoldCreate(request)).await;
        Creation { place, request }
    }

    /// Announces a change to images, so that all its events lead to a single re-read.
    pub async fn change_images(&self) -> ImageChange {
        ImageChange(self.announce(Command::HoldImages).await)
    }

    /// Reads one of the short lists again, and returns once it is up to date.
    pub fn reread(&self, kind: ListKind) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let place = self.commands.clone().reserve_owned().await.ok();
            end(place, |done| Command::Reread { kind, done }).await;
        })
    }

    /// Sends the command that begins a change, and reserves a place in the queue for the one that ends it. Without that
    /// place the end could be lost, and the container would be held for ever.
    async fn announce(&self, beginning: Command) -> Option<Place> {
        // The order matters: reserved places must not keep new commands out.
        self.commands.send(beginning).await.ok()?;
        self.commands.clone().reserve_owned().await.ok()
    }
}

/// The advice when an endpoint leads to another engine than before.
pub fn another_engine(tag: &NodeInfo, known: &str, found: &str) -> String {
    format!(
        "the engine at {} is not the one that node {} was: its id is {found}, not {known}. If the node has a new address, \
         use `flotilla node update --endpoint`. If the machine was replaced, or \
         its engine got a new id, `flotilla node rm --force {}` and add it again: what it has of the cluster's containers \
         is found by their labels",
        tag.endpoint, tag.name, tag.name
    )
}

/// A place in a watcher's queue. It is missing if the watcher is gone: the manager stops, or the node has left or has
/// a new endpoint.
type Place = mpsc::OwnedPermit<Command>;

/// Sends the command that ends a change, and waits until the lists show it.
async fn end(place: Option<Place>, ending: impl FnOnce(oneshot::Sender<()>) -> Command) {
    if let Some(place) = place {
        let (done, shown) = oneshot::channel();
        let queue = place.send(ending(done));
        // A command for a watcher that has ended meanwhile stays in the queue, and is never dropped.
        tokio::select! {
            biased;
            _ = shown => {}
            () = queue.closed() => {}
        }
    }
}

/// A change that is under way. If it is dropped without [`Change::finish`], it counts as failed.
#[derive(Debug)]
pub struct Change {
    place: Option<Place>,
    container: ContainerId,
}

impl Change {
    /// Ends the change after the engine's answer, and returns once the lists show it. `last` is the action of the last
    /// event that the change causes, if any.
    pub async fn finish(mut self, last: Option<&'static str>) {
        let container = self.container;
        end(self.place.take(), |done| Command::Settle {
            container,
            last,
            done,
        })
        .await;
    }

    /// Ends the change after the engine has removed the container.
    pub async fn removed(mut self) {
        let container = self.container;
        end(self.place.take(), |done| Command::Removed {
            container,
            done,
        })
        .await;
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        if let Some(place) = self.place.take() {
            place.send(Command::Abandon(self.container));
        }
    }
}

/// A change to images that is under way. If it is dropped without [`ImageChange::finish`], it counts as failed.
#[derive(Debug)]
pub struct ImageChange(Option<Place>);

impl ImageChange {
    /// Ends the change after the engine's answer, and returns once the lists show it. `touched` are the changed images,
    /// by name or id. `last` is the action of the last event that the change causes.
    pub async fn finish(mut self, touched: Vec<String>, last: &'static str) {
        end(self.0.take(), |done| Command::SettleImages {
            touched,
            last,
            done,
        })
        .await;
    }
}

impl Drop for ImageChange {
    fn drop(&mut self) {
        if let Some(place) = self.0.take() {
            place.send(Command::AbandonImages);
        }
    }
}

/// A create that is under way. If it is dropped without [`Creation::finish`], it counts as failed.
#[derive(Debug)]
pub struct Creation {
    place: Option<Place>,
    request: RequestId,
}

impl Creation {
    /// Ends the create after the engine's answer. Returns once the lists show the container, and its names for the
    /// containers it links.
    pub async fn finish(mut self, container: ContainerId, details: Details, linked: Vec<String>) {
        let request = self.request;
        end(self.place.take(), |done| Command::SettleCreate {
            request,
            container,
            details,
            linked,
            done,
        })
        .await;
    }
}

impl Drop for Creation {
    fn drop(&mut self) {
        if let Some(place) = self.place.take() {
            place.send(Command::AbandonCreate(self.request));
        }
    }
}

//! Replaces the cluster key. The leader sends a new key to every manager, and then commits its ID.
//!
//! **Invariant**: the key is never in the log, where the old key would reveal it. Every member has it before the commit.

use std::io;
use std::time::Duration;

use flotilla_model::Digest;
use flotilla_model::keyring::{Key, Keyring};
use flotilla_runtime::clock;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::MutexGuard;

use crate::Managers;
use crate::members::{Error, Known};
use crate::membership_loop::CHANGE_TIMEOUT;
use crate::purpose::Purpose;
use crate::stream::with_timeout;
use crate::wire::{self, MAX_REQUEST_BYTES};

/// How long a manager has to store a key, or to switch to it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after the keys could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request of the leader. The response is an error message, or none.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    /// Store this pending key of a generation.
    Store(usize, Key),
    /// Respond once this generation is in use, and check the ID of its key.
    Confirm(usize, Digest),
}

/// A key that all managers have stored. No manager can join until it is dropped.
pub struct PendingKey<'a> {
    /// Its generation.
    pub generation: usize,
    /// The key.
    pub key: Key,
    _membership: MutexGuard<'a, ()>,
}

impl Managers {
    /// Generates the next key, and has every manager store it.
    pub fn distribute_key(&self) -> BoxFuture<'_, Result<PendingKey<'_>, Error>> {
        Box::pin(async move {
            let membership = self.lock_membership().await?;
            let cluster = self.store.view();
            let generation = cluster.key_rotations().len() + 1;
            let key = clock::random_bytes();
            let current = Keyring::id_of(self.links.keys().seal().keyring().current());
            // The first request keeps attempts that cannot succeed from leaving keys behind.
            for request in [
                Request::Confirm(generation - 1, current),
                Request::Store(generation, key),
            ] {
                let failed = self.send_to_all(request).await;
                if !failed.is_empty() {
                    return Err(Error::KeyNotStored(failed));
                }
            }
            Ok(PendingKey {
                generation,
                key,
                _membership: membership,
            })
        })
    }

    /// Waits until all managers use a committed key. Returns those that do not, with the reasons.
    pub fn confirm_key<'a>(&'a self, key: &'a PendingKey<'_>) -> BoxFuture<'a, Vec<String>> {
        Box::pin(self.send_to_all(Request::Confirm(key.generation, Keyring::id_of(&key.key))))
    }

    /// Excludes other rotations and joins. This manager leads, and has the key of every rotation so far.
    pub(super) async fn lock_membership(&self) -> Result<MutexGuard<'_, ()>, Error> {
        let membership = self.membership.lock().await;
        self.check_leads()?;
        let deadline = clock::deadline(CHANGE_TIMEOUT);
        let catch_up = async {
            let index = self
                .store
                .read_index(deadline)
                .await
                .map_err(io::Error::other)?;
            // A rotation whose commit has timed out may still take effect.
            let index = index.max(self.store.status().borrow().last);
            self.store
                .at_least(index, deadline)
                .await
                .map_err(io::Error::other)?;
            self.switch_key().await
        };
        catch_up
            .await
            .map_err(|error| Error::Behind(error.to_string()))?;
        Ok(membership)
    }

    /// Serves one request of the leader.
    pub(super) async fn serve_keys(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let serve = async {
            let request = wire::read(&mut stream, MAX_REQUEST_BYTES).await?;
            let error = self.handle(request).await.err().map(|it| it.to_string());
            wire::write(&mut stream, &error).await?;
            stream.shutdown().await
        };
        with_timeout(TIMEOUT, serve).await
    }

    /// Switches to each key that the log names, until the store ends. Commits cost nothing while no key is pending.
    pub(super) async fn follow_rotations(&self) {
        let follow = async {
            let mut commits = self.store.watch();
            loop {
                if !self.links.keys().has_pending() {
                    self.key_stored.notified().await;
                }
                commits.borrow_and_update();
                if let Err(error) = self.switch_key().await {
                    tracing::warn!(%error, "failed to switch to the cluster's new key");
                    tokio::time::sleep(RETRY_DELAY).await;
                } else if commits.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            _ = self.store.ended() => {}
            () = follow => {}
        }
    }

    async fn send_to_all(&self, request: Request) -> Vec<String> {
        let send = async |member: Known| {
            let error = with_timeout(TIMEOUT, self.send(&member, request))
                .await
                .err()?;
            let name = member.address.unwrap_or_else(|| member.id.to_string());
            Some(format!("{name} ({error})"))
        };
        let failed = join_all(self.list().into_iter().map(send)).await;
        failed.into_iter().flatten().collect()
    }

    async fn send(&self, member: &Known, request: Request) -> io::Result<()> {
        if member.id == self.me() {
            return self.handle(request).await;
        }
        let address = member.address.as_deref().unwrap_or_default();
        let mut stream = self
            .links
            .keys()
            .connect(member.id, address, Purpose::Keys)
            .await?;
        wire::write(&mut stream, &request).await?;
        let error: Option<String> = wire::read(&mut stream, MAX_REQUEST_BYTES).await?;
        error.map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    async fn handle(&self, request: Request) -> io::Result<()> {
        let mismatch = || io::Error::other("its seal-key does not match the log");
        match request {
            Request::Store(generation, key) => {
                let links = self.links.clone();
                let store = move || links.keys().update(|it| it.propose(generation, key));
                let is_stored = tokio::task::spawn_blocking(store).await??;
                self.key_stored.notify_one();
                is_stored.then_some(()).ok_or_else(mismatch)
            }
            Request::Confirm(generation, id) => {
                let mut commits = self.store.watch();
                while self.store.view().key_rotations().len() < generation {
                    commits.changed().await.map_err(io::Error::other)?;
                }
                self.switch_key().await?;
                let keyring = self.links.keys().seal().keyring();
                (Keyring::id_of(keyring.current()) == id)
                    .then_some(())
                    .ok_or_else(mismatch)
            }
        }
    }

    /// Makes the last key that the log names the current one.
    async fn switch_key(&self) -> io::Result<()> {
        let cluster = self.store.view();
        let links = self.links.clone();
        if cluster.key_rotations().len() <= links.keys().seal().generation() {
            return Ok(());
        }
        let switch = move || {
            let decided = cluster.key_rotations().iter().map(|it| it.key);
            links.keys().update(|it| it.follow(decided))
        };
        tokio::task::spawn_blocking(switch).await?
    }
}

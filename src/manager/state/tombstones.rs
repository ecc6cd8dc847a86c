//! Tombstones: records of finished requests, which prevent their resurrection.
//!
//! **Invariant**: every tombstone expires, and their number is bounded.

use flotilla_model::{ContainerId, NodeId, RequestId};
use imbl::{OrdMap, OrdSet};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The record of a finished request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The request.
    pub request: RequestId,
    /// The container's node.
    pub node: NodeId,
    /// The container, if one was known.
    pub container: Option<ContainerId>,
    /// The container's name.
    pub name: String,
    /// The reason for the end.
    pub cause: Cause,
    /// The time at which the tombstone expires.
    pub until: Timestamp,
    /// Its node has stopped writing to a volume that was then promoted, so its replacement need not wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fenced: bool,
}

/// The reason why a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The request was abandoned before it had a container. A container that appears later is removed, if it never
    /// started.
    Released,
    /// The request's container was removed.
    Removed,
    /// The request's container will be removed once its node is back.
    RemovalDeferred,
    /// The container was superseded while its node was down. The node keeps it under another name.
    Superseded,
}

impl Cause {
    /// Returns the tombstone's lifetime: as long as an earlier message may still arrive, or as long as a lost machine
    /// may yet come back.
    const fn retention(self) -> SignedDuration {
        match self {
            Self::Removed => SignedDuration::from_mins(10),
            // The node may be down, and return with a container for the request.
            Self::Released | Self::Superseded => SignedDuration::from_hours(24 * 30),
            // A lost host's containers must not run again, however late it returns.
            Self::RemovalDeferred => SignedDuration::from_hours(24 * 365 * 10),
        }
    }
}

/// All tombstones, by request and by expiry.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Tombstones {
    by_request: OrdMap<RequestId, Tombstone>,
    by_expiry: OrdSet<(Timestamp, RequestId)>,
}

impl Tombstones {
    /// The maximum number of tombstones. The one closest to expiry is evicted first.
    pub(super) const MAX: usize = 65_536;

    /// The maximum number of tombstones that one command expires, which bounds its latency.
    const EXPIRY_BATCH: usize = 64;

    pub(super) fn get(&self, request: RequestId) -> Option<&Tombstone> {
        self.by_request.get(&request)
    }

    pub(super) fn len(&self) -> usize {
        self.by_request.len()
    }

    pub(super) fn is_consistent(&self) -> bool {
        self.by_expiry.len() == self.by_request.len()
            && self.by_expiry.iter().all(|(end, request)| {
                self.get(*request)
                    .is_some_and(|tombstone| tombstone.until == *end)
            })
    }

    /// Returns all tombstones, by request.
    pub(super) fn all(&self) -> impl Iterator<Item = &Tombstone> {
        self.by_request.values()
    }

    /// Restores tombstones from a snapshot. Each keeps its expiry.
    pub(super) fn restored(tombstones: Vec<Tombstone>) -> Self {
        Self {
            by_expiry: tombstones
                .iter()
                .map(|tombstone| (tombstone.until, tombstone.request))
                .collect(),
            by_request: tombstones
                .into_iter()
                .map(|tombstone| (tombstone.request, tombstone))
                .collect(),
        }
    }

    /// Moves the expiry of all tombstones. `by` may be negative.
    pub(super) fn postpone(&mut self, by: SignedDuration) {
        let postponed = self.all().map(|tombstone| Tombstone {
            until: tombstone.until.checked_add(by).unwrap_or(tombstone.until),
            ..tombstone.clone()
        });
        *self = Self::restored(postponed.collect());
    }

    /// Adds a tombstone that starts at `now`. Replaces an older one of the same request.
    pub(super) fn add(&mut self, now: Timestamp, mut tombstone: Tombstone) {
        tombstone.until = now
            .saturating_add(tombstone.cause.retention())
            .unwrap_or(Timestamp::MAX);
        self.remove(tombstone.request);
        self.by_expiry.insert((tombstone.until, tombstone.request));
        self.by_request.insert(tombstone.request, tombstone);
        if self.len() > Self::MAX {
            self.drop_first();
        }
    }

    pub(super) fn remove(&mut self, request: RequestId) -> Option<Tombstone> {
        let tombstone = self.by_request.remove(&request)?;
        self.by_expiry.remove(&(tombstone.until, request));
        Some(tombstone)
    }

    /// Marks pending removals as superseded, because their node leaves the cluster. If the node ever comes back, its
    /// containers are recognised.
    pub(super) fn supersede(&mut self, now: Timestamp, due: Vec<Tombstone>) {
        for tombstone in due {
            self.remove(tombstone.request);
            if tombstone.container.is_some() {
                let cause = Cause::Superseded;
                self.add(now, Tombstone { cause, ..tombstone });
            }
        }
    }

    /// Removes expired tombstones and returns them.
    pub(super) fn expire(&mut self, now: Timestamp) -> Vec<Tombstone> {
        let mut expired = Vec::new();
        while expired.len() < Self::EXPIRY_BATCH
            && let Some((end, _)) = self.by_expiry.get_min()
            && *end <= now
        {
            expired.extend(self.drop_first());
        }
        expired
    }

    fn drop_first(&mut self) -> Option<Tombstone> {
        let (_, request) = self.by_expiry.get_min().copied()?;
        self.remove(request)
    }
}

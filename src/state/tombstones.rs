//! Tombstones: records of requests that are over, so that none of them comes back to life.
//!
//! **Invariant**: every tombstone expires, and their number has a limit.

use flotilla_model::{ContainerId, NodeId, RequestId};
use imbl::{OrdMap, OrdSet};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The record of a request that is over.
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
}

/// The reason why a request is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The request was given up before it had a container. A container that appears later is removed, if it never
    /// started.
    Released,
    /// The request's container was removed.
    Removed,
    /// The request's container will be removed once its node is back.
    RemovalDeferred,
    /// The cluster gave up the request's container while its node was down. The node keeps it under another name.
    Superseded,
}

impl Cause {
    /// The tombstone's lifetime: as long as an earlier message may still arrive, or as long as a lost machine may yet
    /// come back.
    const fn kept(self) -> SignedDuration {
        match self {
            Self::Removed => SignedDuration::from_mins(10),
            // The request's node may have been lost since, and bring a container for it.
            Self::Released | Self::Superseded => SignedDuration::from_hours(24 * 30),
            // What a lost machine still has must not run again, however late the machine is switched on.
            Self::RemovalDeferred => SignedDuration::from_hours(24 * 365 * 10),
        }
    }
}

/// All tombstones, by request and by expiry.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Tombstones {
    by_request: OrdMap<RequestId, Tombstone>,
    by_end: OrdSet<(Timestamp, RequestId)>,
}

impl Tombstones {
    /// Limit for the number of tombstones. Beyond it, the one nearest to its expiry goes first.
    pub(super) const MOST: usize = 65_536;

    /// Limit for the tombstones that expire with one command, so that no command takes long.
    const AT_ONCE: usize = 64;

    pub(super) fn get(&self, request: RequestId) -> Option<&Tombstone> {
        self.by_request.get(&request)
    }

    pub(super) fn len(&self) -> usize {
        self.by_request.len()
    }

    pub(super) fn is_consistent(&self) -> bool {
        self.by_end.len() == self.by_request.len()
            && self
                .by_end
                .iter()
                .all(|(end, request)| self.get(*request).is_some_and(|stone| stone.until == *end))
    }

    /// All tombstones, by request.
    pub(super) fn all(&self) -> impl Iterator<Item = &Tombstone> {
        self.by_request.values()
    }

    /// Restores tombstones from a snapshot. Each keeps its expiry.
    pub(super) fn restored(stones: Vec<Tombstone>) -> Self {
        Self {
            by_end: stones
                .iter()
                .map(|stone| (stone.until, stone.request))
                .collect(),
            by_request: stones
                .into_iter()
                .map(|stone| (stone.request, stone))
                .collect(),
        }
    }

    /// Adds a tombstone that starts at `now`. Replaces an older one of the same request.
    pub(super) fn add(&mut self, now: Timestamp, mut stone: Tombstone) {
        stone.until = now
            .saturating_add(stone.cause.kept())
            .unwrap_or(Timestamp::MAX);
        self.remove(stone.request);
        self.by_end.insert((stone.until, stone.request));
        self.by_request.insert(stone.request, stone);
        if self.len() > Self::MOST {
            self.drop_first();
        }
    }

    pub(super) fn remove(&mut self, request: RequestId) -> Option<Tombstone> {
        let stone = self.by_request.remove(&request)?;
        self.by_end.remove(&(stone.until, request));
        Some(stone)
    }

    /// Marks pending removals as superseded, because their node leaves the cluster. If the node ever comes back, its
    /// containers are recognised.
    pub(super) fn supersede(&mut self, now: Timestamp, due: Vec<Tombstone>) {
        for stone in due {
            self.remove(stone.request);
            if stone.container.is_some() {
                let cause = Cause::Superseded;
                self.add(now, Tombstone { cause, ..stone });
            }
        }
    }

    /// Removes expired tombstones and returns them.
    pub(super) fn expire(&mut self, now: Timestamp) -> Vec<Tombstone> {
        let mut expired = Vec::new();
        while expired.len() < Self::AT_ONCE
            && let Some((end, _)) = self.by_end.get_min()
            && *end <= now
        {
            expired.extend(self.drop_first());
        }
        expired
    }

    fn drop_first(&mut self) -> Option<Tombstone> {
        let (_, request) = self.by_end.get_min().copied()?;
        self.remove(request)
    }
}

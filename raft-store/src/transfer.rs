//! Snapshot transfer to members that lag too far behind.
//!
//! Raft's message only offers the snapshot. The receiver then pulls it in chunks: first the state machine's data, then
//! the blobs. It requests more blobs only once the previous ones are on disk, so neither side buffers more than one
//! chunk of them and the sender keeps no cursor. The complete snapshot is installed in one write.
//!
//! The sender's blobs may change during the transfer. This is safe, because the receiver later applies the entries that
//! added or deleted them.
//!
//! **Invariant**: a received snapshot is installed atomically or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::core::Now;
use crate::log::{MemberId, Received, Snapshot};
use crate::membership::Members;
use crate::memory_log::Position;
use crate::message::{Content, Place};

/// The time after which a chunk is requested again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The time without progress after which either side aborts. The leader then offers a snapshot again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A snapshot that a leader offers.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) from: MemberId,
    pub(crate) position: Position,
    pub(crate) members: Members,
    /// The `MsgSnapshot` to pass to Raft once the download is complete.
    pub(crate) message: Bytes,
}

/// A snapshot download in progress.
#[derive(Debug)]
pub(crate) struct Incoming {
    offer: Offer,
    data: Vec<u8>,
    place: Place,
    requested_at: Now,
    progress: Now,
    /// Whether the latest chunk is being written to disk.
    writing: bool,
}

/// The next step of a download.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Request the chunk at this position from this member.
    Request(MemberId, Place),
    /// Write these blobs, then call [`Incoming::written`].
    Write(Received),
    /// The download is complete.
    Complete,
    /// Do nothing, for example after a stale or duplicate chunk.
    Wait,
    /// Abort: the snapshot is gone, or the transfer timed out.
    Abort,
}

impl Incoming {
    pub(crate) fn new(now: Now, offer: Offer) -> Self {
        Self {
            offer,
            data: Vec::new(),
            place: Place::Data(0),
            requested_at: now,
            progress: now,
            writing: false,
        }
    }

    pub(crate) fn offer(&self) -> &Offer {
        &self.offer
    }

    /// Accepts a repeated offer, which may have a newer term. Returns false if the snapshot or the sender differs.
    pub(crate) fn refresh_offer(&mut self, offer: &Offer) -> bool {
        let same = self.offer.position == offer.position && self.offer.from == offer.from;
        if same {
            self.offer = offer.clone();
        }
        same
    }

    pub(crate) fn next_request(&mut self, now: Now) -> Next {
        self.requested_at = now;
        Next::Request(self.offer.from, self.place)
    }

    /// Handles a received chunk.
    pub(crate) fn handle_chunk(
        &mut self,
        now: Now,
        from: MemberId,
        index: u64,
        place: Place,
        content: Content,
    ) -> Next {
        let expected = (self.offer.from, self.offer.position.index, self.place);
        if self.writing || (from, index, place) != expected {
            return Next::Wait;
        }
        self.progress = now;
        match (place, content) {
            (_, Content::Gone) => Next::Abort,
            (Place::Data(_), Content::Data(data)) => {
                self.data.extend_from_slice(&data);
                self.place = if data.is_empty() {
                    Place::Blobs(None)
                } else {
                    Place::Data(self.data.len() as u64)
                };
                self.next_request(now)
            }
            (Place::Blobs(after), Content::Blobs(blobs)) => {
                self.writing = true;
                self.place = Place::Blobs(blobs.last().map(|blob| blob.id));
                let first = after.is_none();
                Next::Write(Received { first, blobs })
            }
            (Place::Data(_), Content::Blobs(_)) | (Place::Blobs(_), Content::Data(_)) => Next::Wait,
        }
    }

    /// Records that the blobs of the latest chunk are durable.
    pub(crate) fn written(&mut self, now: Now) -> Next {
        self.writing = false;
        self.progress = now;
        match self.place {
            // The latest chunk was empty.
            Place::Blobs(None) => Next::Complete,
            Place::Blobs(Some(_)) | Place::Data(_) => self.next_request(now),
        }
    }

    pub(crate) fn tick(&mut self, now: Now) -> Next {
        if self.writing || now < self.requested_at + RETRY_INTERVAL {
            Next::Wait
        } else if now >= self.progress + IDLE_TIMEOUT {
            Next::Abort
        } else {
            self.next_request(now)
        }
    }

    /// Returns the completed snapshot.
    pub(crate) fn into_snapshot(self) -> Snapshot {
        Snapshot {
            index: self.offer.position.index,
            term: self.offer.position.term,
            members: self.offer.members,
            data: self.data.into(),
        }
    }
}

/// The members that were offered a snapshot, each with the deadline for its next request.
#[derive(Debug, Default)]
pub(crate) struct Outgoing(BTreeMap<MemberId, Now>);

impl Outgoing {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn record_request(&mut self, now: Now, member: MemberId) {
        if let Some(deadline) = self.0.get_mut(&member) {
            *deadline = now + IDLE_TIMEOUT;
        }
    }

    /// Stops tracking a member. Returns true if it had a transfer in progress.
    pub(crate) fn stop(&mut self, member: MemberId) -> bool {
        self.0.remove(&member).is_some()
    }

    /// Tracks the members in `offered` and returns those that timed out. If a member never sent a request, the offer
    /// was probably lost.
    pub(crate) fn tick(&mut self, now: Now, offered: &[MemberId]) -> Vec<MemberId> {
        self.0.retain(|member, _| offered.contains(member));
        for member in offered {
            self.0.entry(*member).or_insert(now + RETRY_INTERVAL);
        }
        let timed_out = self.0.iter().filter(|(_, deadline)| now >= **deadline);
        let timed_out: Vec<_> = timed_out.map(|(member, _)| *member).collect();
        self.0.retain(|member, _| !timed_out.contains(member));
        timed_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Blob, BlobId};

    const LEADER: MemberId = MemberId([1; 16]);

    fn at(seconds: u64) -> Now {
        Duration::from_secs(seconds)
    }

    fn offer(index: u64) -> Offer {
        Offer {
            from: LEADER,
            position: Position { index, term: 2 },
            members: Members::default(),
            message: Bytes::new(),
        }
    }

    fn blobs(ids: &[u8]) -> Vec<Blob> {
        let one = |id: &u8| Blob {
            id: BlobId([*id; 32]),
            bytes: Bytes::new(),
        };
        ids.iter().map(one).collect()
    }

    #[test]
    fn next_chunk_is_requested_after_the_previous_is_stored() {
        let mut incoming = Incoming::new(at(0), offer(9));
        let data = |text: &'static str| Content::Data(Bytes::from_static(text.as_bytes()));
        let next = incoming.handle_chunk(at(0), LEADER, 9, Place::Data(0), data("all"));
        assert_eq!(next, Next::Request(LEADER, Place::Data(3)));
        let again = incoming.handle_chunk(at(0), LEADER, 9, Place::Data(0), data("all"));
        assert_eq!(again, Next::Wait, "a duplicate");
        let other = incoming.handle_chunk(at(0), LEADER, 8, Place::Data(3), data("x"));
        assert_eq!(other, Next::Wait, "another snapshot");
        let end = incoming.handle_chunk(at(0), LEADER, 9, Place::Data(3), data(""));
        assert_eq!(end, Next::Request(LEADER, Place::Blobs(None)));
        let two = Content::Blobs(blobs(&[1, 2]));
        let write = |first, ids| {
            let blobs = blobs(ids);
            Next::Write(Received { first, blobs })
        };
        let next = incoming.handle_chunk(at(0), LEADER, 9, Place::Blobs(None), two);
        assert_eq!(next, write(true, &[1, 2]));
        assert_eq!(incoming.tick(at(9)), Next::Wait, "the disk is slow");
        let place = Place::Blobs(Some(BlobId([2; 32])));
        assert_eq!(incoming.written(at(9)), Next::Request(LEADER, place));
        let end = incoming.handle_chunk(at(9), LEADER, 9, place, Content::Blobs(Vec::new()));
        assert_eq!(end, write(false, &[]));
        assert_eq!(incoming.written(at(9)), Next::Complete);
        assert_eq!(incoming.into_snapshot().data, "all");
    }

    #[test]
    fn lost_chunk_is_retried_until_the_timeout() {
        let mut incoming = Incoming::new(at(0), offer(9));
        let again = Next::Request(LEADER, Place::Data(0));
        assert_eq!(incoming.tick(at(1)), Next::Wait);
        assert_eq!(incoming.tick(at(2)), again);
        assert_eq!(incoming.tick(at(3)), Next::Wait);
        assert!(incoming.refresh_offer(&offer(9)));
        assert!(!incoming.refresh_offer(&offer(10)));
        assert_eq!(incoming.tick(at(20)), Next::Abort);
        let gone = incoming.handle_chunk(at(20), LEADER, 9, Place::Data(0), Content::Gone);
        assert_eq!(gone, Next::Abort);
    }

    #[test]
    fn idle_receivers_time_out() {
        let mut outgoing = Outgoing::default();
        let [a, b, c] = [1, 2, 3].map(|byte| MemberId([byte; 16]));
        assert!(outgoing.tick(at(0), &[a, b, c]).is_empty());
        outgoing.record_request(at(1), b);
        assert_eq!(outgoing.tick(at(2), &[a, b]), [a], "and c has it");
        assert!(outgoing.tick(at(20), &[b]).is_empty());
        assert_eq!(outgoing.tick(at(21), &[b]), [b]);
        outgoing.tick(at(22), &[b]);
        assert!(!outgoing.stop(a) && outgoing.stop(b) && outgoing.is_empty());
    }
}

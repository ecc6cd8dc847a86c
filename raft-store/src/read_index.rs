//! Batches linearizable reads into Raft's ReadIndex requests.
//!
//! All waiting reads share one request. Reads that arrive while it is in flight wait for the next one.
//!
//! **Invariant**: a read is confirmed only by a request that was sent after the read arrived.

use std::time::Duration;

use crate::core::{Now, Ticket};

/// The time after which a request is resent, in case it or its response was lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(120);

/// A request ID, unique across members and restarts.
pub(crate) type Context = [u8; 16];

#[derive(Debug)]
struct Read {
    ticket: Ticket,
    deadline: Now,
    /// The first request sent after this read arrived, or 0 if there is none yet.
    round: u64,
}

/// The pending reads of one member.
#[derive(Debug)]
pub(crate) struct Reads {
    incarnation: u64,
    round: u64,
    waiting: Vec<Read>,
    in_flight: Vec<Read>,
    sent_at: Now,
}

impl Reads {
    /// `incarnation` is a random number that differs on each start.
    pub(crate) fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            round: 0,
            waiting: Vec::new(),
            in_flight: Vec::new(),
            sent_at: Now::ZERO,
        }
    }

    pub(crate) fn add(&mut self, ticket: Ticket, deadline: Now) {
        self.waiting.push(Read {
            ticket,
            deadline,
            round: 0,
        });
    }

    /// Returns the context of the next request to send to the leader, if one is due.
    pub(crate) fn next_request(&mut self, now: Now) -> Option<Context> {
        let due = if self.in_flight.is_empty() {
            !self.waiting.is_empty()
        } else {
            now >= self.sent_at + RETRY_INTERVAL
        };
        due.then(|| {
            self.round += 1;
            self.sent_at = now;
            for read in self.waiting.drain(..) {
                let round = self.round;
                self.in_flight.push(Read { round, ..read });
            }
            context(self.incarnation, self.round)
        })
    }

    /// Removes and returns the reads that this response confirms.
    pub(crate) fn confirmed(&mut self, response: &[u8]) -> Vec<Ticket> {
        let round = response
            .last_chunk()
            .map_or(0, |round| u64::from_be_bytes(*round));
        if response != context(self.incarnation, round) {
            return Vec::new();
        }
        let confirmed = self.in_flight.extract_if(.., |read| read.round <= round);
        confirmed.map(|read| read.ticket).collect()
    }

    /// Removes the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<Ticket> {
        let mut expired = Vec::new();
        for reads in [&mut self.waiting, &mut self.in_flight] {
            reads.retain(|read| {
                let is_expired = read.deadline <= now;
                if is_expired {
                    expired.push(read.ticket);
                }
                !is_expired
            });
        }
        expired
    }
}

fn context(incarnation: u64, round: u64) -> Context {
    let mut context = [0; 16];
    context[..8].copy_from_slice(&incarnation.to_be_bytes());
    context[8..].copy_from_slice(&round.to_be_bytes());
    context
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Now {
        Duration::from_millis(millis)
    }

    #[test]
    fn reads_share_a_request_sent_after_their_arrival() {
        let mut reads = Reads::new(7);
        assert_eq!(reads.next_request(at(0)), None);
        reads.add(1, at(500));
        let first = reads.next_request(at(0)).expect("due");
        reads.add(2, at(200));
        reads.add(3, at(500));
        assert_eq!(reads.next_request(at(50)), None, "one request at a time");
        assert_eq!(reads.confirmed(&first), [1]);
        let second = reads.next_request(at(50)).expect("due");
        assert_eq!(reads.confirmed(&first), [], "a duplicate response");
        reads.add(4, at(900));
        let third = reads.next_request(at(170)).expect("a retry");
        assert_eq!(reads.expire(at(200)), [2]);
        assert_eq!(reads.confirmed(&second), [3], "late but still valid");
        assert_eq!(reads.confirmed(&third), [4]);
        assert_eq!(reads.next_request(at(900)), None);
    }

    #[test]
    fn contexts_differ_between_incarnations() {
        let mut incarnations = [Reads::new(1), Reads::new(2)];
        let requests = incarnations.each_mut().map(|reads| {
            reads.add(1, at(9));
            reads.next_request(at(0)).expect("due")
        });
        assert_ne!(requests[0], requests[1]);
        assert_eq!(incarnations[1].confirmed(&requests[0]), []);
    }
}

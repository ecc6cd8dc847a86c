//! Records which numbered rows a database has acknowledged, and checks its contents and its backups against that. Pure.
//!
//! A *session* is a connection to a running copy of the database. It reads all rows, and then appends one at a time, each
//! with the session's number. Times are seconds on the clock of the test.

/// Consecutive rows that one session wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The session.
    pub session: usize,
    /// The lowest row number. They start at 1.
    pub first: u64,
    /// The highest row number.
    pub last: u64,
}

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq)]
pub enum Violation {
    /// The rows are not a gapless prefix of what some session left behind.
    NoPrefix,
    /// The database has lost this many acknowledged rows, although it has not failed over.
    Loss(usize),
    /// A failover has lost the acknowledged rows of this many seconds.
    ExcessiveLoss(f64),
    /// An acknowledged row that a failover had dropped is back.
    SupersededData,
    /// A session on this host has written after a later session began.
    SecondWriter(String),
    /// A backup lacks this many rows that were acknowledged before its time.
    StaleBackup(usize),
}

/// A change of the database's host.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Failover {
    /// The number of acknowledged rows that it lost.
    pub rows: usize,
    /// The time from the first of them to the last.
    pub seconds: f64,
}

/// The history of one database.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The seconds that a failover may lose. With `None`, a change of the host must lose nothing.
    pub max_loss: Option<f64>,
    /// The changes of its host so far.
    pub failovers: Vec<Failover>,
    sessions: Vec<Session>,
}

#[derive(Debug)]
struct Session {
    host: String,
    /// The rows that it found.
    base: Vec<Run>,
    /// The number of rows that it has sent. The last one may be unacknowledged.
    sent: u64,
    /// The time of each acknowledgement.
    acknowledged: Vec<f64>,
}

impl Ledger {
    /// Checks the rows that a new session has found, and returns the session's number.
    pub fn open(&mut self, host: &str, found: &[Run]) -> Result<usize, Violation> {
        self.check_prefix(found)?;
        if let Some(previous) = self.sessions.len().checked_sub(1) {
            let expected = self.rows(previous);
            let shared = shared_rows(found, &expected);
            if !self.acknowledged_after(found, shared).is_empty() {
                return Err(Violation::SupersededData);
            }
            let lost = self.acknowledged_after(&expected, shared);
            let ends = lost.first().zip(lost.last());
            let seconds = ends.map_or(0.0, |(first, last)| last - first);
            let rows = lost.len();
            let has_moved = self.sessions[previous].host != host;
            match self.max_loss.filter(|_| has_moved) {
                None if rows > 0 => return Err(Violation::Loss(rows)),
                Some(limit) if seconds > limit => return Err(Violation::ExcessiveLoss(seconds)),
                _ => self
                    .failovers
                    .extend(has_moved.then_some(Failover { rows, seconds })),
            }
        }
        self.sessions.push(Session {
            host: host.to_owned(),
            base: found.to_vec(),
            sent: 0,
            acknowledged: Vec::new(),
        });
        Ok(self.sessions.len() - 1)
    }

    /// Returns the number of the row that a session is about to send.
    pub fn send(&mut self, session: usize) -> u64 {
        let session = &mut self.sessions[session];
        session.sent += 1;
        length(&session.base) + session.sent
    }

    /// Records that the database has acknowledged a session's last row.
    pub fn acknowledge(&mut self, session: usize, now: f64) -> Result<(), Violation> {
        self.sessions[session].acknowledged.push(now);
        match session + 1 == self.sessions.len() {
            true => Ok(()),
            false => Err(Violation::SecondWriter(self.sessions[session].host.clone())),
        }
    }

    /// Returns the latest session and its host, once it has written a row.
    #[must_use]
    pub fn writer(&self) -> Option<(usize, &str)> {
        let latest = self.sessions.last()?;
        (!latest.acknowledged.is_empty()).then(|| (self.sessions.len() - 1, &*latest.host))
    }

    /// Returns the number of sessions so far.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the number of rows that were ever acknowledged.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.sessions.iter().map(|it| it.acknowledged.len()).sum()
    }

    /// Checks the rows of a backup that claims to have the database's contents at `time`.
    pub fn check_backup(&self, found: &[Run], time: f64) -> Result<(), Violation> {
        self.check_prefix(found)?;
        let has_written = |it: &Session| it.acknowledged.first().is_some_and(|it| *it < time);
        let Some(writer) = self.sessions.iter().rposition(has_written) else {
            return Ok(());
        };
        let mut expected = self.rows(writer);
        // Once a session has ended, the database may have failed over before the next one could see that.
        if self.sessions[writer].acknowledged.last() < Some(&time) {
            for later in &self.sessions[writer + 1..] {
                expected = truncated(&expected, shared_rows(&expected, &later.base));
                if !later.acknowledged.is_empty() {
                    break;
                }
            }
        }
        let missing = self.acknowledged_after(&expected, shared_rows(found, &expected));
        match missing.iter().filter(|it| **it < time).count() {
            0 => Ok(()),
            rows => Err(Violation::StaleBackup(rows)),
        }
    }

    fn check_prefix(&self, found: &[Run]) -> Result<(), Violation> {
        let is_prefix = found.last().is_none_or(|run| {
            run.session < self.sessions.len()
                && truncated(&self.rows(run.session), run.last) == found
        });
        is_prefix.then_some(()).ok_or(Violation::NoPrefix)
    }

    /// Returns the rows that a session has found or sent.
    fn rows(&self, session: usize) -> Vec<Run> {
        let Session { base, sent, .. } = &self.sessions[session];
        let own = (*sent > 0).then(|| Run {
            session,
            first: length(base) + 1,
            last: length(base) + sent,
        });
        base.iter().copied().chain(own).collect()
    }

    /// Returns when the rows with a number above `start` were acknowledged. Omits those that never were.
    fn acknowledged_after(&self, rows: &[Run], start: u64) -> Vec<f64> {
        let of_run = |run: &Run| {
            let times = (run.first..=run.last).zip(&self.sessions[run.session].acknowledged);
            times.filter_map(|(number, time)| (number > start).then_some(*time))
        };
        rows.iter().flat_map(of_run).collect()
    }
}

fn length(rows: &[Run]) -> u64 {
    rows.last().map_or(0, |run| run.last)
}

fn truncated(rows: &[Run], length: u64) -> Vec<Run> {
    let kept = rows.iter().filter(|run| run.first <= length);
    kept.map(|run| Run {
        last: run.last.min(length),
        ..*run
    })
    .collect()
}

/// Returns the length of the common prefix.
fn shared_rows(one: &[Run], other: &[Run]) -> u64 {
    let mut shared = 0;
    for (one, other) in one.iter().zip(other) {
        if one.session != other.session {
            break;
        }
        shared = one.last.min(other.last);
        if one.last != other.last {
            break;
        }
    }
    shared
}

#[cfg(test)]
mod tests {
    use super::Violation::{
        ExcessiveLoss, Loss, NoPrefix, SecondWriter, StaleBackup, SupersededData,
    };
    use super::*;

    fn runs(all: &[(usize, u64, u64)]) -> Vec<Run> {
        let run = |&(session, first, last)| Run {
            session,
            first,
            last,
        };
        all.iter().map(run).collect()
    }

    fn write(ledger: &mut Ledger, session: usize, times: std::ops::RangeInclusive<u8>) {
        for time in times {
            ledger.send(session);
            ledger.acknowledge(session, time.into()).unwrap();
        }
    }

    /// Host `a` has acknowledged rows 1 to 10, one each second, and has not responded to row 11.
    fn ten_rows() -> Ledger {
        let mut ledger = Ledger {
            max_loss: Some(3.0),
            ..Ledger::default()
        };
        ledger.open("a", &[]).unwrap();
        write(&mut ledger, 0, 1..=10);
        ledger.send(0);
        ledger
    }

    /// Host `b` has continued after row 8, from second 20 to 22.
    fn failed_over() -> Ledger {
        let mut ledger = ten_rows();
        ledger.open("b", &runs(&[(0, 1, 8)])).unwrap();
        write(&mut ledger, 1, 20..=22);
        ledger
    }

    #[test]
    fn only_a_failover_may_lose_rows() {
        for (host, found, expected) in [
            ("a", &[(0, 1, 10)][..], Ok(1)),
            ("a", &[(0, 1, 11)], Ok(1)),
            ("a", &[(0, 1, 9)], Err(Loss(1))),
            ("a", &[], Err(Loss(10))),
            ("b", &[(0, 1, 6)], Ok(1)),
            ("b", &[(0, 1, 5)], Err(ExcessiveLoss(4.0))),
            ("b", &[], Err(ExcessiveLoss(9.0))),
            ("a", &[(0, 1, 12)], Err(NoPrefix)),
            ("b", &[(0, 2, 10)], Err(NoPrefix)),
            ("b", &[(0, 1, 4), (0, 6, 10)], Err(NoPrefix)),
            ("a", &[(0, 1, 10), (1, 11, 11)], Err(NoPrefix)),
        ] {
            assert_eq!(
                ten_rows().open(host, &runs(found)),
                expected,
                "{host} {found:?}"
            );
        }
    }

    #[test]
    fn a_planned_move_may_lose_nothing() {
        let mut ledger = ten_rows();
        ledger.max_loss = None;
        assert_eq!(ledger.open("b", &runs(&[(0, 1, 9)])), Err(Loss(1)));
    }

    #[test]
    fn a_failover_is_final() {
        let rows = 2;
        let seconds = 1.0;
        assert_eq!(failed_over().failovers, [Failover { rows, seconds }]);
        assert_eq!(
            failed_over().acknowledge(0, 23.0),
            Err(SecondWriter("a".into()))
        );
        for (host, found, expected) in [
            ("b", &[(0, 1, 8), (1, 9, 11)][..], Ok(2)),
            ("b", &[(0, 1, 8), (1, 9, 10)], Err(Loss(1))),
            ("a", &[(0, 1, 10)], Err(SupersededData)),
            ("b", &[(0, 1, 9), (1, 10, 11)], Err(NoPrefix)),
            ("c", &[(0, 1, 7)], Err(ExcessiveLoss(14.0))),
        ] {
            assert_eq!(
                failed_over().open(host, &runs(found)),
                expected,
                "{host} {found:?}"
            );
        }
    }

    #[test]
    fn a_backup_has_the_rows_of_its_time() {
        for (time, found, expected) in [
            (5.5, &[(0, 1, 5)][..], Ok(())),
            (5.5, &[(0, 1, 11)], Ok(())),
            (5.5, &[(0, 1, 4)], Err(StaleBackup(1))),
            (5.5, &[], Err(StaleBackup(5))),
            (5.5, &[(0, 2, 5)], Err(NoPrefix)),
            (9.5, &[(0, 1, 8)], Err(StaleBackup(1))),
            (15.0, &[(0, 1, 8)], Ok(())),
            (15.0, &[(0, 1, 7)], Err(StaleBackup(1))),
            (21.5, &[(0, 1, 8), (1, 9, 10)], Ok(())),
            (21.5, &[(0, 1, 11)], Err(StaleBackup(2))),
        ] {
            assert_eq!(
                failed_over().check_backup(&runs(found), time),
                expected,
                "{time} {found:?}"
            );
        }
    }
}

//! Disaster recovery: seeding a new cluster from a backup, and forcing a new cluster after the loss of quorum.
//!
//! Both leave a single voter. Former members count as removed: their messages are ignored, and they stop when notified.
//!
//! **Invariant**: the new log replaces the old one atomically.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use crate::consensus::replay_conf_change;
use crate::disk::Disk;
use crate::driver::{catch_panic, restore_machine};
use crate::log::{
    BlobChange, Entry, HardState, MemberId, Payload, Piece, Received, Snapshot, Write,
};
use crate::machine::{Blob, Machine};
use crate::membership::{Member, Members};

/// Writes an initial state to the disk of a joining member. After [`Self::finish`], it forms a single-member cluster.
#[derive(Debug)]
pub struct Seeding<'a, D> {
    disk: &'a mut D,
    member: MemberId,
    is_first: bool,
}

impl<'a, D: Disk> Seeding<'a, D> {
    /// Starts seeding the disk of `member`, which must be empty.
    pub fn new(disk: &'a mut D, member: MemberId) -> Self {
        Self {
            disk,
            member,
            is_first: true,
        }
    }

    /// Stores a blob.
    pub fn put(&mut self, blob: Blob) -> io::Result<()> {
        let received = Received {
            first: std::mem::take(&mut self.is_first),
            blobs: vec![blob],
        };
        self.disk.write(&Write {
            received: Some(received),
            ..Write::default()
        })
    }

    /// Stores the machine's state.
    pub fn finish(self, state: Bytes) -> io::Result<()> {
        let first = HardState {
            term: 1,
            vote: 0,
            commit: 1,
        };
        self.disk.write(&Write {
            hard: Some(first),
            install: Some(Snapshot {
                index: first.commit,
                term: first.term,
                members: Members::single(self.member),
                data: state,
            }),
            ..Write::default()
        })
    }
}

/// The state of a stopped member with its whole log applied. This may include uncommitted entries, which cannot be
/// identified without a quorum.
#[derive(Debug)]
pub struct Survivor<M> {
    /// The member.
    pub member: MemberId,
    /// The machine's state after the last entry.
    pub machine: M,
    /// The index of the last entry.
    pub last: u64,
    members: Members,
    /// All current and former members.
    known: BTreeSet<MemberId>,
    term: u64,
    blobs: Vec<BlobChange>,
}

impl<M: Machine> Survivor<M> {
    /// Replays the log of `member` into `machine`, which must be new. Returns `None` if the member never joined a
    /// cluster.
    pub fn read(disk: &mut impl Disk, member: MemberId, machine: M) -> io::Result<Option<Self>> {
        let stored = disk.load()?;
        if stored.joining {
            return Ok(None);
        }
        let members = match &stored.snapshot {
            Some(snapshot) => snapshot.members.clone(),
            None => Members::single(member),
        };
        let mut survivor = Self {
            member,
            machine,
            last: stored.snapshot.as_ref().map_or(0, |it| it.index),
            known: members.known_ids().collect(),
            members,
            term: stored.hard.term,
            blobs: Vec::new(),
        };
        catch_panic(|| {
            if let Some(snapshot) = &stored.snapshot {
                restore_machine(&mut survivor.machine, snapshot)?;
            }
            stored
                .entries
                .into_iter()
                .for_each(|entry| survivor.apply(entry));
            Ok(())
        })
        .map_err(|ended| io::Error::other(ended.to_string()))?;
        Ok(Some(survivor))
    }

    fn apply(&mut self, entry: Entry) {
        self.last = entry.index;
        match entry.payload {
            Payload::Empty => {}
            Payload::Members(change) => {
                let replayed = replay_conf_change(&mut self.members, &change);
                replayed.expect("malformed membership change");
                self.known.extend(self.members.known_ids());
            }
            Payload::Command { command, blobs, .. } => {
                drop(self.machine.apply(entry.index, &command));
                let released = self.machine.released().into_iter();
                self.blobs.extend(blobs.into_iter().map(BlobChange::Put));
                self.blobs.extend(released.map(BlobChange::Delete));
            }
        }
    }

    /// Returns the other members, which [`Self::force_new_cluster`] removes.
    pub fn others(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        let all = self.members.list().iter();
        all.filter(|(id, _)| **id != self.member)
            .map(|(id, member)| (*id, member))
    }

    /// Makes this member a single-member cluster with the machine's current state. `disk` must be the one that was
    /// read.
    pub fn force_new_cluster(mut self, disk: &mut impl Disk) -> io::Result<()> {
        // An entry in a new term distinguishes this log from those of the former members.
        let index = self.last + 1;
        let term = self.term + 1;
        self.known.remove(&self.member);
        let members = self.members.only(self.member, self.known);
        let state = M::snapshot(&self.machine.view());
        disk.write(&Write {
            hard: Some(HardState {
                term,
                vote: 0,
                commit: index,
            }),
            entries: vec![Entry {
                index,
                term,
                payload: Payload::Empty,
            }],
            piece: Some(Piece {
                index,
                term,
                members,
                offset: 0,
                data: state,
                last: true,
            }),
            blobs: self.blobs,
            ..Write::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Compaction, Core, End, Input, Output};
    use crate::disk::MemoryDisk;
    use crate::log::{ClusterId, Identity, Stored};
    use crate::machine::BlobId;
    use crate::membership::Role;
    use crate::message::Message;

    /// Concatenates all commands.
    #[derive(Debug, Default, Clone, PartialEq)]
    struct Notes(String);

    impl Machine for Notes {
        type View = Self;

        fn apply(&mut self, _: u64, command: &[u8]) -> Bytes {
            self.0.push_str(&String::from_utf8_lossy(command));
            Bytes::new()
        }

        fn view(&self) -> Self {
            self.clone()
        }

        fn snapshot(view: &Self) -> Bytes {
            view.0.clone().into()
        }

        fn restore(&mut self, snapshot: &[u8]) -> Result<(), crate::RestoreError> {
            self.0 = std::str::from_utf8(snapshot)?.to_owned();
            Ok(())
        }
    }

    const CLUSTER: ClusterId = ClusterId([9; 16]);

    fn id(byte: u8) -> MemberId {
        MemberId([byte; 16])
    }

    fn blob(byte: u8) -> Blob {
        Blob {
            id: BlobId([byte; 32]),
            bytes: Bytes::from(vec![byte]),
        }
    }

    fn disk_of(byte: u8) -> MemoryDisk {
        MemoryDisk::joining().owned_by(Identity {
            cluster: CLUSTER,
            member: id(byte),
        })
    }

    /// Returns the disk of one of three members, with one command in the snapshot and one in the log.
    fn disk_of_three(byte: u8) -> MemoryDisk {
        let mut disk = disk_of(byte);
        let member = |byte| {
            let role = Role::Voter;
            let context = Bytes::new();
            (id(byte), Member { role, context })
        };
        let members = Members::of([1, 2, 3].map(member));
        let command = Payload::Command {
            request_id: [0; 16],
            command: Bytes::from_static(b"b"),
            blobs: vec![blob(7)],
        };
        let write = Write {
            hard: Some(HardState {
                term: 4,
                vote: 0,
                commit: 5,
            }),
            install: Some(Snapshot {
                index: 5,
                term: 4,
                members,
                data: Bytes::from_static(b"a"),
            }),
            entries: vec![Entry {
                index: 6,
                term: 4,
                payload: command,
            }],
            ..Write::default()
        };
        disk.write(&write).expect("written");
        disk
    }

    fn core_on(disk: &mut MemoryDisk, byte: u8) -> (Core, Stored) {
        let stored = disk.load().expect("readable");
        let core = Core::new(id(byte), &stored, Compaction::default(), 1);
        (core, stored)
    }

    #[test]
    fn forced_cluster_keeps_the_whole_log() {
        let mut disk = disk_of_three(1);
        let read = Survivor::read(&mut disk, id(1), Notes::default());
        let survivor = read.expect("readable").expect("has a state");
        assert_eq!((survivor.last, survivor.machine.0.as_str()), (6, "ab"));
        let others: Vec<_> = survivor.others().map(|(id, _)| id).collect();
        assert_eq!(others, [id(2), id(3)]);
        survivor.force_new_cluster(&mut disk).expect("written");
        assert_eq!(
            disk.blob(blob(7).id).expect("readable"),
            Some(blob(7).bytes)
        );
        let (mut core, stored) = core_on(&mut disk, 1);
        assert_eq!(stored.snapshot.expect("present").data, "ab");
        assert!(stored.entries.is_empty() && stored.hard.term > 4);
        assert!(core.is_alone());
        core.step(std::time::Duration::from_secs(1), Input::Tick);
        assert!(core.status().is_leader());
    }

    #[test]
    fn former_members_are_ignored_and_stop() {
        let mut disk = disk_of_three(1);
        let read = Survivor::read(&mut disk, id(1), Notes::default());
        let survivor = read.expect("readable").expect("has a state");
        survivor.force_new_cluster(&mut disk).expect("written");
        let (mut single, _) = core_on(&mut disk, 1);
        let (mut lost, _) = core_on(&mut disk_of_three(2), 2);
        let mut sent: Vec<Message> = Vec::new();
        for second in 1..60 {
            let now = std::time::Duration::from_secs(second);
            single.step(now, Input::Tick);
            let outputs = lost.step(now, Input::Tick).into_iter();
            sent.extend(outputs.filter_map(|output| match output {
                Output::Send(message) if message.to == id(1) => Some(message),
                _ => None,
            }));
        }
        assert!(!sent.is_empty());
        let now = std::time::Duration::from_secs(60);
        let before = single.status();
        for message in sent {
            for response in single.step(now, Input::Message(message)) {
                let Output::Send(response) = response else {
                    panic!("{response:?}")
                };
                let ended = lost.step(now, Input::Message(response));
                assert!(ended.contains(&Output::End(End::Removed)), "{ended:?}");
            }
        }
        assert_eq!(single.status(), before);
    }

    #[test]
    fn seeded_cluster_has_its_state_and_blobs() {
        let mut disk = disk_of(4);
        let unread = Survivor::read(&mut disk, id(4), Notes::default());
        assert!(unread.expect("readable").is_none(), "it has no state yet");
        let mut seeding = Seeding::new(&mut disk, id(4));
        seeding.put(blob(1)).expect("written");
        seeding.put(blob(2)).expect("written");
        let finished = seeding.finish(Bytes::from_static(b"ab"));
        finished.expect("written");
        assert_eq!(disk.blobs(None).expect("readable"), [blob(1), blob(2)]);
        let (mut core, stored) = core_on(&mut disk, 4);
        assert_eq!(stored.snapshot.expect("present").data, "ab");
        core.step(std::time::Duration::from_secs(1), Input::Tick);
        assert!(core.status().is_leader() && core.is_alone());
    }
}

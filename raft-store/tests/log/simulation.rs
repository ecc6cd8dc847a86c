//! A single-threaded simulation of power loss, full disks and corruption, with the real core and `DurableDisk` on a
//! simulated file. A failing seed prints how to replay it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft_store::sim::{SeededRng, SimulatedFile};
use raft_store::{
    BlobChange, ClusterId, Compaction, Core, Disk, DurableDisk, Identity, Input, Machine, MemberId,
    OpenError, Output, Payload, Proposal, RandomAccessFile, Reply, Stored,
};

use crate::journal::{Counts, Journal, RETAINED, blob, command};

const IDENTITY: Identity = Identity {
    cluster: ClusterId([5; 16]),
    member: MemberId([6; 16]),
};

type File = DurableDisk<SimulatedFile>;

/// A manually driven core, state machine and disk.
struct Harness {
    core: Core,
    journal: Journal,
    disk: File,
    file: Arc<SimulatedFile>,
    now: Duration,
    blobs: Vec<BlobChange>,
    next_ticket: u64,
    /// The pending tickets and their commands.
    open: Vec<(u64, (u64, u64))>,
    acknowledged: BTreeSet<(u64, u64)>,
    rejected: u64,
}

fn create() -> Arc<SimulatedFile> {
    let file = Arc::new(SimulatedFile::new());
    drop(File::create_on(Arc::clone(&file), "test".to_owned(), IDENTITY).expect("creates"));
    file
}

fn open(file: &Arc<SimulatedFile>) -> Result<(File, Stored), String> {
    let opened = File::open_on(Arc::clone(file), "test".to_owned());
    let mut disk = opened.map_err(|error| match error {
        OpenError::Io { file, source } => format!("{file}: {source}"),
        error => error.to_string(),
    })?;
    let stored = disk.load().map_err(|error| error.to_string())?;
    Ok((disk, stored))
}

impl Harness {
    fn open(file: Arc<SimulatedFile>) -> Self {
        let (disk, stored) = open(&file).expect("opens");
        Self::new(file, disk, &stored)
    }

    fn new(file: Arc<SimulatedFile>, disk: File, stored: &Stored) -> Self {
        let mut journal = Journal::default();
        if let Some(snapshot) = &stored.snapshot {
            journal.restore(&snapshot.data).expect("restores");
        }
        let compaction = Compaction {
            entries: 20,
            bytes: 1 << 30,
        };
        Self {
            core: Core::new(IDENTITY.member, stored, compaction, 1),
            journal,
            disk,
            file,
            now: Duration::ZERO,
            blobs: Vec::new(),
            next_ticket: 0,
            open: Vec::new(),
            acknowledged: BTreeSet::new(),
            rejected: 0,
        }
    }

    /// Steps the core and executes its outputs. An error is fatal to the store.
    fn step(&mut self, input: Input) -> io::Result<()> {
        let mut outputs: std::collections::VecDeque<_> = self.core.step(self.now, input).into();
        while let Some(output) = outputs.pop_front() {
            let input = match output {
                Output::Persist(mut write) => {
                    write.blobs = std::mem::take(&mut self.blobs);
                    match self.disk.write(&write) {
                        Ok(()) => Input::Persisted(write.sequence),
                        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                            self.blobs = write.blobs;
                            Input::NoRoom(write.sequence)
                        }
                        Err(error) => return Err(error),
                    }
                }
                Output::Apply(committed) => {
                    for committed in committed {
                        let Payload::Command { command, blobs, .. } = committed.entry.payload
                        else {
                            continue;
                        };
                        self.journal.apply(committed.entry.index, &command);
                        self.blobs.extend(blobs.into_iter().map(BlobChange::Put));
                        let released = self.journal.released().into_iter();
                        self.blobs.extend(released.map(BlobChange::Delete));
                        if let Some(ticket) = committed.ticket {
                            let command = self.complete(ticket);
                            self.acknowledged.insert(command);
                        }
                    }
                    continue;
                }
                Output::Reply(ticket, Reply::NoRoom { .. }) => {
                    self.complete(ticket);
                    self.rejected += 1;
                    continue;
                }
                Output::Snapshot(index) => Input::Snapshot {
                    index,
                    data: Journal::snapshot(&self.journal.view()),
                },
                output => panic!("{output:?}"),
            };
            outputs.extend(self.core.step(self.now, input));
        }
        Ok(())
    }

    fn complete(&mut self, ticket: u64) -> (u64, u64) {
        let position = self.open.iter().position(|(open, _)| *open == ticket);
        self.open.swap_remove(position.expect("answered once")).1
    }

    fn tick(&mut self) -> io::Result<()> {
        self.now += Duration::from_millis(300);
        self.step(Input::Tick)
    }

    /// Elects the core after a start. Applying the committed entries may take a tick first.
    fn elect(&mut self) -> io::Result<()> {
        self.tick()?;
        if !self.core.status().is_leader() {
            self.tick()?;
        }
        Ok(())
    }

    /// Proposes the next commands of some writers at once.
    fn propose(&mut self, next: &mut Counts, rng: &mut SeededRng) -> io::Result<()> {
        let count = 1 + rng.below(5);
        let proposals = (0..count).map(|_| {
            let writer = rng.below(3);
            let number = next.entry(writer).or_default();
            self.next_ticket += 1;
            self.open.push((self.next_ticket, (writer, *number)));
            *number += 1;
            Proposal {
                ticket: self.next_ticket,
                request_id: [0; 16],
                command: command(writer, *number - 1),
                blobs: vec![blob(writer, *number - 1)],
                deadline: Duration::MAX,
            }
        });
        let proposals = proposals.collect();
        self.step(Input::Propose(proposals))
    }

    /// Checks that all acknowledged commands were applied and that only the latest blobs remain.
    fn check(&mut self, acknowledged: &BTreeSet<(u64, u64)>) -> io::Result<()> {
        let counts = self.journal.view();
        for (writer, number) in acknowledged {
            let count = counts.get(writer).copied().unwrap_or_default();
            assert!(
                *number < count,
                "{writer}:{number} was acknowledged and is lost"
            );
        }
        let unwritten = self.blobs.clone();
        for (writer, count) in counts {
            for number in 0..count {
                let expected = blob(writer, number);
                let change = unwritten.iter().rev().find_map(|change| match change {
                    BlobChange::Put(blob) => {
                        (blob.id == expected.id).then(|| Some(blob.bytes.clone()))
                    }
                    BlobChange::Delete(id) => (*id == expected.id).then_some(None),
                });
                let found = match change {
                    Some(found) => found,
                    None => self.disk.blob(expected.id)?,
                };
                let retained = number + RETAINED >= count;
                assert_eq!(
                    found,
                    retained.then_some(expected.bytes),
                    "blob of {writer}:{number}"
                );
            }
        }
        Ok(())
    }
}

/// Runs all seeds, or only the one in `SEED`.
fn seeds(test: &str, count: u64, run: impl Fn(u64)) {
    let requested = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let count = std::env::var("SEEDS")
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(count);
    for seed in requested.map_or(0..count, |seed| seed..seed + 1) {
        let run = std::panic::AssertUnwindSafe(|| run(seed));
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("replay: SEED={seed} cargo test -p raft-store simulation::{test}");
            std::panic::resume_unwind(panic);
        }
    }
}

#[test]
fn acknowledged_commands_survive_power_loss() {
    seeds("acknowledged_commands_survive", 60, |seed| {
        let mut rng = SeededRng::new(seed);
        let mut file = create();
        let mut acknowledged = BTreeSet::new();
        for _ in 0..6 {
            if rng.below(10) > 0 {
                file.cut_power(rng.below(200));
            }
            let (disk, stored) = match open(&file) {
                Ok(opened) => opened,
                Err(error) => {
                    assert!(file.is_dead(), "{error}");
                    file = Arc::new(file.after_power_loss(&mut rng));
                    continue;
                }
            };
            let mut harness = Harness::new(Arc::clone(&file), disk, &stored);
            let mut run = || -> io::Result<()> {
                harness.elect()?;
                harness.check(&acknowledged)?;
                let mut next = harness.journal.view();
                for _ in 0..rng.below(60) {
                    if rng.below(4) == 0 {
                        harness.tick()?;
                    } else {
                        harness.propose(&mut next, &mut rng)?;
                    }
                }
                Ok(())
            };
            if let Err(error) = run() {
                assert!(file.is_dead(), "{error}");
            }
            acknowledged.append(&mut harness.acknowledged);
            // Power is lost mid-operation, while idle, after closing, or not at all.
            let idle = file.after_power_loss(&mut rng);
            drop(harness);
            let closed = file.after_power_loss(&mut rng);
            file = Arc::new(match rng.below(3) {
                0 => idle,
                1 => closed,
                _ if file.is_dead() => closed,
                _ => SimulatedFile::holding(file.bytes()),
            });
        }
        let mut harness = Harness::open(file);
        harness.elect().expect("elected");
        harness.check(&acknowledged).expect("reads");
    });
}

#[test]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    seeds("a_full_disk", 60, |seed| {
        let mut rng = SeededRng::new(seed);
        let file = create();
        let mut harness = Harness::open(Arc::clone(&file));
        harness.elect().expect("elected");
        for _ in 0..3 {
            let mut next = harness.journal.view();
            for _ in 0..rng.below(30) {
                harness.propose(&mut next, &mut rng).expect("free space");
            }
            harness.file.set_write_limit(Some(rng.below(30)));
            let rejected = harness.rejected;
            while harness.rejected == rejected {
                harness.propose(&mut next, &mut rng).expect("still running");
            }
            let before = harness.acknowledged.len();
            for _ in 0..6 {
                harness
                    .propose(&mut Counts::new(), &mut rng)
                    .expect("still running");
                harness.tick().expect("still running");
            }
            assert_eq!(harness.acknowledged.len(), before, "the disk is full");
            // A crash now loses nothing that was acknowledged.
            let after = Arc::new(file.after_power_loss(&mut rng));
            let mut crashed = Harness::open(after);
            crashed.elect().expect("elected");
            crashed.check(&harness.acknowledged).expect("reads");
            harness.file.set_write_limit(None);
            for _ in 0..5 {
                harness.tick().expect("free space");
            }
            let mut next = harness.journal.view();
            harness.propose(&mut next, &mut rng).expect("free space");
            assert!(harness.acknowledged.len() > before, "space was freed");
            assert!(harness.open.is_empty());
        }
        let acknowledged = std::mem::take(&mut harness.acknowledged);
        harness.check(&acknowledged).expect("reads");
        drop(harness);
        let mut harness = Harness::open(file);
        harness.elect().expect("elected");
        harness.check(&acknowledged).expect("reads");
    });
}

/// A file with a snapshot, later entries and blobs.
struct Sample {
    name: &'static str,
    bytes: Vec<u8>,
    stored: Stored,
    /// The offsets that the last write changed.
    newest: Vec<usize>,
}

/// Returns a cleanly closed file and a crashed one.
fn samples() -> [Sample; 2] {
    let mut rng = SeededRng::new(1);
    let file = create();
    let mut harness = Harness::open(Arc::clone(&file));
    harness.elect().expect("elected");
    let mut next = Counts::new();
    while harness.acknowledged.len() < 130 {
        harness.propose(&mut next, &mut rng).expect("works");
        harness.tick().expect("works");
    }
    let before = file.bytes();
    harness.propose(&mut next, &mut rng).expect("works");
    let crashed = file.bytes();
    drop(harness);
    let closed = file.bytes();
    let sample = |name, before: &[u8], bytes: Vec<u8>| {
        let file = Arc::new(SimulatedFile::holding(bytes.clone()));
        let stored = open(&file).expect("opens").1;
        assert!(stored.snapshot.is_some() && !stored.entries.is_empty());
        let differs = |position: &usize| before.get(*position) != bytes.get(*position);
        let newest = (512..bytes.len()).filter(differs).collect();
        Sample {
            name,
            bytes,
            stored,
            newest,
        }
    };
    let closed = sample("closed", &crashed, closed);
    [closed, sample("crashed", &before, crashed)]
}

/// Returns true if a corrupted file is rejected. Panics on silent data loss.
fn is_rejected(bytes: Vec<u8>, expected: &Stored, case: &str) -> bool {
    let file = Arc::new(SimulatedFile::holding(bytes.clone()));
    match open(&file) {
        Err(error) => {
            let clear = ["damaged", "newer"].iter().any(|word| error.contains(word));
            assert!(clear, "{case}: {error}");
            assert!(file.bytes() == bytes, "{case}: the file was modified");
            true
        }
        Ok((mut disk, stored)) => {
            assert!(stored == *expected, "{case}: silent loss");
            for writer in 0..3 {
                for number in 0..200 {
                    let expected = blob(writer, number);
                    if let Some(bytes) = disk.blob(expected.id).expect("reads") {
                        assert_eq!(bytes, expected.bytes, "{case}");
                    }
                }
            }
            false
        }
    }
}

#[test]
fn bit_flip_is_detected_or_harmless() {
    for sample in samples() {
        let Sample {
            name,
            bytes,
            stored: expected,
            newest,
        } = sample;
        let mut rng = SeededRng::new(2);
        let used: Vec<_> = (512..bytes.len())
            .filter(|position| bytes[*position] != 0)
            .collect();
        // Flip bits in the header, in the last write, in non-zero bytes, and anywhere.
        let header = (0..320u64 * 8).step_by(3).map(|bit| (bit / 8, bit % 8));
        let header = header.chain((9 * 8..10 * 8).map(|bit| (bit / 8, bit % 8)));
        let mut among = |positions: &[usize], count| -> Vec<_> {
            let one = |_| {
                let position = rng.below(positions.len() as u64);
                let position = positions[usize::try_from(position).expect("fits")];
                (position as u64, rng.below(8))
            };
            (0..count).map(one).collect()
        };
        let newest = among(&newest, 150);
        let used = among(&used, 150);
        let all: Vec<_> = (0..bytes.len()).collect();
        let any = among(&all, 100);
        for (part, flips) in [
            ("header", header.collect::<Vec<_>>()),
            ("newest write", newest),
            ("used", used),
            ("any", any),
        ] {
            let count = flips.len();
            let mut rejected = 0;
            for (position, bit) in flips {
                let mut bytes = bytes.clone();
                bytes[usize::try_from(position).expect("fits")] ^= 1 << bit;
                let case = format!("{name}, bit {bit} of byte {position}");
                rejected += usize::from(is_rejected(bytes, &expected, &case));
            }
            println!("{name} file, {part}: {rejected} of {count} flips refused, the rest harmless");
            assert!(
                part != "header" || rejected == count,
                "the header has a checksum"
            );
        }
    }
}

#[test]
fn resized_file_is_rejected_or_complete() {
    for sample in samples() {
        let name = sample.name;
        let bytes = sample.bytes;
        let expected = sample.stored;
        let mut rng = SeededRng::new(3);
        let len = bytes.len() as u64;
        let fixed = [
            0,
            1,
            9,
            10,
            319,
            320,
            504,
            511,
            512,
            4095,
            4096,
            8192,
            len - 1,
        ];
        let random = (0..60).map(|_| rng.below(len));
        let pages = (0..40).map(|_| SeededRng::new(len).below(len / 4096) * 4096);
        let mut rejected = 0;
        let lengths: Vec<_> = fixed.into_iter().chain(random.chain(pages)).collect();
        for length in &lengths {
            let mut bytes = bytes.clone();
            bytes.truncate(usize::try_from(*length).expect("fits"));
            let case = format!("{name}, cut to {length}");
            rejected += usize::from(is_rejected(bytes, &expected, &case));
        }
        let count = lengths.len();
        println!("{name} file: {rejected} of {count} cuts refused, the rest lost nothing");
        for more in [1, 4096, 1 << 20] {
            let mut bytes = bytes.clone();
            bytes.resize(bytes.len() + more, 0);
            is_rejected(bytes, &expected, &format!("{name}, {more} longer"));
        }
    }
}

#[test]
fn half_of_a_log_is_rejected_or_complete() {
    seeds("half_of_a_log", 40, |seed| {
        let mut rng = SeededRng::new(seed);
        let file = create();
        let mut harness = Harness::open(Arc::clone(&file));
        harness.elect().expect("elected");
        // Killed at any of its writes.
        file.cut_power(rng.below(600));
        let mut next = harness.journal.view();
        while harness.propose(&mut next, &mut rng).is_ok() && harness.tick().is_ok() {}
        let bytes = file.bytes();
        let whole = Arc::new(SimulatedFile::holding(bytes.clone()));
        let expected = open(&whole).expect("opens").1;
        for end in [bytes.len() / 2, bytes.len() / 8192 * 4096] {
            let case = format!("cut to {end} of {}", bytes.len());
            is_rejected(bytes[..end].to_vec(), &expected, &case);
        }
    });
}

#[test]
fn foreign_file_is_rejected() {
    let opened = |bytes: &[u8]| {
        let file = Arc::new(SimulatedFile::holding(bytes.to_vec()));
        open(&file).expect_err("refused")
    };
    for bytes in [&b""[..], &[0; 100_000], &[b'x'; 100_000]] {
        assert!(opened(bytes).contains("damaged"));
    }
    assert_eq!(create().len().expect("has one") % 512, 0);
}

//! Test support: a simulated file with deterministic fault injection, and a message decoder for fuzzing.

use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::backend::RandomAccessFile;
use crate::consensus;
use crate::message::Body;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// The kind of a message's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decoded {
    /// It cannot be decoded.
    Malformed,
    /// It is a Raft message.
    Raft,
    /// It is one of the store's own messages.
    Own,
}

/// Decodes a message body and everything nested in it, as a member eventually would.
pub fn decode(body: Bytes) -> Decoded {
    match Body::decode(body) {
        Some(Body::Raft(message)) if consensus::is_well_formed(&message) => Decoded::Raft,
        Some(Body::Raft(_)) | None => Decoded::Malformed,
        Some(_) => Decoded::Own,
    }
}

/// A deterministic random number generator (SplitMix64).
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..end`. `end` must not be zero.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }
}

#[derive(Debug, Clone)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
}

#[derive(Debug, Default)]
struct State {
    /// The data that survives a power loss.
    durable: Vec<u8>,
    /// The data that a reader sees.
    visible: Vec<u8>,
    /// The changes since the last sync.
    unsynced: Vec<Change>,
    /// The number of writes until the disk is full, or `None` for no limit.
    writes_left: Option<u64>,
    /// The number of operations until the power fails; `None` for never.
    operations_left: Option<u64>,
    syncs: u64,
}

/// An in-memory file that simulates power loss and a full disk.
#[derive(Debug, Default)]
pub struct SimulatedFile {
    state: Mutex<State>,
}

impl SimulatedFile {
    /// Creates an empty file.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a file whose durable content is `bytes`.
    pub fn holding(bytes: Vec<u8>) -> Self {
        let state = State {
            durable: bytes.clone(),
            visible: bytes,
            ..State::default()
        };
        Self {
            state: Mutex::new(state),
        }
    }

    /// Returns the file as it might be after a power loss now. Each unsynced sector is either persisted or lost.
    pub fn after_power_loss(&self, rng: &mut SeededRng) -> Self {
        // Vary the share of surviving sectors from none to all.
        let survival_percent = rng.below(101);
        self.with(|state| {
            let mut durable = state.durable.clone();
            for change in &state.unsynced {
                match change {
                    Change::SetLen(len) => {
                        if rng.below(100) < survival_percent {
                            resize(&mut durable, *len);
                        }
                    }
                    Change::Write(offset, bytes) => {
                        let mut offset = *offset;
                        let mut rest = &bytes[..];
                        while !rest.is_empty() {
                            let remaining = SECTOR - position(offset) % SECTOR;
                            let (sector, tail) = rest.split_at(remaining.min(rest.len()));
                            if rng.below(100) < survival_percent {
                                put(&mut durable, offset, sector);
                            }
                            offset += sector.len() as u64;
                            rest = tail;
                        }
                    }
                }
            }
            Self::holding(durable)
        })
    }

    /// Returns the current content, including unsynced writes.
    pub fn bytes(&self) -> Vec<u8> {
        self.with(|state| state.visible.clone())
    }

    /// Allows this many more writes before the disk is full. `None` removes the limit.
    pub fn set_write_limit(&self, writes: Option<u64>) {
        self.with(|state| state.writes_left = writes);
    }

    /// Cuts the power after this many more writes, syncs and resizes. Later ones fail.
    pub fn cut_power(&self, operations: u64) {
        self.with(|state| state.operations_left = Some(operations));
    }

    /// Returns true if the power was lost.
    pub fn is_dead(&self) -> bool {
        self.with(|state| state.operations_left == Some(0))
    }

    /// Returns the number of syncs so far.
    pub fn syncs(&self) -> u64 {
        self.with(|state| state.syncs)
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl State {
    fn count_operation(&mut self) -> io::Result<()> {
        match &mut self.operations_left {
            Some(0) => Err(io::Error::other("power lost")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

fn position(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

fn resize(bytes: &mut Vec<u8>, len: u64) {
    bytes.resize(position(len), 0);
}

fn put(bytes: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let start = position(offset);
    let end = start + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[start..end].copy_from_slice(data);
}

impl RandomAccessFile for SimulatedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.with(|state| state.visible.len() as u64))
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.with(|state| {
            let start = position(offset);
            let from = state.visible.get(start..start + into.len());
            into.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with(|state| {
            state.count_operation()?;
            match &mut state.writes_left {
                Some(0) => return Err(io::ErrorKind::StorageFull.into()),
                Some(writes_left) => *writes_left -= 1,
                None => {}
            }
            put(&mut state.visible, offset, bytes);
            state.unsynced.push(Change::Write(offset, bytes.to_vec()));
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|state| {
            state.count_operation()?;
            resize(&mut state.visible, len);
            state.unsynced.push(Change::SetLen(len));
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|state| {
            state.count_operation()?;
            state.syncs += 1;
            for change in std::mem::take(&mut state.unsynced) {
                match change {
                    Change::SetLen(len) => resize(&mut state.durable, len),
                    Change::Write(offset, bytes) => put(&mut state.durable, offset, &bytes),
                }
            }
            Ok(())
        })
    }
}

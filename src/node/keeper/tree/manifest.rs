//! Reads and writes manifests. Standby nodes store them, so their layout must not change.
//!
//! **Invariant**: two trees have the same content if their manifests have the same [`Digest`].

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::{Block, Entry, frame};

const BUFFER_BYTES: usize = 256 << 10;

/// The hash of a manifest's entries and blocks.
pub(crate) type Digest = u128;

/// The identity and change time of an inode. Any write to a file changes it.
pub(crate) type Stamp = (u64, i64, u32);

/// What a scan knows about an entry's source. It is not part of the digest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    /// The stamp before the entry was read. `None` if a later write might not have changed it.
    pub(crate) stamp: Option<Stamp>,
    /// The file was cloned, and its blocks are not listed yet.
    pub(crate) is_unhashed: bool,
}

#[derive(Serialize, Deserialize)]
enum Record<E> {
    Entry(E, Source),
    Block(Block),
    End,
}

/// Reads a manifest. The default is that of no tree at all.
#[derive(Default)]
pub(crate) struct Reader {
    input: Option<BufReader<File>>,
    next: Option<Record<Entry>>,
}

impl Reader {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut reader = Self {
            input: Some(BufReader::with_capacity(BUFFER_BYTES, File::open(path)?)),
            next: None,
        };
        reader.advance()?;
        Ok(reader)
    }

    /// Returns the next entry if it satisfies `is_wanted`. Skips the remaining blocks of the previous one.
    pub(crate) fn entry_if(
        &mut self,
        is_wanted: impl FnOnce(&Entry) -> bool,
    ) -> io::Result<Option<(Entry, Source)>> {
        while self.block_if(|_| true)?.is_some() {}
        if !matches!(&self.next, Some(Record::Entry(entry, _)) if is_wanted(entry)) {
            return Ok(None);
        }
        Ok(match self.advance()? {
            Some(Record::Entry(entry, source)) => Some((entry, source)),
            _ => None,
        })
    }

    /// Returns the current file's next block if its index satisfies `is_wanted`.
    pub(crate) fn block_if(
        &mut self,
        is_wanted: impl FnOnce(u64) -> bool,
    ) -> io::Result<Option<Block>> {
        match self.next {
            Some(Record::Block(block)) if is_wanted(block.index) => {
                self.advance()?;
                Ok(Some(block))
            }
            _ => Ok(None),
        }
    }

    /// Returns the index of the current file's next block.
    pub(super) const fn next_block(&self) -> Option<u64> {
        match &self.next {
            Some(Record::Block(block)) => Some(block.index),
            _ => None,
        }
    }

    fn advance(&mut self) -> io::Result<Option<Record<Entry>>> {
        let next = self.input.as_mut().map(frame::read).transpose()?;
        Ok(std::mem::replace(&mut self.next, next))
    }
}

/// Reads a whole manifest, and returns its digest.
pub(crate) fn digest_of(mut manifest: Reader) -> io::Result<Digest> {
    let mut copy = Writer::to(Box::new(io::sink()));
    while let Some((entry, source)) = manifest.entry_if(|_| true)? {
        copy.entry(&entry, source)?;
        copy.copy_blocks(&mut manifest, u64::MAX)?;
    }
    copy.finish()
}

/// Writes a manifest.
pub(crate) struct Writer {
    output: BufWriter<Box<dyn Write>>,
    hasher: Xxh3,
    buffer: Vec<u8>,
}

impl Writer {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self::to(Box::new(File::create(path)?)))
    }

    fn to(output: Box<dyn Write>) -> Self {
        Self {
            output: BufWriter::with_capacity(BUFFER_BYTES, output),
            hasher: Xxh3::new(),
            buffer: Vec::new(),
        }
    }

    pub(crate) fn entry(&mut self, entry: &Entry, source: Source) -> io::Result<()> {
        self.hash(&Record::Entry(entry, Source::default()))?;
        frame::write(&mut self.output, &Record::Entry(entry, source))
    }

    pub(crate) fn block(&mut self, block: Block) -> io::Result<()> {
        self.hash(&Record::Block(block))?;
        self.output.write_all(&self.buffer)
    }

    /// Takes over the current file's blocks with an index below `end`.
    pub(crate) fn copy_blocks(&mut self, from: &mut Reader, end: u64) -> io::Result<()> {
        while let Some(block) = from.block_if(|index| index < end)? {
            self.block(block)?;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Digest> {
        frame::write(&mut self.output, &Record::<&Entry>::End)?;
        self.output.flush()?;
        Ok(self.hasher.digest128())
    }

    fn hash(&mut self, record: &Record<&Entry>) -> io::Result<()> {
        self.buffer.clear();
        frame::write(&mut self.buffer, record)?;
        self.hasher.update(&self.buffer);
        Ok(())
    }
}

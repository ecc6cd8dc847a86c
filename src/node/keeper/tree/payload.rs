//! The data of a block, as it is sent and kept in a journal: compressed, unless that saves nothing. Snappy
//! leaves more processor time to the containers than zstd.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};
use snap::raw::{self, Decoder, max_compress_len};
use xxhash_rust::xxh3::xxh3_64;

use super::frame::invalid;
use super::{BLOCK_BYTES, Block};

/// Describes the bytes that follow it. Standby nodes store these, so their layout must not change.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Encoding {
    /// The length of the block.
    pub(super) length: u32,
    /// The length and checksum of its compressed form, if that is what follows.
    compressed: Option<(u32, u64)>,
}

/// Encodes blocks.
pub(super) struct Encoder(raw::Encoder, Vec<u8>);

impl Encoder {
    pub(super) fn new() -> Self {
        Self(raw::Encoder::new(), vec![0; max_compress_len(BLOCK_BYTES)])
    }

    pub(super) fn encode<'a>(&'a mut self, data: &'a [u8]) -> (Encoding, &'a [u8]) {
        let Self(compressor, buffer) = self;
        let length = compressor.compress(data, buffer).ok();
        let compressed = length
            .filter(|it| *it < data.len())
            .map(|length| &buffer[..length]);
        let encoding = Encoding {
            length: data.len() as u32,
            compressed: compressed.map(|it| (it.len() as u32, xxh3_64(it))),
        };
        (encoding, compressed.unwrap_or(data))
    }
}

/// The last block that was read.
#[derive(Default)]
pub(crate) struct Payload {
    encoded: Vec<u8>,
    data: Vec<u8>,
}

impl Payload {
    pub(crate) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub(crate) fn data(&self) -> &[u8] {
        &self.data
    }

    pub(super) fn clear(&mut self) {
        self.encoded.clear();
        self.data.clear();
    }

    /// Reads a block. Fails unless it matches its hash.
    pub(super) fn read(
        &mut self,
        from: &mut impl Read,
        block: Block,
        encoding: Encoding,
    ) -> io::Result<()> {
        let damaged = || invalid("a block does not match its hash");
        let length = encoding.compressed.map_or(encoding.length, |it| it.0) as usize;
        if length.max(encoding.length as usize) > BLOCK_BYTES {
            return Err(damaged());
        }
        self.encoded.resize(length, 0);
        from.read_exact(&mut self.encoded)?;
        self.data.resize(encoding.length as usize, 0);
        let decoded = match encoding.compressed {
            None => {
                self.data.copy_from_slice(&self.encoded);
                Some(length)
            }
            Some((_, checksum)) if checksum != xxh3_64(&self.encoded) => None,
            Some(_) => Decoder::new()
                .decompress(&self.encoded, &mut self.data)
                .ok(),
        };
        match decoded == Some(self.data.len()) && Block::of(block.index, &self.data) == Some(block)
        {
            true => Ok(()),
            false => Err(damaged()),
        }
    }
}

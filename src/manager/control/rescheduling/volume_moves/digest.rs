//! A content digest of a tar stream. Streams that extract to the same files have the same digest, regardless of entry
//! order and engine.
//!
//! **Invariant**: memory use is bounded. Only headers are buffered, and their size is limited.

use std::collections::BTreeMap;

use ring::digest::{Context, SHA256};

/// The size of a header, and the unit of all sizes in a tar stream.
const BLOCK: usize = 512;
/// Size limit for a long name, or for the extended attributes of one file.
const NOTE_MAX_BYTES: u64 = 16 << 20;

/// The digest of a tar stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Digest {
    /// The number of files, directories and links.
    pub(super) entries: u64,
    /// The sum of the entries' hashes, in four parts.
    sum: [u64; 4],
}

/// The reason why a stream has no digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadArchive {
    /// The stream is truncated.
    #[error("the archive is truncated")]
    Truncated,
    /// A header is damaged.
    #[error("the archive has a damaged header")]
    Header,
    /// A header is larger than any that an engine writes.
    #[error("the archive has a name or attributes that are too long")]
    TooLong,
}

/// Reads a stream piece by piece.
#[derive(Debug)]
pub(super) struct Reader {
    digest: Digest,
    header: Vec<u8>,
    /// The bytes of the current entry that are still to come, and the padding after them.
    left: u64,
    padding: u64,
    into: Into,
    /// The extended headers of the next entry.
    notes: ExtendedHeaders,
    is_over: bool,
}

/// Where the bytes of the current entry go.
enum Into {
    /// A file.
    File(Context),
    /// An extended header of this type.
    Note(u8, Vec<u8>),
    /// The bytes are discarded.
    Nowhere,
}

impl std::fmt::Debug for Into {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Into")
    }
}

/// What extended headers say about the next entry.
#[derive(Debug, Default)]
struct ExtendedHeaders {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    numbers: BTreeMap<&'static str, u64>,
    attributes: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Reader {
    pub(super) fn new() -> Self {
        Self {
            digest: Digest::default(),
            header: Vec::with_capacity(BLOCK),
            left: 0,
            padding: 0,
            into: Into::Nowhere,
            notes: ExtendedHeaders::default(),
            is_over: false,
        }
    }

    /// Reads the next piece.
    pub(super) fn read(&mut self, mut piece: &[u8]) -> Result<(), BadArchive> {
        while !piece.is_empty() && !self.is_over {
            if self.left > 0 {
                let (now, rest) = split(piece, self.left);
                self.left -= now.len() as u64;
                match &mut self.into {
                    Into::File(hash) => hash.update(now),
                    Into::Note(_, note) => note.extend_from_slice(now),
                    Into::Nowhere => {}
                }
                piece = rest;
                self.end_entry()?;
            } else if self.padding > 0 {
                let (now, rest) = split(piece, self.padding);
                self.padding -= now.len() as u64;
                piece = rest;
            } else {
                let missing = BLOCK - self.header.len();
                let (now, rest) = split(piece, missing as u64);
                self.header.extend_from_slice(now);
                piece = rest;
                if self.header.len() == BLOCK {
                    let header = std::mem::take(&mut self.header);
                    self.begin_entry(&header)?;
                    self.header = header;
                    self.header.clear();
                }
            }
        }
        Ok(())
    }

    /// Returns the digest. Fails if the stream is truncated.
    pub(super) fn finish(self) -> Result<Digest, BadArchive> {
        match self.is_over {
            true => Ok(self.digest),
            false => Err(BadArchive::Truncated),
        }
    }

    fn begin_entry(&mut self, header: &[u8]) -> Result<(), BadArchive> {
        if header.iter().all(|byte| *byte == 0) {
            self.is_over = true;
            return Ok(());
        }
        if !has_right_checksum(header) {
            return Err(BadArchive::Header);
        }
        let kind = header[156];
        let size = number(&header[124..136]).ok_or(BadArchive::Header)?;
        if matches!(kind, b'x' | b'g' | b'L' | b'K') {
            if size > NOTE_MAX_BYTES {
                return Err(BadArchive::TooLong);
            }
            self.into = Into::Note(kind, Vec::new());
            self.expect(size);
            return self.end_entry();
        }
        let notes = std::mem::take(&mut self.notes);
        // Only regular files have content, regardless of the size field.
        let is_file = matches!(kind, 0 | b'0' | b'7');
        let size = match is_file {
            true => notes.numbers.get("size").copied().unwrap_or(size),
            false => 0,
        };
        self.into = Into::File(described(header, is_file, size, &notes)?);
        self.expect(size);
        self.end_entry()
    }

    fn expect(&mut self, size: u64) {
        self.left = size;
        self.padding = size.next_multiple_of(BLOCK as u64) - size;
    }

    /// Adds the current entry to the digest if it is complete.
    fn end_entry(&mut self) -> Result<(), BadArchive> {
        if self.left > 0 {
            return Ok(());
        }
        match std::mem::replace(&mut self.into, Into::Nowhere) {
            Into::File(hash) => {
                let hash = hash.finish();
                let parts = hash.as_ref().chunks_exact(8);
                for (sum, part) in self.digest.sum.iter_mut().zip(parts) {
                    let part = part.iter().fold(0, |all, byte| all << 8 | u64::from(*byte));
                    *sum = sum.wrapping_add(part);
                }
                self.digest.entries += 1;
                Ok(())
            }
            Into::Note(b'L', note) => {
                self.notes.path = Some(text(&note).to_vec());
                Ok(())
            }
            Into::Note(b'K', note) => {
                self.notes.link = Some(text(&note).to_vec());
                Ok(())
            }
            Into::Note(b'x', note) => self.notes.read(&note),
            Into::Note(..) | Into::Nowhere => Ok(()),
        }
    }
}

impl ExtendedHeaders {
    /// Reads records of the form `length key=value\n`.
    fn read(&mut self, mut records: &[u8]) -> Result<(), BadArchive> {
        while !records.is_empty() {
            let space = memchr::memchr(b' ', records).ok_or(BadArchive::Header)?;
            let length = std::str::from_utf8(&records[..space]).ok();
            let length: Option<usize> = length.and_then(|length| length.parse().ok());
            let length = length.filter(|length| (space + 2..=records.len()).contains(length));
            let (record, rest) = records.split_at(length.ok_or(BadArchive::Header)?);
            let record = &record[space + 1..record.len() - 1];
            let equals = memchr::memchr(b'=', record).ok_or(BadArchive::Header)?;
            self.take(&record[..equals], &record[equals + 1..]);
            records = rest;
        }
        Ok(())
    }

    fn take(&mut self, key: &[u8], value: &[u8]) {
        let whole = || {
            let text = std::str::from_utf8(value).ok()?;
            text.split('.').next()?.parse().ok()
        };
        let mut number = |key| self.numbers.extend(whole().map(|number| (key, number)));
        match key {
            b"path" => self.path = Some(value.to_vec()),
            b"linkpath" => self.link = Some(value.to_vec()),
            b"size" => number("size"),
            b"uid" => number("uid"),
            b"gid" => number("gid"),
            b"mtime" => number("mtime"),
            key if key.starts_with(b"SCHILY.xattr.") => {
                self.attributes.insert(key.to_vec(), value.to_vec());
            }
            _ => {}
        }
    }
}

/// Starts an entry's hash with its metadata.
fn described(
    header: &[u8],
    is_file: bool,
    size: u64,
    notes: &ExtendedHeaders,
) -> Result<Context, BadArchive> {
    let mut hash = Context::new(&SHA256);
    let mut add = |part: &[u8]| {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    };
    let plain = tar::Header::from_byte_slice(header).path_bytes();
    let path = notes.path.as_deref().unwrap_or(&plain);
    add(path.strip_suffix(b"/").unwrap_or(path));
    let link = notes.link.as_deref();
    add(link.unwrap_or_else(|| text(&header[157..257])));
    for (key, value) in &notes.attributes {
        add(key);
        add(value);
    }
    let kind = if is_file { b'0' } else { header[156] };
    let field = |key: &str, range: std::ops::Range<usize>| match notes.numbers.get(key) {
        Some(number) => Ok(*number),
        None => number(&header[range]).ok_or(BadArchive::Header),
    };
    let device = match matches!(kind, b'3' | b'4') {
        true => [field("", 329..337)?, field("", 337..345)?],
        false => [0, 0],
    };
    let numbers = [
        u64::from(kind),
        size,
        field("", 100..108)? & 0o7777,
        field("uid", 108..116)?,
        field("gid", 116..124)?,
        field("mtime", 136..148)?,
        device[0],
        device[1],
    ];
    numbers.iter().for_each(|number| add(&number.to_le_bytes()));
    Ok(hash)
}

fn split(piece: &[u8], most: u64) -> (&[u8], &[u8]) {
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    piece.split_at(most.min(piece.len()))
}

/// Returns the text before the first zero byte.
fn text(field: &[u8]) -> &[u8] {
    let end = memchr::memchr(0, field).unwrap_or(field.len());
    &field[..end]
}

/// Reads a number: octal digits, or binary if its first bit is set. Unlike `tar::Header`, accepts an empty field as
/// zero and rejects a sign, as Go does.
fn number(field: &[u8]) -> Option<u64> {
    if field.first().is_some_and(|first| first & 0x80 != 0) {
        let bytes = field.iter().skip(1);
        return Some(bytes.fold(0, |all, byte| all << 8 | u64::from(*byte)));
    }
    let digits = text(field).trim_ascii();
    let digit = |all: u64, byte: &u8| match byte {
        b'0'..=b'7' => Some(all << 3 | u64::from(byte - b'0')),
        _ => None,
    };
    digits.iter().try_fold(0, digit)
}

/// A header's checksum counts its own field as spaces.
fn has_right_checksum(header: &[u8]) -> bool {
    let bytes = header.iter().enumerate();
    let sum: u64 = bytes
        .map(|(at, byte)| {
            u64::from(if (148..156).contains(&at) {
                b' '
            } else {
                *byte
            })
        })
        .sum();
    number(&header[148..156]) == Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a header with a right checksum.
    fn header(name: &str, kind: u8, size: usize, mode: u32) -> Vec<u8> {
        let mut header = vec![0; BLOCK];
        let mut put = |at: usize, text: &str| {
            header[at..at + text.len()].copy_from_slice(text.as_bytes());
        };
        put(0, name);
        put(100, &format!("{mode:07o}"));
        put(108, "0000000");
        put(116, "0000000");
        put(124, &format!("{size:011o}"));
        put(136, "00000000017");
        put(148, "        ");
        put(257, "ustar");
        put(263, "00");
        header[156] = kind;
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        header
    }

    /// Reads `name:mode=content name/ name>link`, separated by spaces, with `+key=value` for an attribute of the next one.
    fn archive(all: &str) -> Vec<u8> {
        let mut archive = Vec::new();
        let mut put = |name: &str, kind: u8, mode: u32, content: &[u8]| {
            archive.extend(header(name, kind, content.len(), mode));
            archive.extend(content);
            archive.resize(archive.len().next_multiple_of(BLOCK), 0);
        };
        for word in all.split_whitespace() {
            if let Some(attribute) = word.strip_prefix('+') {
                let record = format!(" SCHILY.xattr.{attribute}\n");
                let record = format!("{}{record}", record.len() + 2);
                put("pax", b'x', 0, record.as_bytes());
            } else if let Some((name, content)) = word.split_once('=') {
                let (name, mode) = name.split_once(':').unwrap_or((name, "644"));
                let mode = u32::from_str_radix(mode, 8).expect("a mode");
                put(name, b'0', mode, content.as_bytes());
            } else {
                put(word, b'5', 0o755, b"");
            }
        }
        archive.extend([0; 2 * BLOCK]);
        archive
    }

    fn digest(archive: &[u8], piece: usize) -> Result<Digest, BadArchive> {
        let mut reader = Reader::new();
        for piece in archive.chunks(piece) {
            reader.read(piece)?;
        }
        reader.finish()
    }

    #[test]
    fn the_same_files_have_the_same_digest() {
        let of = |all: &str| digest(&archive(all), 4096).expect("an archive");
        let one = of("d/ a=1 d/b=22");
        assert_eq!(one.entries, 3);
        assert_eq!(one, of("d/b=22 d/ a=1"));
        for other in [
            "d/ a=1 d/b=23",
            "d/ a=1 d/c=22",
            "d/ a:600=1 d/b=22",
            "d/ a=1",
            "d/ +user.x=1 a=1 d/b=22",
            "d/ a=1 d/b=22 d/b=22",
        ] {
            assert_ne!(one, of(other), "{other}");
        }
        assert_eq!(of("+user.x=1 a=1"), of("+user.x=1 a=1"));
        assert_ne!(of("+user.x=1 a=1 b=1"), of("a=1 +user.x=1 b=1"));
    }

    #[test]
    fn digest_is_independent_of_chunk_size() {
        let archive = archive("d/ +user.x=1 a=1 d/b=22");
        let whole = digest(&archive, archive.len()).expect("an archive");
        for piece in [1, 7, 511, 512, 513, 1000] {
            assert_eq!(digest(&archive, piece), Ok(whole), "{piece}");
        }
    }

    #[test]
    fn rejects_truncated_and_corrupt_archives() {
        let good = archive("d/ a=1 d/b=22");
        for length in [0, 100, 600, 1536] {
            let cut = digest(&good[..length], 512);
            assert_eq!(cut, Err(BadArchive::Truncated), "{length}");
        }
        let mut bad = good.clone();
        bad[0] = b'x';
        assert_eq!(digest(&bad, 512), Err(BadArchive::Header));
    }
}

//! A content digest of a tar stream. Streams that extract to the same files have the same digest, regardless of entry
//! order and engine.

use ring::digest::{Context, SHA256};

use crate::tar_stream::{BadArchive, Entry, Event, Headers, Splitter};

/// A file of a volume may have many extended attributes.
const EXTENSION_MAX_BYTES: u64 = 16 << 20;

/// The digest of a tar stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Digest {
    /// The number of files, directories and links.
    pub(super) entries: u64,
    /// The sum of the entries' hashes, in four parts.
    sum: [u64; 4],
}

/// Reads a stream piece by piece.
pub(super) struct Reader {
    splitter: Splitter,
    /// The hash of the current entry.
    hash: Option<Context>,
    digest: Digest,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            splitter: Splitter::new(Headers::with_limit(EXTENSION_MAX_BYTES)),
            hash: None,
            digest: Digest::default(),
        }
    }
}

impl Reader {
    /// Reads the next piece.
    pub(super) fn read(&mut self, mut piece: &[u8]) -> Result<(), BadArchive> {
        while let Some(event) = self.splitter.next(&mut piece)? {
            match event {
                Event::Entry(entry) => self.hash = Some(hash_of_metadata(&entry)),
                Event::Content(bytes) => {
                    if let Some(hash) = &mut self.hash {
                        hash.update(bytes);
                    }
                }
                Event::EntryEnd => {
                    if let Some(hash) = self.hash.take() {
                        self.digest.add(hash.finish().as_ref());
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the digest. Fails if the stream is truncated.
    pub(super) fn finish(self) -> Result<Digest, BadArchive> {
        if !self.splitter.has_ended() {
            return Err(BadArchive::Truncated);
        }
        Ok(self.digest)
    }
}

impl Digest {
    fn add(&mut self, hash: &[u8]) {
        for (sum, part) in self.sum.iter_mut().zip(hash.as_chunks().0) {
            *sum = sum.wrapping_add(u64::from_be_bytes(*part));
        }
        self.entries += 1;
    }
}

/// Starts an entry's hash.
fn hash_of_metadata(entry: &Entry) -> Context {
    let mut hash = Context::new(&SHA256);
    let mut add = |part: &[u8]| {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    };
    add(entry.path.strip_suffix(b"/").unwrap_or(&entry.path));
    add(&entry.link);
    for (key, value) in &entry.attributes {
        add(key);
        add(value);
    }
    let [major, minor] = entry.device;
    let kind = entry.kind.as_byte().into();
    for number in [
        kind,
        entry.size,
        entry.mode.into(),
        entry.uid,
        entry.gid,
        entry.modified,
        major,
        minor,
    ] {
        add(&number.to_le_bytes());
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tar_stream::BLOCK;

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
        let mut reader = Reader::default();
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

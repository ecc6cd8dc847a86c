//! Parses headers, and applies extended headers to the entry that follows them.

use std::collections::BTreeMap;
use std::ops::Range;

use tar::EntryType;

use super::{BLOCK, BadArchive};

/// The meaning of a header block.
#[derive(Debug)]
pub(crate) enum Header {
    /// An entry begins. Its content and padding follow.
    Entry(Entry),
    /// This many bytes for [`Headers::read_extension`] follow, and their padding.
    Extension(u64),
    /// The archive has ended.
    End,
}

/// A file, directory, link or device, with its extended headers applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) kind: EntryType,
    pub(crate) path: Vec<u8>,
    /// The path in the header block itself, which an extended header may override.
    pub(crate) header_path: Vec<u8>,
    /// The target of a link.
    pub(crate) link: Vec<u8>,
    /// The bytes of content. Only regular files have any, regardless of the size field.
    pub(crate) size: u64,
    /// The permission bits.
    pub(crate) mode: u32,
    pub(crate) uid: u64,
    pub(crate) gid: u64,
    /// In seconds since 1970.
    pub(crate) modified: u64,
    /// The major and minor number of a device.
    pub(crate) device: [u64; 2],
    /// Extended attributes, by the key of their record.
    pub(crate) attributes: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The parser for the headers of one archive.
#[derive(Debug)]
pub(crate) struct Headers {
    /// Size limit for the extended headers of one entry: its long names and its attributes.
    extension_max_bytes: u64,
    /// The type of the extended header whose data comes next.
    extension: Option<EntryType>,
    overrides: Overrides,
}

/// What extended headers say about the next entry.
#[derive(Debug, Default)]
struct Overrides {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    modified: Option<u64>,
    attributes: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The size of the extended headers so far.
    bytes: u64,
}

impl Default for Headers {
    fn default() -> Self {
        Self::with_limit(1 << 20)
    }
}

impl Headers {
    /// Creates a parser that accepts this many bytes of extended headers for each entry. The default is 1 MiB.
    pub(crate) fn with_limit(extension_max_bytes: u64) -> Self {
        Self {
            extension_max_bytes,
            extension: None,
            overrides: Overrides::default(),
        }
    }

    /// Parses the next header block.
    pub(crate) fn read(&mut self, block: &[u8]) -> Result<Header, BadArchive> {
        if block.len() != BLOCK {
            return Err(BadArchive::Truncated);
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(Header::End);
        }
        if !has_right_checksum(block) {
            return Err(BadArchive::Header);
        }
        let field = |range: Range<usize>| number(&block[range]).ok_or(BadArchive::Header);
        let size = field(124..136)?;
        let kind = match EntryType::new(block[156]) {
            EntryType::Continuous => EntryType::Regular,
            kind @ (EntryType::XHeader
            | EntryType::XGlobalHeader
            | EntryType::GNULongName
            | EntryType::GNULongLink) => {
                self.overrides.bytes = self.overrides.bytes.saturating_add(size);
                if self.overrides.bytes > self.extension_max_bytes {
                    return Err(BadArchive::TooLong);
                }
                self.extension = Some(kind);
                return Ok(Header::Extension(size));
            }
            kind => kind,
        };
        let overrides = std::mem::take(&mut self.overrides);
        let overridden = |value: Option<u64>, range| value.map_or_else(|| field(range), Ok);
        let header_path = tar::Header::from_byte_slice(block)
            .path_bytes()
            .into_owned();
        let is_device = matches!(kind, EntryType::Char | EntryType::Block);
        Ok(Header::Entry(Entry {
            kind,
            path: overrides.path.unwrap_or_else(|| header_path.clone()),
            header_path,
            link: overrides
                .link
                .unwrap_or_else(|| text(&block[157..257]).to_vec()),
            size: if kind == EntryType::Regular {
                overrides.size.unwrap_or(size)
            } else {
                0
            },
            mode: (field(100..108)? & 0o7777) as u32,
            uid: overridden(overrides.uid, 108..116)?,
            gid: overridden(overrides.gid, 116..124)?,
            modified: overridden(overrides.modified, 136..148)?,
            device: if is_device {
                [field(329..337)?, field(337..345)?]
            } else {
                [0, 0]
            },
            attributes: overrides.attributes,
        }))
    }

    /// Parses the data that follows a [`Header::Extension`].
    pub(crate) fn read_extension(&mut self, data: &[u8]) -> Result<(), BadArchive> {
        match self.extension.take() {
            Some(EntryType::GNULongName) => self.overrides.path = Some(text(data).to_vec()),
            Some(EntryType::GNULongLink) => self.overrides.link = Some(text(data).to_vec()),
            Some(EntryType::XHeader) => self.overrides.read_records(data)?,
            _ => {}
        }
        Ok(())
    }
}

impl Overrides {
    /// Reads records of the form `length key=value\n`. A value may contain line feeds.
    fn read_records(&mut self, mut records: &[u8]) -> Result<(), BadArchive> {
        while !records.is_empty() {
            let space = memchr::memchr(b' ', records).ok_or(BadArchive::Header)?;
            let length = std::str::from_utf8(&records[..space]).ok();
            let length: Option<usize> = length.and_then(|length| length.parse().ok());
            let length = length.filter(|length| (space + 2..=records.len()).contains(length));
            let (record, rest) = records.split_at(length.ok_or(BadArchive::Header)?);
            let record = &record[space + 1..record.len() - 1];
            let equals = memchr::memchr(b'=', record).ok_or(BadArchive::Header)?;
            self.set(&record[..equals], &record[equals + 1..]);
            records = rest;
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        // A time may have a fraction.
        let integer = || {
            std::str::from_utf8(value)
                .ok()?
                .split('.')
                .next()?
                .parse()
                .ok()
        };
        match key {
            b"path" => self.path = Some(value.to_vec()),
            b"linkpath" => self.link = Some(value.to_vec()),
            b"size" => self.size = integer(),
            b"uid" => self.uid = integer(),
            b"gid" => self.gid = integer(),
            b"mtime" => self.modified = integer(),
            key if key.starts_with(b"SCHILY.xattr.") => {
                self.attributes.insert(key.to_vec(), value.to_vec());
            }
            _ => {}
        }
    }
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

//! Splits an archive that arrives in pieces into entries and their content.

use super::{BLOCK, BadArchive, Entry, Header, Headers, padding};

/// A part of an archive.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// An entry begins.
    Entry(Entry),
    /// The next bytes of its content.
    Content(&'a [u8]),
    /// Its content is complete.
    EntryEnd,
}

/// The position in one archive.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    headers: Headers,
    expected: Expected,
    /// The part of a header or an extension that has arrived.
    buffer: Vec<u8>,
    /// The bytes of the current extension or content that are still to come.
    left: u64,
    /// The bytes between those and the next header.
    padding: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Expected {
    #[default]
    Header,
    Extension,
    Content,
    /// The archive has ended, and further bytes are ignored.
    Nothing,
}

impl Splitter {
    /// Creates a splitter with a parser that has other limits than the default one.
    pub(crate) fn new(headers: Headers) -> Self {
        Self {
            headers,
            ..Self::default()
        }
    }

    /// Takes the next event from the front of `input`. Returns `None` once it needs more input.
    pub(crate) fn next<'a>(
        &mut self,
        input: &mut &'a [u8],
    ) -> Result<Option<Event<'a>>, BadArchive> {
        loop {
            match self.expected {
                Expected::Nothing => return Ok(None),
                Expected::Content if self.left == 0 => {
                    self.expected = Expected::Header;
                    return Ok(Some(Event::EntryEnd));
                }
                Expected::Extension if self.left == 0 => {
                    self.expected = Expected::Header;
                    self.headers
                        .read_extension(&std::mem::take(&mut self.buffer))?;
                }
                _ if input.is_empty() => return Ok(None),
                Expected::Content => return Ok(Some(Event::Content(take(input, &mut self.left)))),
                Expected::Extension => self.buffer.extend_from_slice(take(input, &mut self.left)),
                Expected::Header => {
                    if let Some(entry) = self.read_header(input)? {
                        return Ok(Some(Event::Entry(entry)));
                    }
                }
            }
        }
    }

    /// Returns true once the marker at the end of the archive has arrived.
    pub(crate) fn has_ended(&self) -> bool {
        self.expected == Expected::Nothing
    }

    /// Returns true if some content of the current entry is still to come.
    pub(crate) fn is_within_entry(&self) -> bool {
        self.expected == Expected::Content
    }

    fn read_header(&mut self, input: &mut &[u8]) -> Result<Option<Entry>, BadArchive> {
        take(input, &mut self.padding);
        let mut missing = (BLOCK - self.buffer.len()) as u64;
        self.buffer.extend_from_slice(take(input, &mut missing));
        if missing > 0 {
            return Ok(None);
        }
        let header = self.headers.read(&self.buffer)?;
        self.buffer.clear();
        match header {
            Header::Entry(entry) => {
                self.expect(Expected::Content, entry.size);
                return Ok(Some(entry));
            }
            Header::Extension(size) => self.expect(Expected::Extension, size),
            Header::End => self.expect(Expected::Nothing, 0),
        }
        Ok(None)
    }

    fn expect(&mut self, expected: Expected, size: u64) {
        self.expected = expected;
        self.left = size;
        self.padding = padding(size);
    }
}

/// Takes up to `wanted` bytes from the front of `input`, and subtracts their number from `wanted`.
fn take<'a>(input: &mut &'a [u8], wanted: &mut u64) -> &'a [u8] {
    let length = usize::try_from(*wanted).map_or(input.len(), |wanted| wanted.min(input.len()));
    let (taken, rest) = input.split_at(length);
    *input = rest;
    *wanted -= length as u64;
    taken
}

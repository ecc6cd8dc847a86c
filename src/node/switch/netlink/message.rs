//! Netlink message framing and untyped attributes, in native byte order.
//!
//! **Invariant**: every attribute is aligned to four bytes, and its length excludes the padding.

use netlink_packet_core::{Emitable, NlasIterator};

/// The size of `struct nlmsghdr`.
pub const HEADER: usize = 16;
/// The size of `struct nlattr`.
const ATTRIBUTE: usize = 4;

/// A message payload, or a list of nested attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Payload(Vec<u8>);

impl Payload {
    /// Creates a payload that starts with a fixed-size header.
    #[must_use]
    pub fn new(header: &[&[u8]]) -> Self {
        Self(header.concat())
    }

    /// Encodes a typed message.
    #[must_use]
    pub fn encode(message: &impl Emitable) -> Self {
        let mut bytes = vec![0; message.buffer_len()];
        message.emit(&mut bytes);
        Self(bytes)
    }

    /// Appends an attribute.
    #[must_use]
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(ATTRIBUTE + value.len()).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Appends a `u32` attribute.
    #[must_use]
    pub fn with_u32(self, kind: u16, value: u32) -> Self {
        self.with(kind, &value.to_ne_bytes())
    }

    /// Appends a nested attribute.
    #[must_use]
    pub fn with_nested(self, kind: u16, inner: &Self) -> Self {
        self.with(kind, &inner.0)
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Encodes a request, including its netlink header.
#[must_use]
pub fn request(kind: u16, flags: u16, payload: &Payload) -> Vec<u8> {
    let length = u32::try_from(HEADER + payload.0.len()).unwrap_or(u32::MAX);
    let mut bytes = length.to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend(&payload.0);
    bytes
}

/// Returns the type and payload of each message in a datagram. Stops at an invalid length.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::try_from(u32::from_ne_bytes(array(bytes, 0)?)).ok()?;
        let kind = u16::from_ne_bytes(array(bytes, 4)?);
        let payload = bytes.get(HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, payload))
    })
}

/// Returns the value of an attribute that follows a header of `header` bytes.
///
/// Other attributes are skipped without being decoded: their layouts differ between kernel versions, and parsing a
/// whole reply fails on any one that the parser rejects.
#[must_use]
pub fn attribute(payload: &[u8], header: usize, wanted: u16) -> Option<&[u8]> {
    let found = NlasIterator::new(payload.get(header..)?)
        .map_while(Result::ok)
        .find(|attribute| attribute.kind() == wanted)?;
    let length = usize::from(found.length());
    found.into_inner().get(ATTRIBUTE..length)
}

/// Returns the `N` bytes at offset `at`.
#[must_use]
pub fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a reply in which `known` follows attributes of all other types up to 200, with arbitrary sizes.
    pub(crate) fn with_foreign_attributes(
        header: &impl Emitable,
        known: &[(u16, &[u8])],
    ) -> Payload {
        let others = (0..200).filter(|kind| known.iter().all(|(known, _)| known != kind));
        let others = others.map(|kind| (kind, &[0xff; 7][..usize::from(kind % 7)]));
        let all = others.chain(known.iter().copied());
        all.fold(Payload::encode(header), |reply, (kind, value)| {
            reply.with(kind, value)
        })
    }

    #[test]
    fn attributes_are_padded_and_round_trip() {
        let inner = Payload::default().with_u32(7, 9);
        let payload = Payload::new(&[&[1, 2], &[3, 4]])
            .with(3, b"vx\0")
            .with_nested(18, &inner);
        let expected: Vec<u8> = [
            &[1, 2, 3, 4][..],
            &7u16.to_ne_bytes(),
            &3u16.to_ne_bytes(),
            b"vx\0\0",
            &12u16.to_ne_bytes(),
            &18u16.to_ne_bytes(),
            &8u16.to_ne_bytes(),
            &7u16.to_ne_bytes(),
            &9u32.to_ne_bytes(),
        ]
        .concat();
        assert_eq!(payload.bytes(), expected);
        assert_eq!(attribute(payload.bytes(), 4, 3), Some(&b"vx\0"[..]));
        assert_eq!(attribute(payload.bytes(), 4, 18), Some(inner.bytes()));
        assert_eq!(attribute(payload.bytes(), 4, 4), None);
    }

    #[test]
    fn messages_are_read_within_their_bounds() {
        let one = request(16, 1, &Payload::new(&[b"abc"]));
        let other = request(17, 1, &Payload::new(&[b"de"]));
        let mut both = one.clone();
        both.resize(one.len().next_multiple_of(4), 0);
        both.extend(&other);
        let read: Vec<_> = messages(&both).collect();
        assert_eq!(read, [(16, &b"abc"[..]), (17, &b"de"[..])]);
        for end in 0..one.len() {
            assert_eq!(messages(&one[..end]).count(), 0, "{end}");
        }
        let empty = [0; 32];
        assert_eq!(messages(&empty).count(), 0);
        assert_eq!(attribute(&empty, 0, 1), None);
    }
}

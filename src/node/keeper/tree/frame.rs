//! Length-prefixed values, in files and on connections.

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The limit for one value. The largest are entries with many extended attributes.
const MAX_BYTES: usize = 4 << 20;

pub(crate) fn write(to: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    postcard::to_extend(value, &mut bytes).map_err(io::Error::other)?;
    let length = checked(bytes.len() - 4)? as u32;
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    to.write_all(&bytes)
}

pub(crate) fn read<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut bytes = vec![0; checked(u32::from_le_bytes(length) as usize)?];
    from.read_exact(&mut bytes)?;
    postcard::from_bytes(&bytes).map_err(invalid)
}

pub(crate) fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

fn checked(length: usize) -> io::Result<usize> {
    match length <= MAX_BYTES {
        true => Ok(length),
        false => Err(invalid("a record is larger than 4 MiB")),
    }
}

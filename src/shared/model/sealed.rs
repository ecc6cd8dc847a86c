//! Encrypted data in the state.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::read_hex;

/// Bytes that only managers can decrypt. In the log they are hexadecimal text.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sealed(Arc<[u8]>);

impl Sealed {
    /// Wraps encrypted bytes.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    /// Returns the encrypted bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

impl TryFrom<String> for Sealed {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut bytes = vec![0; text.len() / 2];
        read_hex(&text, &mut bytes).ok_or("encrypted data is not hexadecimal")?;
        Ok(Self::new(bytes))
    }
}

impl From<Sealed> for String {
    fn from(sealed: Sealed) -> Self {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let digits =
            |byte: &u8| [byte >> 4, byte & 15].map(|it| char::from(DIGITS[usize::from(it)]));
        sealed.0.iter().flat_map(digits).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_text_in_the_log() {
        let sealed = Sealed::new(vec![0, 0x9a, 0xff]);
        let text = serde_json::to_string(&sealed).expect("text");
        assert_eq!(text, r#""009aff""#);
        assert_eq!(serde_json::from_str::<Sealed>(&text).ok(), Some(sealed));
        for bad in [r#""0""#, r#""0g""#, r#""é""#] {
            assert!(serde_json::from_str::<Sealed>(bad).is_err(), "{bad}");
        }
    }
}

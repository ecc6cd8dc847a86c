//! Encrypted data in the state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Bytes that only managers can decrypt. In the log they are hexadecimal text.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(try_from = "String", into = "String")]
#[debug("Sealed({} bytes)", _0.len())]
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

impl TryFrom<String> for Sealed {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = hex::decode(text).map_err(|_| "encrypted data is not hexadecimal")?;
        Ok(Self::new(bytes))
    }
}

impl From<Sealed> for String {
    fn from(sealed: Sealed) -> Self {
        hex::encode(sealed.0)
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

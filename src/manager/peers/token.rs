//! The join token: `FLOTILLA-1-<issuer>-<secret>`.
//!
//! The issuer's fingerprint authenticates the cluster, and the secret authenticates the joining manager.

use std::str::FromStr;

/// Bytes of each of the two parts.
pub(super) const PART_BYTES: usize = 16;
/// The token prefix, including the format version.
const PREFIX: &str = "FLOTILLA-1-";

/// A join token. Its holder can become a manager, and so root on every node.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Debug)]
#[debug("Token")]
pub struct Token {
    /// The fingerprint of the managers' issuer.
    pub(super) issuer: [u8; PART_BYTES],
    /// The secret that a manager checks.
    pub(super) secret: [u8; PART_BYTES],
}

/// A malformed token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a valid token: `flotilla manager token` on a manager's host prints one")]
pub struct BadToken;

impl Token {
    /// Returns the token's text, including the secret.
    pub fn reveal(&self) -> String {
        let [issuer, secret] = [self.issuer, self.secret].map(u128::from_be_bytes);
        format!("{PREFIX}{issuer:032x}-{secret:032x}")
    }
}

impl FromStr for Token {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let parts = text.strip_prefix(PREFIX).and_then(|it| it.split_once('-'));
        let (issuer, secret) = parts.ok_or(BadToken)?;
        Ok(Self {
            issuer: part(issuer)?,
            secret: part(secret)?,
        })
    }
}

fn part(text: &str) -> Result<[u8; PART_BYTES], BadToken> {
    let is_whole = text.len() == 2 * PART_BYTES && text.bytes().all(|c| c.is_ascii_hexdigit());
    let number = u128::from_str_radix(text, 16).ok().filter(|_| is_whole);
    number.map(u128::to_be_bytes).ok_or(BadToken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_malformed_ones_are_rejected() {
        let token = Token {
            issuer: [0x0a; PART_BYTES],
            secret: [0xff; PART_BYTES],
        };
        let text = token.reveal();
        assert_eq!(text.parse(), Ok(token));
        assert_eq!(format!("{token:?}"), "Token");
        for wrong in [
            "",
            "FLOTILLA-1-",
            &text[1..],
            &text[..text.len() - 1],
            &format!("{text}0"),
            &text.replace("FLOTILLA-1", "FLOTILLA-2"),
            &text.replace("0a0a", "+a0a"),
            &text.replace('f', "é"),
        ] {
            assert_eq!(wrong.parse::<Token>(), Err(BadToken), "{wrong}");
        }
    }
}

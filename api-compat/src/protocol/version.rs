//! API versions: the prefix of a path, the supported range, and the error outside it.
//!
//! Source: the engine registers every route with and without `/v{version:[0-9.]+}` (moby 28.5.2, `CreateMux`). Its
//! version middleware compares dotted numbers. A missing part counts as zero, an overflowing one as the largest number.
//!
//! **Invariant**: a version is checked only on a path that has a route. For other paths the engine returns 404 first.

use derive_more::Display;

use crate::protocol::error::ApiError;

/// An Engine API version such as `1.51`.
///
/// The engine's pattern allows more parts (`1.41.7`). They count only when the range is checked, because every feature
/// of the engine is tied to a version of two parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{major}.{minor}")]
pub struct ApiVersion {
    /// The part before the dot.
    pub major: u32,
    /// The part after the dot.
    pub minor: u32,
}

impl ApiVersion {
    /// The oldest version that the engine, and so Flotilla, supports.
    pub const MIN: Self = Self::new(1, 24);
    /// The newest version that Flotilla supports: that of Engine 28.5.
    pub const MAX: Self = Self::new(1, 51);

    /// Creates the version `major.minor`.
    pub const fn new(major: u32, minor: u32) -> Self {
        Self { major, minor }
    }

    /// Parses `1.41` as the engine does; `None` if its path pattern `[0-9.]+` would not match.
    pub fn parse(text: &str) -> Option<Self> {
        if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
            return None;
        }
        let mut parts = parts(text);
        Some(Self::new(
            parts.next().unwrap_or(0),
            parts.next().unwrap_or(0),
        ))
    }

    /// Chooses the version for a response. `raw` is the version in the path; `None` means `max`.
    ///
    /// The error is the engine's 400, as plain text below 1.24 (see [`Unsupported::error`]).
    pub fn negotiate(raw: Option<&str>, max: Self) -> Result<Self, Unsupported> {
        let Some(raw) = raw else { return Ok(max) };
        let version = Self::parse(raw).unwrap_or(Self::new(0, 0));
        if version < Self::MIN {
            return Err(Unsupported {
                requested: raw.to_owned(),
                bound: Bound::TooOld(Self::MIN),
            });
        }
        if version > max || (version == max && parts(raw).skip(2).any(|part| part > 0)) {
            return Err(Unsupported {
                requested: raw.to_owned(),
                bound: Bound::TooNew(max),
            });
        }
        Ok(version)
    }
}

/// Returns the numbers between the dots. As with Go's `Atoi` without its error, an empty part is 0 and one that is too
/// large is the maximum.
fn parts(text: &str) -> impl Iterator<Item = u32> {
    text.split('.').map(|part| {
        if part.is_empty() {
            0
        } else {
            part.parse().unwrap_or(u32::MAX)
        }
    })
}

/// The error for a version outside the supported range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("client version {requested} is {bound}")]
pub struct Unsupported {
    requested: String,
    bound: Bound,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum Bound {
    #[display(
        "too old. Minimum supported API version is {_0}, please upgrade your client to a newer version"
    )]
    TooOld(ApiVersion),
    #[display("too new. Maximum supported API version is {_0}")]
    TooNew(ApiVersion),
}

impl Unsupported {
    /// Returns the engine's response.
    pub fn error(&self) -> ApiError {
        ApiError::bad_parameter(self.to_string())
    }

    /// Returns true if the engine writes this error as plain text. It does so for clients below 1.24, which do not know
    /// JSON errors.
    pub fn is_plain_text(&self) -> bool {
        matches!(self.bound, Bound::TooOld(_))
    }
}

/// Splits `/v1.41/info` into `1.41` and `/info`. Returns a path without a version unchanged.
///
/// `/v2/info` has the version `2`, `/v./info` the version `.`; `/v1.41` alone and `/v/info` have none.
pub fn split_version_prefix(path: &str) -> (Option<&str>, &str) {
    let Some(tail) = path.strip_prefix("/v") else {
        return (None, path);
    };
    let digits = tail
        .bytes()
        .take_while(|b| b.is_ascii_digit() || *b == b'.')
        .count();
    match (digits, tail.as_bytes().get(digits)) {
        (1.., Some(b'/')) => (Some(&tail[..digits]), &tail[digits..]),
        _ => (None, path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn split(path: &str, version: Option<&str>, rest: &str) {
        assert_eq!(split_version_prefix(path), (version, rest), "{path}");
    }

    #[test]
    fn splits_version_prefix() {
        split("/v1.41/info", Some("1.41"), "/info");
        split("/v2/info", Some("2"), "/info");
        split("/v./info", Some("."), "/info");
        split("/v1.51/", Some("1.51"), "/");
        split("/v1.51", None, "/v1.51");
        split("/v/info", None, "/v/info");
        split("/v1x/info", None, "/v1x/info");
        split("/volumes/v1", None, "/volumes/v1");
        split("/v1.41/v1.42/info", Some("1.41"), "/v1.42/info");
        split("", None, "");
    }

    #[track_caller]
    fn negotiated(raw: &str, expected: &str) {
        let actual = match ApiVersion::negotiate(Some(raw), ApiVersion::MAX) {
            Ok(version) => version.to_string(),
            Err(error) => format!(
                "{error}{}",
                if error.is_plain_text() {
                    " (plain)"
                } else {
                    ""
                }
            ),
        };
        assert_eq!(actual, expected, "{raw}");
    }

    #[test]
    fn range_errors_match_the_engine() {
        negotiated("1.24", "1.24");
        negotiated("1.51", "1.51");
        negotiated("1.51.0", "1.51");
        negotiated("1.24.9", "1.24");
        negotiated("01.041", "1.41");
        negotiated(
            "1.52",
            "client version 1.52 is too new. Maximum supported API version is 1.51",
        );
        negotiated(
            "1.51.1",
            "client version 1.51.1 is too new. Maximum supported API version is 1.51",
        );
        negotiated(
            "2",
            "client version 2 is too new. Maximum supported API version is 1.51",
        );
        let huge = "99999999999999999999";
        negotiated(
            huge,
            &format!("client version {huge} is too new. Maximum supported API version is 1.51"),
        );
        for old in ["1.23", ".", "1"] {
            negotiated(
                old,
                &format!(
                    "client version {old} is too old. Minimum supported API version is 1.24, \
                     please upgrade your client to a newer version (plain)"
                ),
            );
        }
        assert_eq!(
            ApiVersion::negotiate(None, ApiVersion::new(1, 44)),
            Ok(ApiVersion::new(1, 44))
        );
    }
}

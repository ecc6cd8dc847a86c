//! The manager's own requests to an engine, as methods of [`Host`].
//!
//! Requests go through bollard, except those in `raw`. All fail as soon as the node is down, and an error status becomes
//! [`Error::Refused`] unless a method says otherwise. Callers set the timeout with [`Host::within`], and wait for the
//! inventory with [`Host::change`] or [`Host::reread`], because both often span several requests.

mod containers;
mod images;
mod networks;
mod raw;
#[cfg(test)]
mod size_limit_tests;
mod volumes;

pub(crate) use raw::filter;
use std::fmt::Display;

use bollard::Docker;
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

pub use self::containers::{Removal, StartOutcome, is_removal_in_progress};
use crate::typed_client::{from_bollard, typed};
use crate::{Error, Host};

/// The name or ID of an object.
type Name<'a> = &'a (dyn Display + Sync);
/// A request, which is sent when first polled.
type Pending<'a, T> = BoxFuture<'a, Result<T, Error>>;

impl Host {
    /// Sends a bollard request that changes an object.
    fn modify<'a, T: Send + 'a, F>(
        &'a self,
        name: Name<'_>,
        request: impl FnOnce(Docker, String) -> F,
    ) -> Pending<'a, T>
    where
        F: Future<Output = Result<T, bollard::errors::Error>> + Send + 'a,
    {
        let response = request(typed(&self.client), name.to_string());
        let response = response.map_err(|error| from_bollard(&self.client, error));
        Box::pin(self.measured("change", Box::pin(response)))
    }
}

/// Escapes a name for the path of a request that does not go through bollard. Network names may contain any character.
fn escape(name: Name<'_>) -> String {
    const RESERVED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'\\');
    utf8_percent_encode(&name.to_string(), RESERVED).to_string()
}

/// Treats a missing object as success.
fn ignore_missing(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_end_the_path() {
        assert_eq!(escape(&"a b?c#d%e\\ü"), "a%20b%3Fc%23d%25e%5C%C3%BC");
        assert_eq!(
            escape(&"host:5000/app@sha256:1f"),
            "host:5000/app@sha256:1f"
        );
    }
}

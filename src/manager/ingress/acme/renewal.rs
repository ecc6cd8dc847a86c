//! Decides when a certificate is renewed: within the window that its CA suggests through ACME Renewal Information
//! (ARI, RFC 9773), or else after two thirds of its lifetime.
//!
//! **Invariant**: whatever the CA suggests, a sixth of the lifetime is left for retries.

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_control::Manager;
use flotilla_model::{Caller, ServiceFile};
use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{RENEW, account, short_digest};

/// The delay after a failed request for renewal information, as in section 4.3.3 of the RFC.
pub(super) const POLL_AFTER_ERROR: Duration = Duration::from_secs(6 * 3600);
/// The limits for the CA's `Retry-After`.
const POLL_MIN: Duration = Duration::from_secs(60);
const POLL_MAX: Duration = Duration::from_secs(86_400);

/// A period in seconds since 1970.
type Period = (i64, i64);

/// Returns the renewal time of a new certificate, until its CA suggests one.
pub(super) fn default_time(pem: &[u8]) -> Option<Timestamp> {
    let (from, until) = validity(pem)?;
    Timestamp::from_second(until - (until - from) / 3).ok()
}

/// Returns the identifier by which ARI refers to the first certificate of a chain.
pub(super) fn identifier(pem: &[u8]) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(pem).ok()?;
    let identifier = CertificateIdentifier::try_from(&leaf).ok()?;
    Some(identifier.into_owned())
}

/// Requests a certificate's renewal window, and stores the resulting time in its secret. Returns the delay until the
/// next request.
pub(super) async fn poll(
    manager: &Manager,
    directory: &str,
    secret: &ServiceFile,
) -> Result<Duration> {
    let pem = manager.core.file_data(secret).await?;
    let (identifier, validity) = identifier(&pem)
        .zip(validity(&pem))
        .context("the certificate cannot be parsed")?;
    let account = account(manager, directory).await?;
    let (info, retry_after) = match account.renewal_info(&identifier).await {
        Err(instant_acme::Error::Unsupported(_)) => return Ok(POLL_MAX),
        other => other?,
    };
    let window = info.suggested_window;
    let window = (window.start.unix_timestamp(), window.end.unix_timestamp());
    // Seeded by the name, so that the time changes only if the window does.
    let time = time_within(window, validity, short_digest(&secret.name));
    let time = time.context("the renewal window is invalid")?.to_string();
    if secret.labels.get(RENEW) != Some(&time) {
        let mut labels = secret.labels.clone();
        labels.insert(RENEW.to_owned(), time);
        let caller = Caller::local();
        manager
            .services
            .label_file(secret.id, secret.version, labels, &caller)
            .await?;
    }
    Ok(retry_after.clamp(POLL_MIN, POLL_MAX))
}

/// Picks a time in the window. `None` if the window ends before it starts.
fn time_within((start, end): Period, (from, until): Period, seed: u64) -> Option<Timestamp> {
    let length = u64::try_from(end.checked_sub(start)?).ok()?;
    let picked = start.checked_add_unsigned(seed.checked_rem(length)?)?;
    Timestamp::from_second(picked.min(until - (until - from) / 6)).ok()
}

/// Returns when the first certificate of a chain becomes valid and when it expires, in Unix seconds.
pub fn validity(pem: &[u8]) -> Option<Period> {
    let leaf = CertificateDer::from_pem_slice(pem).ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).ok()?;
    let valid = leaf.validity();
    Some((valid.not_before.timestamp(), valid.not_after.timestamp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_in_the_window_and_before_expiry() {
        for (window, seed, expected) in [
            ((400, 410), 3, Some(403)),
            ((400, 410), u64::MAX, Some(405)),
            ((-20, -10), 0, Some(-20)),
            ((590, 900), 0, Some(500)),
            ((400, 400), 0, None),
            ((410, 400), 0, None),
        ] {
            let time = time_within(window, (0, 600), seed);
            assert_eq!(time.map(Timestamp::as_second), expected, "{window:?}");
        }
    }
}

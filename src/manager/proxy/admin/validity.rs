//! Validity periods and lookup of client certificates.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::Certificate;
use flotilla_model::{ClientCertificate, Serial};
use jiff::{SignedDuration, Timestamp};

/// Default validity in days.
const DEFAULT_DAYS: u32 = 365;

/// Maximum validity in days.
const DAYS_MAX: u32 = 3650;

/// Returns the expiry time of a new certificate.
pub(super) fn expiry(now: Timestamp, days: Option<u32>) -> Result<Timestamp, ApiError> {
    let days = days.unwrap_or(DEFAULT_DAYS);
    let valid = SignedDuration::from_hours(i64::from(days) * 24);
    let expires = now.checked_add(valid).ok();
    let expires = expires.filter(|_| (1..=DAYS_MAX).contains(&days));
    expires.ok_or_else(|| {
        ApiError::bad_parameter(format!("Days must be from 1 to {DAYS_MAX}, got {days}"))
    })
}

/// Returns the certificates that can still be revoked and belong to `client`, a name or a serial number, or were issued
/// with one of its certificates, however indirectly.
pub(super) fn revocable(
    all: &[&Arc<ClientCertificate>],
    client: &str,
    with_issued: bool,
    now: Timestamp,
) -> BTreeSet<Serial> {
    let is_match = |it: &&&Arc<ClientCertificate>| {
        it.name.as_str() == client || it.serial.to_string() == client
    };
    let mut pending: Vec<_> = all.iter().filter(is_match).collect();
    let mut seen = BTreeSet::new();
    let mut valid = BTreeSet::new();
    while let Some(one) = pending.pop() {
        if seen.insert(one.serial) {
            pending.extend(
                all.iter()
                    .filter(|it| with_issued && is_issued_with(it, one)),
            );
            valid.extend((one.revoked.is_none() && one.expires > now).then_some(one.serial));
        }
    }
    valid
}

fn is_issued_with(certificate: &ClientCertificate, issuer: &ClientCertificate) -> bool {
    // Older versions recorded only the issuer's name.
    let by_name = || {
        let end = issuer.revoked.unwrap_or(issuer.expires);
        issuer.access.role.is_admin()
            && certificate.issued_by == issuer.name.as_str()
            && (issuer.issued..=end).contains(&certificate.issued)
    };
    certificate
        .access
        .issuer
        .map_or_else(by_name, |serial| serial == issuer.serial)
}

/// Converts a certificate to its API representation.
pub(super) fn render(certificate: &ClientCertificate) -> Certificate {
    Certificate {
        id: certificate.serial.to_string(),
        name: certificate.name.to_string(),
        issued_by: certificate.issued_by.clone(),
        issued: certificate.issued,
        expires: certificate.expires,
        revoked: certificate.revoked,
        role: certificate.access.role,
        team: certificate.access.team.as_ref().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: i64) -> Timestamp {
        Timestamp::from_second(number).expect("a time")
    }

    #[test]
    fn certificates_match_by_client_name_or_serial() {
        let one = |number: u8, name: &str, expires: i64, is_revoked: bool| {
            Arc::new(ClientCertificate {
                serial: Serial::from_bytes([number; 16]),
                name: name.parse().expect("a name"),
                issued_by: "local".to_owned(),
                issued: second(0),
                expires: second(expires),
                revoked: is_revoked.then(|| second(1)),
                access: Default::default(),
            })
        };
        let all = [
            one(1, "alice", 100, false),
            one(2, "alice", 100, false),
            one(3, "alice", 100, true),
            one(4, "alice", 5, false),
            one(5, "bob", 100, false),
        ];
        let check = |client: &str, expected: &[u8]| {
            let found = revocable(&Vec::from_iter(&all), client, true, second(10));
            let found: Vec<_> = found.iter().map(|serial| serial.as_bytes()[0]).collect();
            assert_eq!(found, expected, "{client}");
        };
        check("alice", &[1, 2]);
        check(&"02".repeat(16), &[2]);
        check(&"03".repeat(16), &[]);
        check("carol", &[]);
    }

    #[test]
    fn validity_defaults_to_a_year_and_is_bounded() {
        let check = |days: Option<u32>, expected: Option<i64>| {
            let expires = expiry(second(0), days).ok();
            let expires = expires.map(|at| at.as_second() / (24 * 3600));
            assert_eq!(expires, expected);
        };
        check(None, Some(365));
        check(Some(1), Some(1));
        check(Some(0), None);
        check(Some(u32::MAX), None);
    }
}

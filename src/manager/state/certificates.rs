//! The cluster CA, client certificates, dashboard sessions and manager join tokens.
//!
//! **Invariant**: only recorded certificates are accepted, and revocation is permanent.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::{ClientAccess, ClientCertificate, ClientName, Digest, Serial};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster, OWNERS, Refusal};

/// The time for which expired certificates stay in the list.
const KEPT_AFTER_EXPIRY: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The cluster's certificate authority. Every manager can sign with it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Authority")]
pub struct Authority {
    /// Its own certificate, as PEM.
    pub certificate: String,
    /// The private key, encrypted like create specs.
    pub sealed_key: Vec<u8>,
}

impl Cluster {
    /// Returns the certificate authority, once the first manager has created it.
    pub fn authority(&self) -> Option<&Authority> {
        self.authority.as_deref()
    }

    /// Returns the clients' certificates, by serial number. Revoked and recently expired ones are among them.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<ClientCertificate>> {
        self.certificates.values()
    }

    /// Returns the certificate with this serial number.
    pub fn certificate(&self, serial: Serial) -> Option<&Arc<ClientCertificate>> {
        self.certificates.get(&serial)
    }

    /// Returns true if the certificate is recorded, and neither revoked nor suspended.
    pub fn admits(&self, serial: Serial) -> bool {
        !self.is_revoked(serial) && !self.is_suspended(serial)
    }

    /// Returns true if the certificate is revoked or unknown.
    pub fn is_revoked(&self, serial: Serial) -> bool {
        let known = self.certificates.get(&serial);
        known.is_none_or(|certificate| certificate.revoked.is_some())
    }

    /// Returns true if a certificate that one of the CAs has signed is the one on record, and not revoked. A suspended
    /// one passes, so that its client can be told why its requests are refused.
    pub fn admits_certificate(&self, serial: Serial, fingerprint: Digest) -> bool {
        let recorded = self
            .certificate(serial)
            .and_then(|it| it.access.fingerprint);
        !self.is_revoked(serial) && recorded.is_none_or(|it| it == fingerprint)
    }

    /// Returns these certificates, those that were issued with them, and so on.
    pub fn with_issued(&self, mut serials: BTreeSet<Serial>) -> BTreeSet<Serial> {
        loop {
            let is_issued = |it: &&Arc<ClientCertificate>| {
                !serials.contains(&it.serial)
                    && it.access.issuer.is_some_and(|by| serials.contains(&by))
            };
            let issued: Vec<_> = self
                .certificates()
                .filter(is_issued)
                .map(|it| it.serial)
                .collect();
            if issued.is_empty() {
                return serials;
            }
            serials.extend(issued);
        }
    }

    /// Returns true if a dashboard session was ended.
    pub fn is_signed_out(&self, session: Digest) -> bool {
        self.signed_out.contains_key(&session)
    }

    /// Returns the current generation of join tokens. Earlier generations are invalid.
    pub fn join_generation(&self) -> u64 {
        self.join_generation
    }
}

pub(super) fn rotate_join_token(cluster: &mut Cluster, generation: u64) -> Change {
    cluster.join_generation = cluster.join_generation.max(generation);
    Change::JoinToken(cluster.join_generation)
}

pub(super) fn init_authority(cluster: &mut Cluster, authority: Authority) -> Change {
    cluster.authority.get_or_insert_with(|| Arc::new(authority));
    Change::Authority
}

pub(super) fn record_certificate(
    cluster: &mut Cluster,
    serial: Serial,
    name: ClientName,
    expires: Timestamp,
    issued_by: String,
    access: ClientAccess,
) -> Result<Change, Refusal> {
    if let Some(team) = &access.team {
        cluster.team(team)?;
    }
    // The request may have been under way while its own certificate was revoked.
    if access.issuer.is_some_and(|issuer| !cluster.admits(issuer)) {
        return Err(Refusal::IssuerRevoked);
    }
    if access.generation != cluster.key_rotations.len() {
        return Err(Refusal::KeysRotated);
    }
    let now = cluster.now;
    // An issuer is kept, so that it can still be revoked with all that it has issued.
    let issuers: BTreeSet<_> = cluster
        .certificates()
        .filter_map(|it| it.access.issuer)
        .collect();
    // A clock that has jumped forward may be set back, and a forgotten certificate would stay invalid.
    let retention = KEPT_AFTER_EXPIRY.saturating_add(cluster.shifted.max(SignedDuration::ZERO));
    // A renewal takes its role from the newest record of its name. Without one, it would be an admin's.
    let is_last_role = |known: &ClientCertificate| {
        let is_newer = |other: &Arc<ClientCertificate>| {
            let is_revoked_admin = other.revoked.is_some() && other.access.role.is_admin();
            other.name == known.name && other.issued > known.issued && !is_revoked_admin
        };
        cluster.feature_level() >= OWNERS
            && !known.access.role.is_admin()
            && !cluster.certificates().any(is_newer)
    };
    let is_old = |known: &ClientCertificate| {
        now.duration_since(known.expires) >= retention
            && !issuers.contains(&known.serial)
            && !is_last_role(known)
    };
    let all = cluster.certificates.values();
    let old: Vec<_> = all.filter(|c| is_old(c)).map(|c| c.serial).collect();
    for serial in old {
        cluster.certificates.remove(&serial);
    }
    cluster.certificates.entry(serial).or_insert_with(|| {
        Arc::new(ClientCertificate {
            serial,
            name,
            issued_by,
            issued: now,
            expires,
            revoked: None,
            access,
        })
    });
    Ok(Change::Certificates(vec![serial]))
}

pub(super) fn revoke_certificates(cluster: &mut Cluster, serials: BTreeSet<Serial>) -> Change {
    for serial in &serials {
        if let Some(known) = cluster.certificates.get_mut(serial) {
            Arc::make_mut(known).revoked.get_or_insert(cluster.now);
        }
    }
    Change::Certificates(serials.into_iter().collect())
}

pub(super) fn sign_out(cluster: &mut Cluster, session: Digest, expires: Timestamp) -> Change {
    // Managers' clocks may differ, so the record outlasts the session.
    let is_needed = |at: &Timestamp| cluster.now.duration_since(*at) < KEPT_AFTER_EXPIRY;
    let kept = cluster.signed_out.iter().filter(|(_, at)| is_needed(at));
    cluster.signed_out = kept
        .map(|(id, at)| (*id, *at))
        .chain([(session, expires)])
        .collect();
    Change::SignedOut
}

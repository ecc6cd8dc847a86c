//! The rotations of the cluster key and the CA. The state names each key by its ID only.
//!
//! **Invariant**: after a rotation, every accepted certificate has a fingerprint, so an earlier CA's key forges none.

use std::sync::Arc;

use flotilla_model::{ClientCertificate, Digest, Serial};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::certificates::revoke_certificates;
use crate::{Authority, Change, Cluster, Refusal};

/// The start of a generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The ID of the new key.
    pub key: Digest,
    /// The time of the rotation.
    pub at: Timestamp,
    former_authority: Authority,
}

/// The keys of the next generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKeys {
    /// The generation.
    pub generation: usize,
    /// The ID of a key that all managers have stored.
    pub key: Digest,
    /// The new CA, encrypted with that key.
    pub authority: Authority,
    /// Revokes all client certificates.
    pub revoke_certificates: bool,
}

impl Cluster {
    /// Returns all rotations, oldest first. Their number is the current generation.
    pub fn key_rotations(&self) -> &[KeyRotation] {
        &self.key_rotations
    }

    /// Returns the CAs that clients depend on, from the oldest one with a valid certificate to the current one. Every
    /// client's `ca.pem` has the first.
    pub fn authorities_in_use(&self, now: Timestamp) -> impl Iterator<Item = &Authority> {
        let current = self.key_rotations.len();
        let outdated = self.outdated_certificates(now);
        let oldest = outdated.fold(current, |oldest, it| oldest.min(it.access.generation));
        let former = self.key_rotations.iter().skip(oldest);
        former
            .map(|it| &it.former_authority)
            .chain(self.authority())
    }

    /// Returns the valid certificates from earlier CAs.
    pub fn outdated_certificates(
        &self,
        now: Timestamp,
    ) -> impl Iterator<Item = &Arc<ClientCertificate>> {
        let current = self.key_rotations.len();
        let all = (current > 0)
            .then(|| self.certificates())
            .into_iter()
            .flatten();
        all.filter(move |it| it.access.generation < current && it.is_valid(now))
    }

    /// Fails if a rotation would lock out a client, because its certificate has no fingerprint yet.
    pub fn check_fingerprints(&self, now: Timestamp) -> Result<(), Refusal> {
        let valid = self.certificates().filter(|it| it.is_valid(now));
        let without = valid.filter(|it| it.access.fingerprint.is_none());
        let clients: Vec<_> = without
            .map(|it| format!("{} ({})", it.name, it.serial))
            .collect();
        match clients.is_empty() {
            true => Ok(()),
            false => Err(Refusal::NoFingerprint { clients }),
        }
    }
}

pub(super) fn rotate(cluster: &mut Cluster, new: NewKeys) -> Result<Change, Refusal> {
    if cluster.key_rotations.iter().any(|it| it.key == new.key) {
        return Ok(Change::Authority);
    }
    if new.generation != cluster.key_rotations.len() + 1 {
        return Err(Refusal::KeysRotated);
    }
    if !new.revoke_certificates {
        cluster.check_fingerprints(cluster.now)?;
    }
    // A forgery could outlast an expired certificate.
    let all = cluster.certificates();
    let revoked = all.filter(|it| new.revoke_certificates || it.access.fingerprint.is_none());
    let revoked = revoked.map(|it| it.serial).collect();
    revoke_certificates(cluster, revoked);
    let rotation = KeyRotation {
        key: new.key,
        at: cluster.now,
        former_authority: cluster.authority().unwrap_or(&new.authority).clone(),
    };
    Arc::make_mut(&mut cluster.key_rotations).push(rotation);
    cluster.authority = Some(Arc::new(new.authority));
    Ok(Change::Authority)
}

pub(super) fn set_fingerprint(
    cluster: &mut Cluster,
    serial: Serial,
    fingerprint: Digest,
) -> Change {
    if let Some(known) = cluster.certificates.get_mut(&serial) {
        Arc::make_mut(known)
            .access
            .fingerprint
            .get_or_insert(fingerprint);
    }
    Change::Certificates(vec![serial])
}

//! The cluster's certificate authority, and the certificates of its clients.
//!
//! **Invariant**: a client's certificate is recorded before the client gets it.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::encryption::Seal;
use flotilla_model::keyring::{Key, Keyring};
use flotilla_model::{Caller, ClientAccess, ClientName, Digest, RequestId, Serial};
use flotilla_runtime::clock;
use flotilla_state::{Command, NewKeys};
use flotilla_transport::certificates::{Authorities, Authority, AuthorityError, Records};
use jiff::Timestamp;

use super::Core;
use super::leadership::Leadership;
use super::log::Proposal;
use crate::Error;

/// Binds the sealed key to its purpose.
const ENCRYPTION_CONTEXT: &[u8] = b"certificate authority";

impl Records for Core {
    fn authorities(&self) -> Result<Authorities, AuthorityError> {
        let cluster = self.cluster();
        let all: Vec<_> = cluster.authorities_in_use(clock::now()).collect();
        Ok(Authorities {
            oldest: self.open_authority(all.first().copied())?,
            bundle: all.iter().map(|it| it.certificate.as_str()).collect(),
        })
    }

    fn admits(&self, serial: Serial, fingerprint: Digest) -> bool {
        self.cluster().admits_certificate(serial, fingerprint)
    }
}

impl Core {
    /// Creates the cluster's certificate authority, unless it has one.
    pub async fn ensure_authority(&self) -> Result<(), Error> {
        if self.cluster().authority().is_none() {
            let new = self.new_authority(0, &self.seal)?;
            self.commit(Command::InitAuthority(new)).await?;
        }
        Ok(())
    }

    /// Signs a client's certificate, and returns it as PEM.
    pub async fn sign_client(
        &self,
        request: &str,
        name: ClientName,
        expires: Timestamp,
        access: ClientAccess,
        caller: Caller,
    ) -> Result<String, Error> {
        let serial = Serial::from_random(clock::random_bytes());
        self.ensure_authority().await?;
        let cluster = self.cluster();
        let authority = self.open_authority(cluster.authority())?;
        let (signed, fingerprint) =
            authority.sign_client(request, &name, serial, clock::now(), expires)?;
        let command = Command::RecordCertificate {
            serial,
            name,
            expires,
            access: ClientAccess {
                generation: cluster.key_rotations().len(),
                fingerprint: Some(fingerprint),
                ..access
            },
        };
        let request = RequestId::from_bytes(clock::random_bytes());
        self.commit_for(request, caller, command).await?;
        Ok(signed)
    }

    /// Records the fingerprint of a certificate that an older version has issued. After a failure, the client's next
    /// connection tries again.
    pub fn record_fingerprint(self: &Arc<Self>, serial: Serial, fingerprint: Digest) {
        let core = Arc::clone(self);
        self.tasks
            .spawn_until_stopped(tracing::info_span!("fingerprint", %serial), async move {
                core.log_failure(
                    core.commit(Command::SetFingerprint {
                        serial,
                        fingerprint,
                    })
                    .await,
                );
            });
    }

    /// Switches the cluster to a key that all managers have, and to a new CA. Only the leader that has distributed the key
    /// may do so, because another one could have added a manager since.
    pub async fn rotate_keys(
        &self,
        since: &Leadership,
        generation: usize,
        key: &Key,
        revoke_certificates: bool,
        caller: Caller,
    ) -> Result<(), Error> {
        let command = Command::RotateKeys(NewKeys {
            generation,
            key: Keyring::id_of(key),
            authority: self.new_authority(generation, &Seal::new(key))?,
            revoke_certificates,
        });
        let request = RequestId::from_bytes(clock::random_bytes());
        let proposal = Proposal::new(request, caller, command);
        since.0.log.commit(proposal).await.map(drop)
    }

    /// Revokes clients' certificates.
    pub async fn revoke_certificates(
        &self,
        serials: BTreeSet<Serial>,
        with_issued: bool,
        caller: Caller,
    ) -> Result<(), Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        let command = Command::RevokeCertificates {
            serials,
            with_issued,
        };
        self.commit_for(request, caller, command).await.map(drop)
    }

    fn new_authority(
        &self,
        generation: usize,
        seal: &Seal,
    ) -> Result<flotilla_state::Authority, AuthorityError> {
        let serial = Serial::from_random(clock::random_bytes());
        let new = Authority::create(self.settings.cluster, generation, serial, clock::now())?;
        Ok(flotilla_state::Authority {
            certificate: new.certificate,
            sealed_key: seal.seal(ENCRYPTION_CONTEXT, clock::random_bytes(), &new.key),
        })
    }

    fn open_authority(
        &self,
        stored: Option<&flotilla_state::Authority>,
    ) -> Result<Authority, AuthorityError> {
        let stored = stored.ok_or(AuthorityError::Missing)?;
        let key = self.seal.open(ENCRYPTION_CONTEXT, &stored.sealed_key);
        Authority::open(
            stored.certificate.clone(),
            &key.map_err(AuthorityError::Sealed)?,
        )
    }
}

//! The cluster's certificate authority, and the certificates of its clients.
//!
//! **Invariant**: a client's certificate is recorded before the client gets it.

use std::collections::BTreeSet;

use flotilla_model::{Caller, ClientAccess, ClientName, RequestId, Serial};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_transport::certificates::{Authority, AuthorityError};
use jiff::Timestamp;

use super::Core;
use crate::Error;

/// Binds the sealed key to its purpose.
const ENCRYPTION_CONTEXT: &[u8] = b"certificate authority";

impl Core {
    /// Opens the cluster's certificate authority. Creates it if the cluster has none yet.
    pub async fn authority(&self) -> Result<Authority, Error> {
        let kept = match self.cluster().authority() {
            Some(kept) => kept.clone(),
            None => {
                let serial = Serial::from_random(clock::random_bytes());
                let new = Authority::create(self.settings.cluster, serial, clock::now())?;
                let sealed_key =
                    self.seal
                        .seal(ENCRYPTION_CONTEXT, clock::random_bytes(), &new.key);
                let new = flotilla_state::Authority {
                    certificate: new.certificate,
                    sealed_key,
                };
                self.commit(Command::InitAuthority(new.clone())).await?;
                // Another manager may have been faster.
                self.cluster().authority().cloned().unwrap_or(new)
            }
        };
        let key = self.seal.open(ENCRYPTION_CONTEXT, &kept.sealed_key);
        let key = key.map_err(AuthorityError::Sealed)?;
        Ok(Authority::open(kept.certificate, &key)?)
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
        let authority = self.authority().await?;
        let signed = authority.sign_client(request, &name, serial, clock::now(), expires)?;
        let command = Command::RecordCertificate {
            serial,
            name,
            expires,
            access,
        };
        let request = RequestId::from_bytes(clock::random_bytes());
        self.commit_for(request, caller, command).await?;
        Ok(signed)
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
}

//! The client side of the join protocol.
//!
//! A new manager first fetches the cluster's ID and key and writes its data directory. Only then does it request
//! membership, under the ID stored there, so a crash never leaves an orphaned member.
//!
//! **Invariant**: the secret is sent only to a server whose CA matches the token's fingerprint.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_state::{BASE_LEVEL, FEATURE_LEVEL};
use futures_util::future::BoxFuture;
use rustls::CertificateError;
use tokio_rustls::TlsConnector;

use crate::contact::Contact;
use crate::engine_check::unreachable;
use crate::fingerprint_verifier::FingerprintVerifier;
use crate::storage::data_dir::{self, DataDir};
use crate::stream::{connect_tcp, with_timeout};
use crate::token::Token;
use crate::trust::{issuer_of, join_client_config, server_name};
use crate::upgrade::MixedCluster;
use crate::wire::{self, JoinRequest, JoinResponse};

/// Timeout for a response. It allows for the server to connect back and to commit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of attempts, including redirects to the leader.
const MAX_ATTEMPTS: usize = 20;

/// The options for joining a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinOptions {
    /// The `HOST:PORT` of one of its managers.
    pub address: String,
    /// The token.
    pub token: Token,
    /// Join even if engines cannot be reached.
    pub force: bool,
}

/// A failure to join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The manager at the join address is unreachable.
    #[error(
        "cannot join through {address}: {source} (--join takes the address that `flotilla manager ls` shows for a manager)"
    )]
    Unreachable {
        /// Its address.
        address: String,
        /// The reason.
        source: io::Error,
    },
    /// The manager and the token belong to different clusters.
    #[error(
        "the manager at {address} and the token belong to different clusters, or the keys were rotated: give the address and the token \
         that `flotilla manager token` prints"
    )]
    WrongCluster {
        /// Its address.
        address: String,
    },
    /// The cluster rejected the request.
    #[error("the cluster rejected this manager: {0}")]
    Refused(String),
    /// The cluster is too old for this manager.
    #[error(transparent)]
    Mixed(#[from] MixedCluster),
    /// Engines of the cluster cannot be reached.
    #[error(
        "this machine cannot reach all engines of the cluster, and each manager has to: {0}. `--force` joins \
         anyway: such nodes take no new work whenever this manager leads"
    )]
    Engines(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] data_dir::Error),
}

/// Prepares the data directory of a manager that joins. Does nothing if the directory already belongs to the cluster.
pub fn prepare<'a>(
    directory: &'a DataDir,
    invitation: &'a JoinOptions,
    own_address: &'a str,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if let Some((cluster, keyring)) = directory.belongs_to()? {
            // The configuration may have a token from before a rotation.
            if keyring
                .all()
                .any(|key| issuer_of(cluster, key) == invitation.token.issuer)
            {
                return Ok(());
            }
            return Err(directory.wrong_cluster_error(cluster).into());
        }
        tracing::info!(address = invitation.address, "joining a cluster");
        let request = |level| {
            let request = JoinRequest {
                secret: invitation.token.secret,
                address: own_address.to_owned(),
                level,
                build: None,
                add: None,
            };
            send_with_retry(&invitation.address, invitation.token, request)
        };
        // No response has the cluster's level, but each cluster rejects a manager below it.
        match request(BASE_LEVEL - 1).await {
            Ok(_) => return Err(MixedCluster(invitation.address.clone()).into()),
            Err(Error::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        match request(FEATURE_LEVEL).await? {
            JoinResponse::Cluster {
                cluster,
                keyring: Some(keyring),
                engines,
                ..
            } => {
                let missed = unreachable(engines).await;
                if !missed.is_empty() && !invitation.force {
                    return Err(Error::Engines(missed.join("; ")));
                }
                Ok(directory.join(cluster, &keyring)?)
            }
            _ => Err(unexpected()),
        }
    })
}

/// Requests that the leader add `member` or update its contact.
pub(super) async fn request_membership(
    address: &str,
    token: Token,
    member: ManagerId,
    contact: Contact,
) -> Result<(), Error> {
    let request = JoinRequest {
        secret: token.secret,
        address: contact.address,
        level: contact.level,
        build: contact.build,
        add: Some(member),
    };
    match send_with_retry(address, token, request).await? {
        JoinResponse::Added => Ok(()),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::Refused("unexpected response type".to_owned())
}

/// Sends a request to `address`, following redirects to the leader and retrying temporary failures.
async fn send_with_retry(
    address: &str,
    token: Token,
    request: JoinRequest,
) -> Result<JoinResponse, Error> {
    let mut target = address.to_owned();
    let mut last = String::new();
    for _ in 0..MAX_ATTEMPTS {
        match send_request(&target, token, &request).await {
            Ok(JoinResponse::Leader(leader)) if leader != target => target = leader,
            Ok(JoinResponse::Leader(_)) => last = "its leader is changing".to_owned(),
            Ok(JoinResponse::Later(why)) => last = why,
            Ok(JoinResponse::Refused(why)) => return Err(Error::Refused(why)),
            Ok(response @ (JoinResponse::Cluster { .. } | JoinResponse::Added)) => {
                return Ok(response);
            }
            // The leader may have just failed. The original manager will know its successor.
            Err(_) if target != address => address.clone_into(&mut target),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(Error::Refused(last))
}

/// Sends one request to one manager.
async fn send_request(
    address: &str,
    token: Token,
    request: &JoinRequest,
) -> Result<JoinResponse, Error> {
    let unreachable = |source| Error::Unreachable {
        address: address.to_owned(),
        source,
    };
    let config = join_client_config(Arc::new(FingerprintVerifier::new(token.issuer)));
    let config = config.map_err(|error| unreachable(io::Error::other(error)))?;
    let stream = connect_tcp(address).await.map_err(unreachable)?;
    let exchange = async {
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(server_name(None), stream).await?;
        wire::write(&mut stream, request).await?;
        wire::read(&mut stream, wire::MAX_RESPONSE_BYTES).await
    };
    with_timeout(RESPONSE_TIMEOUT, exchange)
        .await
        .map_err(|source| {
            let tls = source.get_ref().and_then(|it| it.downcast_ref());
            match tls {
                Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                    Error::WrongCluster {
                        address: address.to_owned(),
                    }
                }
                _ => unreachable(source),
            }
        })
}

//! The side of the machine that wants to become a manager.
//!
//! It asks twice: first for what a manager needs, which it writes into its data directory, and then to be added under the id
//! that stands there. So a crash at any point leaves no member that nobody is.
//!
//! **Invariant**: the secret is told only to a machine whose issuer has the token's fingerprint.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_state::FEATURE_LEVEL;
use futures_util::future::BoxFuture;
use rustls::CertificateError;
use tokio_rustls::TlsConnector;

use crate::engine_check::unreachable;
use crate::fingerprint_verifier::ByFingerprint;
use crate::storage::data_dir::{self, Folder};
use crate::stream::{in_time, reach};
use crate::token::Token;
use crate::trust::{issuer_of, server_name, stranger};
use crate::wire::{self, Answer, Question};

/// Time limit for an answer. The other side may try to reach this one, and commit.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause after an answer that asks for patience.
const PAUSE: Duration = Duration::from_millis(500);
/// Most questions until the leader is found.
const TRIES: usize = 20;

/// Where to join a cluster, and with which token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The `HOST:PORT` of one of its managers.
    pub address: String,
    /// The token.
    pub token: Token,
    /// Join even if engines cannot be reached.
    pub force: bool,
}

/// The reason why a machine does not become a manager.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The other manager could not be asked.
    #[error(
        "cannot join by way of {address}: {source} (--join takes the address that `flotilla manager ls` shows for a manager)"
    )]
    Unreachable {
        /// Its address.
        address: String,
        /// The reason.
        source: io::Error,
    },
    /// The other manager is not of the token's cluster.
    #[error(
        "the manager at {address} is of another cluster than the token: give the address and the token that `flotilla manager \
         token` prints"
    )]
    Stranger {
        /// Its address.
        address: String,
    },
    /// The cluster refused it.
    #[error("the cluster does not take this manager: {0}")]
    Refused(String),
    /// Engines of the cluster cannot be reached.
    #[error(
        "this machine cannot reach all engines of the cluster, and each manager has to: {0}. `--force` joins all the same: such \
         nodes take no new work whenever this manager leads"
    )]
    Engines(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] data_dir::Error),
}

/// Prepares the data directory of a manager that joins. Does nothing if the directory already belongs to the cluster.
pub fn prepare<'a>(
    folder: &'a Folder,
    invitation: &'a Invitation,
    own_address: &'a str,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if let Some((cluster, key)) = folder.belongs_to()? {
            if issuer_of(cluster, &key) == invitation.token.issuer {
                return Ok(());
            }
            return Err(folder.is_of_another(cluster).into());
        }
        tracing::info!(address = invitation.address, "joining a cluster");
        let question = Question {
            secret: invitation.token.secret,
            address: own_address.to_owned(),
            level: FEATURE_LEVEL,
            add: None,
        };
        match insist(&invitation.address, invitation.token, question).await? {
            Answer::Cluster {
                cluster,
                key,
                engines,
            } => {
                let missed = unreachable(engines).await;
                if !missed.is_empty() && !invitation.force {
                    return Err(Error::Engines(missed.join("; ")));
                }
                Ok(folder.join(cluster, &key)?)
            }
            _ => Err(unexpected()),
        }
    })
}

/// Has the leader add `member`, or write down its new address.
pub(super) async fn ask_to_be_added(
    address: &str,
    token: Token,
    member: ManagerId,
    own_address: &str,
) -> Result<(), Error> {
    let question = Question {
        secret: token.secret,
        address: own_address.to_owned(),
        level: FEATURE_LEVEL,
        add: Some(member),
    };
    match insist(address, token, question).await? {
        Answer::Added => Ok(()),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::Refused("its answer belongs to another question".to_owned())
}

/// Asks until there is an answer, first at `address` and then where the leader is.
async fn insist(address: &str, token: Token, question: Question) -> Result<Answer, Error> {
    let mut asked = address.to_owned();
    let mut last = String::new();
    for _ in 0..TRIES {
        match ask(&asked, token, &question).await {
            Ok(Answer::Leader(leader)) if leader != asked => asked = leader,
            Ok(Answer::Leader(_)) => last = "its leader is changing".to_owned(),
            Ok(Answer::Later(why)) => last = why,
            Ok(Answer::Refused(why)) => return Err(Error::Refused(why)),
            Ok(answer @ (Answer::Cluster { .. } | Answer::Added)) => return Ok(answer),
            // The leader may have just gone. The first manager then knows the next one.
            Err(_) if asked != address => address.clone_into(&mut asked),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Error::Refused(last))
}

/// Asks one manager one question.
async fn ask(address: &str, token: Token, question: &Question) -> Result<Answer, Error> {
    let unreachable = |source| Error::Unreachable {
        address: address.to_owned(),
        source,
    };
    let config = stranger(Arc::new(ByFingerprint::new(token.issuer)));
    let config = config.map_err(|error| unreachable(io::Error::other(error)))?;
    let stream = reach(address).await.map_err(unreachable)?;
    let asking = async {
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(server_name(None), stream).await?;
        wire::write(&mut stream, question).await?;
        wire::read(&mut stream, wire::ANSWER_BYTES).await
    };
    in_time(ANSWER_TIMEOUT, asking).await.map_err(|source| {
        let tls = source.get_ref().and_then(|it| it.downcast_ref());
        match tls {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Error::Stranger {
                    address: address.to_owned(),
                }
            }
            _ => unreachable(source),
        }
    })
}

//! The server side of the join protocol.
//!
//! **Invariant**: without the token's secret, a client learns nothing and cannot block others from joining.

use std::io;
use std::time::Duration;

use flotilla_model::{Endpoint, ManagerId, Node, NodeName};
use flotilla_runtime::clock;
use flotilla_runtime::fd_budget::run_unauthenticated;
use flotilla_state::BASE_LEVEL;
use raft_store::{Change, ChangeError, MemberId, ProposeError, Refusal};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::Managers;
use crate::contact::{Contact, is_address};
use crate::members::Error;
use crate::membership_loop::CHANGE_TIMEOUT;
use crate::stream::{connect_tcp, with_timeout};
use crate::token::PART_BYTES;
use crate::wire::{self, JoinRequest, JoinResponse, MAX_REQUEST_BYTES};

/// Timeout for reading a request after the handshake.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for writing a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before rejecting a wrong secret.
const REJECTION_DELAY: Duration = Duration::from_secs(1);

impl Managers {
    /// Serves one join request.
    pub(super) async fn admit(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let Some(request) = run_unauthenticated(self.authenticate(&mut stream)).await? else {
            return Ok(());
        };
        // Limit concurrent joins. The rest wait briefly.
        let permit = async { self.joins.acquire().await.map_err(io::Error::other) };
        let _permit = with_timeout(REQUEST_TIMEOUT, permit).await?;
        send(&mut stream, &self.handle_join(request).await).await
    }

    /// Reads a request and returns it if its secret is valid. Otherwise sends a rejection.
    async fn authenticate(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<Option<JoinRequest>> {
        let request: JoinRequest =
            with_timeout(REQUEST_TIMEOUT, wire::read(stream, MAX_REQUEST_BYTES)).await?;
        if self.admits(&request.secret) {
            return Ok(Some(request));
        }
        tokio::time::sleep(REJECTION_DELAY).await;
        let why = "the token is wrong, or not valid any more: `flotilla manager token` on a manager's host prints the valid one";
        send(stream, &JoinResponse::Refused(why.to_owned())).await?;
        Ok(None)
    }

    fn admits(&self, secret: &[u8; PART_BYTES]) -> bool {
        self.trust()
            .admits(secret, self.store.view().join_generation())
    }

    async fn handle_join(&self, request: JoinRequest) -> JoinResponse {
        if request.level < self.store.view().feature_level().max(BASE_LEVEL) {
            return JoinResponse::Refused(format!(
                "it does not support this cluster's feature level: install version {} or a newer one there",
                env!("CARGO_PKG_VERSION")
            ));
        }
        let address = request.address;
        if !is_address(&address) {
            return JoinResponse::Refused(format!(
                "`{address}` is not a valid address: give --advertise HOST:PORT, where the other managers reach it"
            ));
        }
        if let Err(error) = connect_tcp(&address).await {
            return JoinResponse::Refused(format!(
                "it is unreachable at {address} from here ({error}): open that port, or give --advertise \
                 HOST:PORT, where the other managers reach it"
            ));
        }
        // The keys may have been rotated since the secret was checked.
        let rotated = || JoinResponse::Later("the cluster's keys were rotated".to_owned());
        let Some(member) = request.add else {
            let keyring = self.links.keys().seal().keyring();
            // The old token must not reveal a pending key.
            return match keyring.until(keyring.generation()) {
                Some(keyring) if self.admits(&request.secret) => JoinResponse::Cluster {
                    cluster: self.trust().cluster(),
                    key: *keyring.current(),
                    keyring: Some(keyring),
                    engines: self.engines(),
                },
                _ => rotated(),
            };
        };
        match self.lock_membership().await {
            Ok(_lock) if self.admits(&request.secret) => {
                self.add(member, &Contact::of(&address, request.level, request.build))
                    .await
            }
            Ok(_) => rotated(),
            Err(Error::NotLeader(Some(leader))) => JoinResponse::Leader(leader),
            Err(Error::NotLeader(None)) => {
                JoinResponse::Later("no leader can be reached now".to_owned())
            }
            Err(error) => JoinResponse::Later(error.to_string()),
        }
    }

    fn engines(&self) -> Vec<(NodeName, String)> {
        let cluster = self.store.view();
        let up = cluster.nodes().filter(|node| !node.is_down());
        let mut engines: Vec<_> = up
            .map(|node| (node.name.clone(), without_files(node)))
            .collect();
        engines.sort();
        engines
    }

    /// Adds a manager, or updates its contact. Succeeds only on the leader.
    async fn add(&self, member: ManagerId, contact: &Contact) -> JoinResponse {
        let add = Change::Add {
            member: MemberId(*member.as_bytes()),
            context: contact.write(),
        };
        let changed = self
            .store
            .change(vec![add], clock::deadline(CHANGE_TIMEOUT));
        match changed.await {
            Ok(()) => {
                tracing::info!(%member, address = contact.address, "added or updated a manager");
                JoinResponse::Added
            }
            Err(ChangeError::Propose(ProposeError::NotLeader { .. })) => {
                match self.leader_address() {
                    Some(leader) => JoinResponse::Leader(leader),
                    None => JoinResponse::Later("no leader can be reached now".to_owned()),
                }
            }
            Err(ChangeError::Refused(Refusal::WasRemoved(_))) => JoinResponse::Refused(
                "it was removed from the cluster: empty its data directory, or give it another one with --data, and let it join \
                 again"
                    .to_owned(),
            ),
            Err(ChangeError::Refused(refusal)) => JoinResponse::Refused(refusal.to_string()),
            Err(error @ (ChangeError::Busy | ChangeError::Propose(_))) => {
                JoinResponse::Later(error.to_string())
            }
        }
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), response: &JoinResponse) -> io::Result<()> {
    let write = async {
        wire::write(stream, response).await?;
        stream.shutdown().await
    };
    with_timeout(RESPONSE_TIMEOUT, write).await
}

/// Returns a node's endpoint without shared TLS files. A joining manager receives those only with the state, so it can
/// check no more than TCP connectivity.
fn without_files(node: &Node) -> String {
    let endpoint = node
        .tls_files
        .as_ref()
        .and(node.endpoint.parse::<Endpoint>().ok());
    endpoint.map_or_else(|| node.endpoint.clone(), |endpoint| endpoint.shown())
}

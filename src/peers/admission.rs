//! The side of the cluster when a machine wants to become a manager.
//!
//! **Invariant**: without the token's secret, a machine learns nothing, and keeps no other one from joining.

use std::io;
use std::time::Duration;

use flotilla_model::{Endpoint, ManagerId, Node, NodeName};
use flotilla_runtime::clock;
use flotilla_runtime::fd_budget::as_stranger;
use raft_store::{Change, ChangeError, MemberId, ProposeError, Refusal};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::Managers;
use crate::contact::{Contact, is_address};
use crate::membership_loop::CHANGE_TIMEOUT;
use crate::stream::{in_time, reach};
use crate::wire::{self, Answer, QUESTION_BYTES, Question};

/// Time limit for a question, once the connection is there.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for writing an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a wrong secret is refused.
const WRONG_PAUSE: Duration = Duration::from_secs(1);

impl Managers {
    /// Answers the question of a machine that wants to become a manager.
    pub(super) async fn admit(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let Some(question) = as_stranger(self.with_token(&mut stream)).await? else {
            return Ok(());
        };
        // Few machines join at a time. The others wait for a moment.
        let turn = async { self.joins.acquire().await.map_err(io::Error::other) };
        let _turn = in_time(QUESTION_TIMEOUT, turn).await?;
        send(&mut stream, &self.answer(question).await).await
    }

    /// Reads the question, and returns it if it has the token's secret. Refuses any other.
    async fn with_token(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<Option<Question>> {
        let question: Question =
            in_time(QUESTION_TIMEOUT, wire::read(stream, QUESTION_BYTES)).await?;
        let generation = self.store.view().join_generation();
        if self.trust().admits(&question.secret, generation) {
            return Ok(Some(question));
        }
        tokio::time::sleep(WRONG_PAUSE).await;
        let why = "the token is wrong, or not valid any more: `flotilla manager token`, run where a manager is, prints the valid one";
        send(stream, &Answer::Refused(why.to_owned())).await?;
        Ok(None)
    }

    async fn answer(&self, question: Question) -> Answer {
        if question.level < self.store.view().feature_level() {
            return Answer::Refused(format!(
                "it would not understand what this cluster does: install version {} or a newer one there",
                env!("CARGO_PKG_VERSION")
            ));
        }
        let address = question.address;
        if !is_address(&address) {
            return Answer::Refused(format!(
                "`{address}` is no address: give --advertise HOST:PORT, where the other managers reach it"
            ));
        }
        if let Err(error) = reach(&address).await {
            return Answer::Refused(format!(
                "it is not reached at {address} from here ({error}): open that port, or give --advertise HOST:PORT, where the \
                 other managers reach it"
            ));
        }
        match question.add {
            None => Answer::Cluster {
                cluster: self.trust().cluster(),
                key: self.trust().seal_key(),
                engines: self.engines(),
            },
            Some(member) => {
                let contact = Contact::of(&address, question.level);
                self.add(member, &contact).await
            }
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

    /// Adds a manager, or notes where it is now and what it understands. Only the leader can.
    async fn add(&self, member: ManagerId, contact: &Contact) -> Answer {
        let add = Change::Add {
            member: MemberId(*member.as_bytes()),
            context: contact.write(),
        };
        let changed = self
            .store
            .change(vec![add], clock::deadline(CHANGE_TIMEOUT));
        match changed.await {
            Ok(()) => {
                tracing::info!(%member, address = contact.address, "a manager belongs to the cluster");
                Answer::Added
            }
            Err(ChangeError::Propose(ProposeError::NotLeader { .. })) => {
                match self.leader_address() {
                    Some(leader) => Answer::Leader(leader),
                    None => Answer::Later("no leader can be reached now".to_owned()),
                }
            }
            Err(ChangeError::Refused(Refusal::WasRemoved(_))) => Answer::Refused(
                "it was removed from the cluster: empty its data directory, or give it another one with --data, and let it join \
                 again"
                    .to_owned(),
            ),
            Err(ChangeError::Refused(refusal)) => Answer::Refused(refusal.to_string()),
            Err(error @ (ChangeError::Busy | ChangeError::Propose(_))) => {
                Answer::Later(error.to_string())
            }
        }
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), answer: &Answer) -> io::Result<()> {
    let answering = async {
        wire::write(stream, answer).await?;
        stream.shutdown().await
    };
    in_time(ANSWER_TIMEOUT, answering).await
}

/// The endpoint of a node's engine. A machine gets shared TLS files only with the state, so until then it cannot try more than
/// the way to the engine.
fn without_files(node: &Node) -> String {
    let endpoint = node
        .tls_files
        .as_ref()
        .and(node.endpoint.parse::<Endpoint>().ok());
    endpoint.map_or_else(|| node.endpoint.clone(), |endpoint| endpoint.shown())
}

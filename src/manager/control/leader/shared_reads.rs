//! A follower's subscription to the leader's reads of new containers.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use flotilla_model::ManagerId;
use flotilla_transport::empty;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;

use super::Core;
use super::peers::Leader;

/// The route that streams a manager's reads.
pub const READS_PATH: &str = "/flotilla/v1/managers/reads";
/// The delay after a subscription has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A subscription is renewed after this time, because a broken connection looks like an idle leader.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum size of one read in bytes.
const MAX_LINE_BYTES: usize = 4 << 20;

impl Core {
    /// Receives the reads of whichever other manager leads. Never returns.
    pub(crate) async fn follow_reads(self: Arc<Self>) {
        loop {
            let leader = self.leader();
            let following = async {
                let Leader::Other(leader) = leader else {
                    return std::future::pending().await;
                };
                if tokio::time::timeout(RENEWAL_INTERVAL, self.receive_reads(leader))
                    .await
                    .is_ok()
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            };
            tokio::select! {
                biased;
                () = self.until_leader_changes(leader) => {}
                () = following => {}
            }
        }
    }

    /// Returns when the stream cannot be opened, or ends.
    async fn receive_reads(&self, leader: ManagerId) {
        let reply = self.send_to_manager(leader, READS_PATH, Request::new(empty()));
        let Some(reply) = reply.await.ok().filter(|it| it.status() == StatusCode::OK) else {
            return;
        };
        let _following = self.fleet.shared_reads.follow();
        let mut body = reply.into_body();
        let mut lines = BytesMut::new();
        while lines.len() <= MAX_LINE_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            lines.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = memchr::memchr(b'\n', &lines) {
                self.fleet.accept_shared_read(&lines.split_to(end + 1));
            }
        }
    }
}

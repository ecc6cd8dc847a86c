//! The tokens with which machines join as managers.

use flotilla_model::{Caller, RequestId};
use flotilla_runtime::clock;
use flotilla_state::Command;

use super::Core;
use crate::Error;

impl Core {
    /// Invalidates all previously issued join tokens.
    pub async fn rotate_join_token(&self, caller: Caller) -> Result<(), Error> {
        let generation = self.cluster().join_generation() + 1;
        let request = RequestId::from_bytes(clock::random_bytes());
        let command = Command::RotateJoinToken { generation };
        self.commit_for(request, caller, command).await.map(drop)
    }
}

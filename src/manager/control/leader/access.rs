//! Commits the changes of teams, users, join tokens, dashboard sessions and audit marks.

use flotilla_model::{Caller, Digest, RequestId, User};
use flotilla_runtime::clock;
use flotilla_state::{AuditMark, Command, TeamStep};
use futures_util::future::BoxFuture;
use jiff::Timestamp;

use super::Core;
use crate::Error;

type Committing<'a> = BoxFuture<'a, Result<(), Error>>;

impl Core {
    /// Changes a team.
    pub fn step_team(&self, step: TeamStep, caller: Caller) -> Committing<'_> {
        self.commit_access(Command::StepTeam { step }, caller)
    }

    /// Adds, changes or removes a user.
    pub fn set_user(&self, user: User, caller: Caller) -> Committing<'_> {
        self.commit_access(Command::SetUser { user }, caller)
    }

    /// Invalidates all previously issued join tokens.
    pub fn rotate_join_token(&self, caller: Caller) -> Committing<'_> {
        let generation = self.cluster().join_generation() + 1;
        self.commit_access(Command::RotateJoinToken { generation }, caller)
    }

    /// Ends the suspension of restored credentials.
    pub fn confirm_restore(&self, caller: Caller) -> Committing<'_> {
        self.commit_access(Command::ConfirmRestore, caller)
    }

    /// Records that the current keys must be rotated.
    pub fn expose_keys(&self, caller: Caller) -> Committing<'_> {
        let generation = self.cluster().key_rotations().len();
        self.commit_access(Command::ExposeKeys { generation }, caller)
    }

    /// Ends a dashboard session on all managers.
    pub fn sign_out(&self, session: Digest, expires: Timestamp, caller: Caller) -> Committing<'_> {
        self.commit_access(Command::SignOut { session, expires }, caller)
    }

    /// Records the newest durable entry of this manager's audit log.
    pub fn mark_audit_log(&self, mark: AuditMark) -> Committing<'_> {
        let manager = self.id();
        self.commit_access(Command::MarkAuditLog { manager, mark }, self.as_caller())
    }

    fn commit_access(&self, command: Command, caller: Caller) -> Committing<'_> {
        let request = RequestId::from_bytes(clock::random_bytes());
        Box::pin(async move { self.commit_for(request, caller, command).await.map(drop) })
    }
}

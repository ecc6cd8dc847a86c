//! The feature level that each command needs.

use flotilla_model::Owner;
use flotilla_protocol::agent;

use crate::{
    ACCESS, AGENTS, Command, DEPLOYS, KEY_ROTATION, MONITORING, MOVES, OVERLAYS, OWNERS,
    PROTECTION, REVISIONS, RestartStep, SAFE_MOVES, SAFE_UPDATES, SCOPED_SOCKETS, SERVICES,
    ServiceChange, TASK_PORTS, TIME_CHANGES, TLS_FILES, TaskStep, UPLOADS, VOLUME_RECOVERY,
};

impl Command {
    /// Returns the lowest feature level that supports the command. A new command, or a new field that must not be
    /// ignored, needs a new level.
    pub fn feature_level(&self) -> u32 {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "all others are of the first level"
        )]
        match self {
            Self::RaiseFeatureLevel { level } => *level,
            Self::ReplaceCreateSpec { .. }
            | Self::StepHistory { .. }
            | Self::StepRollout { .. }
            | Self::StepPreDeploy { .. } => REVISIONS,
            Self::Reserve(new) if new.ingress.is_some() || new.deploy.is_some() => DEPLOYS,
            Self::StepDeploy { .. } | Self::NoticeRollback { .. } => DEPLOYS,
            Self::Restart {
                step: RestartStep::Unhealthy,
                ..
            } => DEPLOYS,
            Self::SetCreateSpec(new) if new.adopted_ingress.is_some() => DEPLOYS,
            Self::SetListeners { .. } | Self::SetUser { .. } => OWNERS,
            Self::StepTeam { step } if step.needs_owners() => OWNERS,
            Self::ProtectVolume { step, .. } if step.needs_volume_recovery() => VOLUME_RECOVERY,
            Self::LoseVolume { .. }
            | Self::HoldUnknownVolume { .. }
            | Self::LocateVolume { .. } => VOLUME_RECOVERY,
            Self::StepTasks { steps, .. } if steps.iter().any(TaskStep::needs_safe_updates) => {
                SAFE_UPDATES
            }
            Self::UpdateService {
                change: ServiceChange::Unchanged(_),
                ..
            } => SAFE_UPDATES,
            Self::Reserve(new) if crate::task_ports::claims(&new.ports).next().is_some() => {
                TASK_PORTS
            }
            Self::SetTime { .. } => TIME_CHANGES,
            Self::StepMonitoring { .. } => MONITORING,
            Self::Reserve(new) if new.if_lost.socket.is_some() => SCOPED_SOCKETS,
            Self::RotateKeys(_) | Self::SetFingerprint { .. } => KEY_ROTATION,
            Self::RecordCertificate { access, .. } if access.fingerprint.is_some() => KEY_ROTATION,
            Self::StepTeam { .. } | Self::SignOut { .. } | Self::MarkAuditLog { .. } => ACCESS,
            Self::RecordCertificate { access, .. } if !access.is_default() => ACCESS,
            Self::ProtectVolume { .. }
            | Self::StepRepository { .. }
            | Self::PromoteVolumes { .. }
            | Self::SetNodeKeys {
                kind: agent::Kind::Keeper,
                ..
            } => PROTECTION,
            Self::SetNodeKeys { .. } => AGENTS,
            Self::AddNetwork {
                overlay: Some(overlay),
                ..
            } if overlay.is_encrypted => AGENTS,
            Self::StepUpload { .. } | Self::SetWrittenFile { .. } => UPLOADS,
            Self::Reserve(new) if new.if_lost.has_files => UPLOADS,
            Self::ConfirmMove { .. } | Self::CancelMove { .. } | Self::ForgetReplaced { .. } => {
                SAFE_MOVES
            }
            Self::Move { moves, .. } if moves.iter().any(|one| one.group.is_some()) => SAFE_MOVES,
            Self::Started { .. }
            | Self::SetCreateSpec(_)
            | Self::Move { .. }
            | Self::RetryCreate { .. }
            | Self::Restart { .. }
            | Self::ConfirmLost { .. }
            | Self::BeginVolumeMove(_)
            | Self::AbortVolumeMove { .. }
            | Self::EndVolumeMove { .. }
            | Self::UpdateNode {
                with_volumes: true, ..
            }
            | Self::Maintain { .. }
            | Self::ResetNodeLosses { .. } => MOVES,
            Self::StepTasks { steps, .. } if steps.iter().any(TaskStep::needs_safe_moves) => {
                SAFE_MOVES
            }
            Self::SetSwarm { .. }
            | Self::LeaveSwarm { .. }
            | Self::AddService { .. }
            | Self::UpdateService { .. }
            | Self::ScaleService { .. }
            | Self::RemoveService { .. }
            | Self::AddFile(_)
            | Self::RotateFile { .. }
            | Self::LabelFile { .. }
            | Self::RemoveFile { .. }
            | Self::StepTasks { .. }
            | Self::LocateManager { .. } => SERVICES,
            Self::Reserve(new) if new.owner != Owner::Plain => SERVICES,
            Self::Reserve(new) if new.if_lost.exclusive.is_some() => MOVES,
            Self::InvalidateCreateSpec { .. } | Self::SetUnmanagedUse { .. } => SAFE_MOVES,
            Self::ShareTlsFiles { .. } => TLS_FILES,
            Self::UnwatchVolume { .. } | Self::SetNodeEndpoint { .. } => SAFE_MOVES,
            Self::AddNetwork {
                overlay: Some(_), ..
            }
            | Self::RenumberNetwork { .. } => OVERLAYS,
            Self::JoinNetwork { aliases, .. } if !aliases.is_empty() => OVERLAYS,
            _ => 1,
        }
    }
}

//! The permission that each route needs, and the roles that have it.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_model::{Caller, ClientRole};

/// A class of requests. For a member of a team, each applies to the team's objects only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Find the addresses and labels of containers and tasks.
    Discover,
    /// List, inspect, and read logs.
    View,
    /// Scale, restart and roll back.
    Operate,
    /// Create, change, enter and remove.
    Deploy,
    /// Read the metrics of the whole cluster.
    Monitor,
    /// View what cannot be limited to a team.
    ViewCluster,
    /// Drain and activate nodes.
    Drain,
    /// Anything else.
    Administer,
}

impl Permission {
    /// Returns the permission that an operation of the Docker API needs.
    pub const fn of(operation: Operation) -> Self {
        use Operation as O;
        match operation {
            O::Ping
            | O::PingHead
            | O::Version
            | O::Events
            | O::ContainerList
            | O::ContainerInspect
            | O::NetworkList
            | O::NetworkInspect
            | O::ServiceList
            | O::ServiceInspect
            | O::TaskList
            | O::TaskInspect
            | O::NodeList
            | O::NodeInspect => Self::Discover,
            O::Info
            | O::PluginInspect
            | O::ContainerTop
            | O::ContainerLogs
            | O::ContainerStats
            | O::ContainerWait
            | O::ImageList
            | O::ImageInspect
            | O::VolumeList
            | O::VolumeInspect
            | O::ServiceLogs
            | O::TaskLogs
            | O::SwarmInspect => Self::View,
            O::ContainerRestart | O::ServiceUpdate => Self::Operate,
            O::Auth
            | O::ContainerCreate
            | O::ContainerPrune
            | O::ContainerChanges
            | O::ContainerExport
            | O::ContainerAttachWebsocket
            | O::ContainerStatPath
            | O::ContainerArchive
            | O::ContainerExtract
            | O::ContainerStart
            | O::ContainerStop
            | O::ContainerKill
            | O::ContainerPause
            | O::ContainerUnpause
            | O::ContainerResize
            | O::ContainerAttach
            | O::ContainerRename
            | O::ContainerUpdate
            | O::ContainerRemove
            | O::ExecCreate
            | O::ExecStart
            | O::ExecResize
            | O::ExecInspect
            | O::Commit
            | O::ImageSaveMany
            | O::ImageSave
            | O::ImageHistory
            | O::ImageLoad
            | O::ImageCreate
            | O::ImagePush
            | O::ImageTag
            | O::ImagePrune
            | O::ImageRemove
            | O::DistributionInspect
            | O::Build
            | O::BuildPrune
            | O::BuildCancel
            | O::Session
            | O::Grpc
            | O::NetworkCreate
            | O::NetworkConnect
            | O::NetworkDisconnect
            | O::NetworkPrune
            | O::NetworkRemove
            | O::VolumeCreate
            | O::VolumePrune
            | O::VolumeRemove
            | O::ServiceCreate
            | O::ServiceRemove
            | O::SecretList
            | O::SecretInspect
            | O::SecretCreate
            | O::SecretUpdate
            | O::SecretRemove
            | O::ConfigList
            | O::ConfigInspect
            | O::ConfigCreate
            | O::ConfigUpdate
            | O::ConfigRemove => Self::Deploy,
            O::DiskUsage => Self::ViewCluster,
            O::NodeUpdate => Self::Drain,
            O::DebugVars
            | O::DebugProfiles
            | O::CheckpointDelete
            | O::CheckpointList
            | O::CheckpointCreate
            | O::ImageSearch
            | O::VolumeUpdate
            | O::PluginList
            | O::PluginPrivileges
            | O::PluginRemove
            | O::PluginEnable
            | O::PluginDisable
            | O::PluginPull
            | O::PluginPush
            | O::PluginUpgrade
            | O::PluginSet
            | O::PluginCreate
            | O::SwarmInit
            | O::SwarmJoin
            | O::SwarmLeave
            | O::SwarmUpdate
            | O::SwarmUnlockKey
            | O::SwarmUnlock
            | O::NodeRemove => Self::Administer,
        }
    }

    /// Returns true if a role has this permission, with or without a team.
    pub const fn is_held_by(self, role: ClientRole, has_team: bool) -> bool {
        use ClientRole as R;
        match (self, role) {
            (_, R::Admin) | (Self::Discover, _) => true,
            (Self::View, R::Viewer | R::Operator) | (Self::Operate, R::Operator) => true,
            (Self::View | Self::Operate | Self::Deploy, R::Deployer) => has_team,
            (Self::Monitor, R::Discovery)
            | (Self::Monitor | Self::ViewCluster, R::Viewer | R::Operator)
            | (Self::Drain, R::Operator) => !has_team,
            _ => false,
        }
    }

    /// Fails unless the caller has this permission. `action` names the request in the error.
    pub fn check(self, caller: &Caller, action: &str) -> Result<(), ApiError> {
        if self.is_held_by(caller.role, caller.team.is_some()) {
            return Ok(());
        }
        let holders = ClientRole::ALL.into_iter();
        let holders = holders.filter(|role| self.is_held_by(*role, *role == ClientRole::Deployer));
        let holders: Vec<_> = holders.map(ClientRole::name).collect();
        let scope = match self.is_held_by(caller.role, false) {
            true => " without a team",
            false => "",
        };
        Err(ApiError::forbidden(format!(
            "{action} is not allowed for the role {}: it needs the role {}{scope}",
            caller.role,
            holders.join(" or ")
        )))
    }
}

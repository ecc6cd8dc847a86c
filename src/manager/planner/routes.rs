//! The properties of each route of the Docker API, in one table.
//!
//! **Invariant**: every operation has exactly one row, which the compiler checks.

use api_compat::protocol::route::Operation;
use flotilla_model::ClientRole;

use crate::access::roles::Permission;

/// How the requests of one operation are treated. It depends on neither the request nor the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The permission that the client's role needs.
    pub permission: Permission,
    /// Which requests the audit log records.
    pub audit: Audit,
    /// How managers coordinate.
    pub coordination: Coordination,
    /// For whom the response is filtered.
    pub filter: Filter,
    /// What the route does with the owners of objects.
    pub owners: Owners,
}

/// Which requests the audit log records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audit {
    /// All of them: the route changes something, enters a container, or copies data out.
    Always,
    /// Only those that are refused.
    Refusals,
}

/// The coordination between managers that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coordination {
    /// None: the manager that the client has reached handles it.
    Local,
    /// It uses one container without changing its life cycle. The container may be too new for this manager's lists.
    Container,
    /// It reads one object of the replicated state. The object may be too new for this manager's copy.
    State,
    /// It is a change that the leader handles. It completes even if the client disconnects, so that no reservation leaks
    /// and no change is half recorded.
    Leader,
}

/// The roles, other than admin, whose response may have other teams' objects or values that they may not see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    /// No role.
    None,
    /// Only the role `discovery`.
    Discovery,
    /// Every role but `deployer`.
    Readers,
    /// Every role.
    All,
}

/// What a route does with the owners of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owners {
    /// Nothing.
    None,
    /// It accepts the filter `team`.
    List,
    /// Its response has the field `Team`.
    Inspect,
    /// It keeps an admin from adding to a team's project by accident.
    Create,
}

impl Filter {
    /// Returns true if the response is filtered for this role.
    pub fn applies_to(self, role: ClientRole) -> bool {
        match self {
            Self::None => false,
            Self::Discovery => role == ClientRole::Discovery,
            Self::Readers => role != ClientRole::Deployer,
            Self::All => true,
        }
    }
}

macro_rules! routes {
    ($($operation:ident $permission:ident $audit:ident $coordination:ident $filter:ident $owners:ident;)*) => {
        impl Route {
            /// Returns the properties of an operation.
            #[inline]
            pub const fn of(operation: Operation) -> Self {
                match operation {
                    $(Operation::$operation => Self {
                        permission: Permission::$permission,
                        audit: Audit::$audit,
                        coordination: Coordination::$coordination,
                        filter: Filter::$filter,
                        owners: Owners::$owners,
                    },)*
                }
            }
        }
    };
}

routes! {
    // Operation             Permission   Audit     Managers   Filter     Owners
    Ping                     Discover     Refusals  Local      None       None;
    PingHead                 Discover     Refusals  Local      None       None;
    Version                  Discover     Refusals  Local      None       None;
    Info                     View         Refusals  Local      All        None;
    Events                   Discover     Refusals  Local      None       None;
    DiskUsage                ViewCluster  Refusals  Local      Readers    None;
    Auth                     Deploy       Always    Local      None       None;
    DebugVars                Administer   Refusals  Local      None       None;
    DebugProfiles            Administer   Refusals  Local      None       None;
    ContainerList            Discover     Refusals  Local      Discovery  List;
    ContainerCreate          Deploy       Always    Leader     None       Create;
    ContainerPrune           Deploy       Always    Leader     None       None;
    ContainerInspect         Discover     Refusals  Container  Readers    Inspect;
    ContainerTop             View         Refusals  Container  None       None;
    ContainerLogs            View         Refusals  Container  None       None;
    ContainerChanges         Deploy       Refusals  Container  None       None;
    ContainerExport          Deploy       Always    Container  None       None;
    ContainerStats           View         Refusals  Container  None       None;
    ContainerAttachWebsocket Deploy       Always    Container  None       None;
    ContainerStatPath        Deploy       Refusals  Container  None       None;
    ContainerArchive         Deploy       Always    Container  None       None;
    ContainerExtract         Deploy       Always    Container  None       None;
    ContainerStart           Deploy       Always    Leader     None       None;
    ContainerStop            Deploy       Always    Leader     None       None;
    ContainerRestart         Operate      Always    Leader     None       None;
    ContainerKill            Deploy       Always    Leader     None       None;
    ContainerPause           Deploy       Always    Leader     None       None;
    ContainerUnpause         Deploy       Always    Leader     None       None;
    ContainerWait            View         Refusals  Container  None       None;
    ContainerResize          Deploy       Refusals  Container  None       None;
    ContainerAttach          Deploy       Always    Container  None       None;
    ContainerRename          Deploy       Always    Leader     None       None;
    ContainerUpdate          Deploy       Always    Leader     None       None;
    ContainerRemove          Deploy       Always    Leader     None       None;
    CheckpointDelete         Administer   Always    Local      None       None;
    CheckpointList           Administer   Refusals  Local      None       None;
    CheckpointCreate         Administer   Always    Local      None       None;
    ExecCreate               Deploy       Always    Container  None       None;
    ExecStart                Deploy       Always    Local      None       None;
    ExecResize               Deploy       Refusals  Local      None       None;
    ExecInspect              Deploy       Refusals  Local      None       None;
    Commit                   Deploy       Always    Leader     None       None;
    ImageList                View         Refusals  Local      All        List;
    ImageSearch              Administer   Refusals  Local      None       None;
    ImageSaveMany            Deploy       Always    Local      None       None;
    ImageSave                Deploy       Always    Local      None       None;
    ImageHistory             Deploy       Refusals  Local      None       None;
    ImageInspect             View         Refusals  Local      All        None;
    ImageLoad                Deploy       Always    Local      None       None;
    ImageCreate              Deploy       Always    Local      None       None;
    ImagePush                Deploy       Always    Local      None       None;
    ImageTag                 Deploy       Always    Leader     None       None;
    ImagePrune               Deploy       Always    Local      None       None;
    ImageRemove              Deploy       Always    Leader     None       None;
    DistributionInspect      Deploy       Refusals  Local      None       None;
    Build                    Deploy       Always    Local      None       None;
    BuildPrune               Deploy       Always    Local      None       None;
    BuildCancel              Deploy       Always    Local      None       None;
    Session                  Deploy       Always    Local      None       None;
    Grpc                     Deploy       Always    Local      None       None;
    NetworkList              Discover     Refusals  Local      All        List;
    NetworkInspect           Discover     Refusals  State      All        Inspect;
    NetworkCreate            Deploy       Always    Leader     None       Create;
    NetworkConnect           Deploy       Always    Leader     None       None;
    NetworkDisconnect        Deploy       Always    Leader     None       None;
    NetworkPrune             Deploy       Always    Leader     None       None;
    NetworkRemove            Deploy       Always    Leader     None       None;
    VolumeList               View         Refusals  Local      All        List;
    VolumeInspect            View         Refusals  State      Readers    Inspect;
    VolumeCreate             Deploy       Always    Leader     None       Create;
    VolumePrune              Deploy       Always    Leader     None       None;
    VolumeUpdate             Administer   Always    Local      None       None;
    VolumeRemove             Deploy       Always    Leader     None       None;
    PluginList               Administer   Refusals  Local      None       None;
    PluginInspect            View         Refusals  Local      None       None;
    PluginPrivileges         Administer   Refusals  Local      None       None;
    PluginRemove             Administer   Always    Local      None       None;
    PluginEnable             Administer   Always    Local      None       None;
    PluginDisable            Administer   Always    Local      None       None;
    PluginPull               Administer   Always    Local      None       None;
    PluginPush               Administer   Always    Local      None       None;
    PluginUpgrade            Administer   Always    Local      None       None;
    PluginSet                Administer   Always    Local      None       None;
    PluginCreate             Administer   Always    Local      None       None;
    SwarmInspect             View         Refusals  Local      Readers    None;
    SwarmInit                Administer   Always    Leader     None       None;
    SwarmJoin                Administer   Always    Local      None       None;
    SwarmLeave               Administer   Always    Leader     None       None;
    SwarmUpdate              Administer   Always    Leader     None       None;
    SwarmUnlockKey           Administer   Refusals  Local      None       None;
    SwarmUnlock              Administer   Always    Local      None       None;
    ServiceList              Discover     Refusals  Local      All        List;
    ServiceInspect           Discover     Refusals  State      Readers    Inspect;
    ServiceCreate            Deploy       Always    Leader     None       Create;
    ServiceUpdate            Operate      Always    Leader     None       None;
    ServiceRemove            Deploy       Always    Leader     None       None;
    ServiceLogs              View         Refusals  Local      None       None;
    NodeList                 Discover     Refusals  Local      None       None;
    NodeInspect              Discover     Refusals  State      None       None;
    NodeUpdate               Drain        Always    Leader     None       None;
    NodeRemove               Administer   Always    Leader     None       None;
    TaskList                 Discover     Refusals  Local      All        List;
    TaskInspect              Discover     Refusals  State      Readers    Inspect;
    TaskLogs                 View         Refusals  Local      None       None;
    SecretList               Deploy       Refusals  Local      None       List;
    SecretInspect            Deploy       Refusals  State      None       Inspect;
    SecretCreate             Deploy       Always    Leader     None       Create;
    SecretUpdate             Deploy       Always    Leader     None       None;
    SecretRemove             Deploy       Always    Leader     None       None;
    ConfigList               Deploy       Refusals  Local      None       List;
    ConfigInspect            Deploy       Refusals  State      None       Inspect;
    ConfigCreate             Deploy       Always    Leader     None       Create;
    ConfigUpdate             Deploy       Always    Leader     None       None;
    ConfigRemove             Deploy       Always    Leader     None       None;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_on_the_leader_is_audited_and_needs_more_than_viewing() {
        for operation in Operation::ALL {
            let route = Route::of(*operation);
            if route.coordination == Coordination::Leader {
                assert_eq!(route.audit, Audit::Always, "{operation:?}");
                let is_open = route.permission.is_held_by(ClientRole::Viewer, false);
                assert!(!is_open, "{operation:?}");
            }
        }
    }

    #[test]
    fn only_waits_and_resizes_are_unsafe_methods_without_an_audit_entry() {
        let is_unrecorded = |operation: &&Operation| {
            !operation.method().is_safe() && Route::of(**operation).audit == Audit::Refusals
        };
        let names = Vec::from_iter(
            Operation::ALL
                .iter()
                .filter(is_unrecorded)
                .map(|operation| operation.name()),
        );
        assert_eq!(names, ["container.wait", "container.resize", "exec.resize"]);
    }
}

//! Classifies Docker operations by the coordination that they need between managers.
//!
//! **Invariant**: the result depends only on the operation, not on the request or the cluster.

use api_compat::protocol::route::Operation;

/// Returns true for multi-step changes that must complete even if the client disconnects, so that no reservation leaks
/// and no change is half recorded.
pub(crate) fn runs_to_completion(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerCreate
            | O::ContainerStart
            | O::ContainerStop
            | O::ContainerRestart
            | O::ContainerKill
            | O::ContainerPause
            | O::ContainerUnpause
            | O::ContainerRename
            | O::ContainerUpdate
            | O::ContainerRemove
            | O::ContainerPrune
            | O::Commit
            | O::ImageTag
            | O::ImageRemove
            | O::NetworkCreate
            | O::NetworkConnect
            | O::NetworkDisconnect
            | O::NetworkRemove
            | O::NetworkPrune
            | O::VolumeCreate
            | O::VolumeRemove
            | O::VolumePrune
            | O::SwarmInit
            | O::SwarmLeave
            | O::SwarmUpdate
            | O::ServiceCreate
            | O::ServiceUpdate
            | O::ServiceRemove
            | O::NodeUpdate
            | O::NodeRemove
            | O::SecretCreate
            | O::SecretUpdate
            | O::SecretRemove
            | O::ConfigCreate
            | O::ConfigUpdate
            | O::ConfigRemove
    )
}

/// Returns true for operations on one container that do not change its lifecycle state.
pub(crate) fn needs_container_lookup(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerInspect
            | O::ContainerTop
            | O::ContainerLogs
            | O::ContainerChanges
            | O::ContainerExport
            | O::ContainerStats
            | O::ContainerAttachWebsocket
            | O::ContainerStatPath
            | O::ContainerArchive
            | O::ContainerExtract
            | O::ContainerWait
            | O::ContainerResize
            | O::ContainerAttach
            | O::ExecCreate
    )
}

/// Returns true for reads of one object in the replicated state.
pub(crate) fn reads_state(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::NetworkInspect
            | O::VolumeInspect
            | O::ServiceInspect
            | O::TaskInspect
            | O::SecretInspect
            | O::ConfigInspect
            | O::NodeInspect
    )
}

/// Returns true for removals of objects that the replicated state has.
pub(crate) fn removes_from_state(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerRemove
            | O::NetworkRemove
            | O::VolumeRemove
            | O::ServiceRemove
            | O::NodeRemove
            | O::SecretRemove
            | O::ConfigRemove
    )
}

/// Returns true if tags from this manager's builds must be committed before the operation is forwarded.
pub(crate) fn depends_on_tags(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerCreate
            | O::ImageTag
            | O::ImageRemove
            | O::ImagePrune
            | O::ServiceCreate
            | O::ServiceUpdate
    )
}

/// Returns true if the operation starts or stops a container.
pub(crate) fn is_start_or_stop(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerStart | O::ContainerStop | O::ContainerRestart
    )
}

/// The effect of an operation on a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Creates,
    /// Carries the engine's final event for the change, if that is predictable.
    Changes(Option<&'static str>),
    Removes,
}

/// Returns the effect that a manager must observe before it responds.
pub(crate) fn effect(operation: Operation) -> Option<Effect> {
    use Operation as O;
    Some(match operation {
        O::ContainerCreate => Effect::Creates,
        O::ContainerStart => Effect::Changes(Some("start")),
        O::ContainerRestart => Effect::Changes(Some("restart")),
        O::ContainerStop => Effect::Changes(Some("die")),
        O::ContainerPause => Effect::Changes(Some("pause")),
        O::ContainerUnpause => Effect::Changes(Some("unpause")),
        O::ContainerRename => Effect::Changes(Some("rename")),
        O::ContainerKill | O::ContainerUpdate => Effect::Changes(None),
        O::ContainerRemove => Effect::Removes,
        _ => return None,
    })
}

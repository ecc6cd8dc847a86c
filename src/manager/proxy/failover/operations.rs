//! What the forwarding and the retry of a change need to know about its operation.
//!
//! **Invariant**: the result depends only on the operation, not on the request or the cluster.

use api_compat::protocol::route::Operation;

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

/// Returns true if the operation starts a container.
pub(crate) fn is_start(operation: Operation) -> bool {
    use Operation as O;
    matches!(operation, O::ContainerStart | O::ContainerRestart)
}

/// Returns true if a second run would have an effect of its own, and nothing shows whether there was a first one.
pub(crate) fn is_unrepeatable(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::Commit | O::ContainerPrune | O::NetworkPrune | O::VolumePrune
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

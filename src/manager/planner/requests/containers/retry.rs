//! Decides what follows when a container cannot be created or started.

/// The number of nodes that are tried if engines fail.
pub const ATTEMPTS: usize = 3;

/// The cause of a failed create or start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The engine has another container with the name, or is creating one.
    NameTaken,
    /// A connection to an engine failed, or the image was removed from the node meanwhile.
    Transient,
    /// The node has no free addresses for a network.
    NoAddresses,
    /// The node lacks a path that the container binds.
    NoPath,
    /// Any other cause that may not apply on another node.
    Node,
    /// The store is unavailable.
    Store,
    /// The data of a volume is still being put in place.
    VolumeNotReady,
    /// Neither a retry nor another node would help.
    Permanent,
}

/// The next step of a failed create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Try again shortly, without excluding the node.
    Retry,
    /// Try another node, if one fits.
    OtherNode,
    /// Report the failure to the client.
    GiveUp,
}

impl FailureCause {
    /// Returns the next step after `tried` nodes, including this one. `may_own_name` is true while the engine may still
    /// be processing an earlier leader's copy of the create.
    pub fn next_step(self, tried: usize, may_own_name: bool) -> Step {
        match self {
            Self::NameTaken if may_own_name => Step::Retry,
            // Such an engine refuses at once, so the limit does not apply.
            Self::NoAddresses | Self::NoPath => Step::OtherNode,
            Self::Transient | Self::Node if tried < ATTEMPTS => Step::OtherNode,
            _ => Step::GiveUp,
        }
    }

    /// Returns true if the failure ends a task. Otherwise the same task is retried.
    pub fn ends_task(self) -> bool {
        !matches!(
            self,
            Self::NameTaken | Self::Transient | Self::Store | Self::VolumeNotReady
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_determines_what_follows() {
        use Step::{GiveUp, OtherNode, Retry};
        let attempts = [(1, true), (ATTEMPTS - 1, false), (ATTEMPTS, false)];
        for (failure, steps, ends_task) in [
            (FailureCause::NameTaken, [Retry, GiveUp, GiveUp], false),
            (
                FailureCause::Transient,
                [OtherNode, OtherNode, GiveUp],
                false,
            ),
            (FailureCause::NoAddresses, [OtherNode; 3], true),
            (FailureCause::Node, [OtherNode, OtherNode, GiveUp], true),
            (FailureCause::Store, [GiveUp; 3], false),
            (FailureCause::VolumeNotReady, [GiveUp; 3], false),
            (FailureCause::Permanent, [GiveUp; 3], true),
        ] {
            let actual = attempts.map(|(tried, may_own)| failure.next_step(tried, may_own));
            assert_eq!(actual, steps, "{failure:?}");
            assert_eq!(failure.ends_task(), ends_task, "{failure:?}");
        }
    }
}

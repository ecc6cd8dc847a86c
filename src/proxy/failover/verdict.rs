//! Decides whether a retry was rejected only because an earlier leader applied the change, or may have.
//!
//! **Invariant**: a change that was not applicable when the client sent it stays rejected.

use api_compat::route::Operation;
use http::StatusCode;

/// A rejected retry, with the forwarding manager's knowledge of the object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refused<'a> {
    pub(crate) status: StatusCode,
    pub(crate) message: &'a str,
    /// When the request arrived, the object existed and was not yet in the requested state.
    pub(crate) was_due: bool,
    /// The manager could not catch up with the log, so it may have missed the object.
    pub(crate) was_behind: bool,
    /// The object now reflects the change. Used only if the error is ambiguous.
    pub(crate) is_shown: bool,
}

/// Returns the status of the response that was lost. `None` if the rejection stands.
pub(crate) fn lost_status(operation: Operation, refused: Refused<'_>) -> Option<StatusCode> {
    use Operation as O;
    let (ok, no_content) = (StatusCode::OK, StatusCode::NO_CONTENT);
    let is_missing = refused.status == StatusCode::NOT_FOUND;
    // Engines have no distinct status for these errors.
    let says = |words: &str| refused.message.contains(words);
    let (is_done, status) = match operation {
        O::ContainerRemove
        | O::NetworkRemove
        | O::VolumeRemove
        | O::SecretRemove
        | O::ConfigRemove => (is_missing, no_content),
        O::ServiceRemove | O::NodeRemove | O::ImageRemove => (is_missing, ok),
        // A `--rm` container may have exited by now. If it still exists, the 404 refers to one of its networks.
        O::ContainerStart | O::ContainerStop | O::ContainerRestart => {
            (is_missing && refused.is_shown, no_content)
        }
        O::ContainerKill => (
            is_missing || refused.status == StatusCode::CONFLICT,
            no_content,
        ),
        O::ContainerRename => (
            refused.is_shown || says("the same name as its current name"),
            no_content,
        ),
        O::ContainerPause => (says("is already paused"), no_content),
        O::ContainerUnpause => (says("is not paused"), no_content),
        O::NetworkConnect => (
            says("already exists in network") || says("already attached to network"),
            ok,
        ),
        O::NetworkDisconnect => (says("is not connected to"), ok),
        O::ServiceUpdate | O::SwarmLeave => (refused.is_shown, ok),
        _ => return None,
    };
    (refused.was_due && is_done).then_some(status)
}

/// Returns true if the rejection depends on state that may have been different for an earlier attempt, so it does not
/// prove that nothing was changed. For example, the node may have gone down since, or that attempt may still be on its
/// way to the engine.
pub(crate) fn is_inconclusive(operation: Operation, refused: Refused<'_>) -> bool {
    match refused.status {
        StatusCode::FORBIDDEN | StatusCode::CONFLICT => refused.was_due || refused.was_behind,
        // The container may have been renamed first, and then removed.
        StatusCode::NOT_FOUND if refused.was_due => operation == Operation::ContainerRename,
        StatusCode::NOT_FOUND => refused.was_behind,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `404 No such thing`. With `shown` in it, the object shows the change.
    #[track_caller]
    fn check(operation: Operation, message: &str, expected: u16) {
        let status = message[..3].parse().expect("a status");
        let is_shown = message.contains("shown");
        let told = |was_due| {
            let refused = Refused {
                status,
                message,
                was_due,
                was_behind: false,
                is_shown,
            };
            let unknown =
                is_inconclusive(operation, refused).then_some(StatusCode::SERVICE_UNAVAILABLE);
            lost_status(operation, refused).or(unknown)
        };
        assert_eq!(told(true).unwrap_or(status), expected);
        assert_eq!(told(false), None);
    }

    #[test]
    fn a_manager_that_was_behind_cannot_tell_that_the_object_never_existed() {
        for (status, expected) in [
            (StatusCode::NOT_FOUND, true),
            (StatusCode::CONFLICT, true),
            (StatusCode::BAD_REQUEST, false),
        ] {
            let refused = Refused {
                status,
                message: "",
                was_due: false,
                was_behind: true,
                is_shown: false,
            };
            let operation = Operation::ContainerRemove;
            assert_eq!(lost_status(operation, refused), None);
            assert_eq!(is_inconclusive(operation, refused), expected, "{status}");
        }
    }

    #[test]
    fn a_repeated_request_is_answered_as_if_it_was_done_once() {
        use Operation as O;
        check(O::ContainerRemove, "404", 204);
        check(O::ContainerRemove, "409 must not run twice", 503);
        check(O::ContainerRemove, "400", 400);
        check(O::NetworkRemove, "404", 204);
        check(O::VolumeRemove, "409 in use", 503);
        check(O::SecretRemove, "404", 204);
        check(O::ConfigRemove, "404", 204);
        check(O::ServiceRemove, "404", 200);
        check(O::NodeRemove, "404", 200);
        check(O::ImageRemove, "404", 200);
        check(O::ContainerStart, "404 shown", 204);
        check(O::ContainerStart, "404 no such network", 404);
        check(O::ContainerStart, "409 shown", 503);
        check(O::ContainerKill, "409", 204);
        check(O::ContainerRename, "400 shown", 204);
        check(
            O::ContainerRename,
            "400 the same name as its current name",
            204,
        );
        check(O::ContainerRename, "400 Invalid container name", 400);
        check(O::ContainerRename, "404", 503);
        check(O::ContainerRename, "409", 503);
        check(O::ContainerPause, "409 c is already paused", 204);
        check(O::ContainerPause, "409 c is not running", 503);
        check(O::ContainerUnpause, "500 c is not paused", 204);
        check(O::NetworkConnect, "403 c already exists in network n", 200);
        check(O::NetworkConnect, "403 Address already in use", 503);
        check(O::NetworkDisconnect, "500 c is not connected to n", 200);
        check(O::ServiceUpdate, "500 shown", 200);
        check(O::ServiceUpdate, "500", 500);
        check(O::SwarmLeave, "503 shown", 200);
        check(O::ContainerCreate, "404 shown", 404);
    }
}

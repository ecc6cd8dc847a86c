//! Decides whether a retry was rejected only because an earlier leader applied the change, or may have.
//!
//! **Invariant**: a change that was not applicable when the client sent it stays rejected.

use api_compat::protocol::error_text::ErrorText;
use api_compat::protocol::route::Operation;
use http::StatusCode;

/// A rejected retry, with the forwarding manager's knowledge of the object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rejection<'a> {
    pub(crate) status: StatusCode,
    pub(crate) message: &'a str,
    /// When the request arrived, the object existed and was not yet in the requested state.
    pub(crate) was_applicable: bool,
    /// The manager could not catch up with the log, so it may have missed the object.
    pub(crate) was_behind: bool,
    /// The object now reflects the change. Used only if the error is ambiguous.
    pub(crate) is_reflected: bool,
}

/// Returns the status of the response that was lost. `None` if the rejection stands.
pub(crate) fn lost_status(operation: Operation, rejection: Rejection<'_>) -> Option<StatusCode> {
    use Operation as O;
    let ok = StatusCode::OK;
    let no_content = StatusCode::NO_CONTENT;
    let is_missing = rejection.status == StatusCode::NOT_FOUND;
    // Engines have no distinct status for these errors.
    let mentions = |cause: ErrorText| cause.is_in(rejection.message);
    let (is_done, status) = match operation {
        O::ContainerRemove
        | O::NetworkRemove
        | O::VolumeRemove
        | O::SecretRemove
        | O::ConfigRemove => (is_missing, no_content),
        O::ServiceRemove | O::NodeRemove | O::ImageRemove => (is_missing, ok),
        // A `--rm` container may have exited by now. If it still exists, the 404 refers to one of its networks.
        O::ContainerStart | O::ContainerStop | O::ContainerRestart => {
            (is_missing && rejection.is_reflected, no_content)
        }
        O::ContainerKill => (
            is_missing || rejection.status == StatusCode::CONFLICT,
            no_content,
        ),
        O::ContainerRename => (
            rejection.is_reflected || mentions(ErrorText::SameName),
            no_content,
        ),
        O::ContainerPause => (mentions(ErrorText::AlreadyPaused), no_content),
        O::ContainerUnpause => (mentions(ErrorText::NotPaused), no_content),
        O::NetworkConnect => (
            mentions(ErrorText::EndpointExists) || mentions(ErrorText::AlreadyAttached),
            ok,
        ),
        O::NetworkDisconnect => (mentions(ErrorText::NotConnected), ok),
        O::ServiceUpdate | O::SwarmLeave => (rejection.is_reflected, ok),
        _ => return None,
    };
    (rejection.was_applicable && is_done).then_some(status)
}

/// Returns true if the rejection depends on state that may have been different for an earlier attempt, so it does not
/// prove that nothing was changed. For example, the node may have gone down since, or that attempt may still be on its
/// way to the engine.
pub(crate) fn is_inconclusive(operation: Operation, rejection: Rejection<'_>) -> bool {
    match rejection.status {
        StatusCode::FORBIDDEN | StatusCode::CONFLICT => {
            rejection.was_applicable || rejection.was_behind
        }
        // The container may have been renamed first, and then removed.
        StatusCode::NOT_FOUND if rejection.was_applicable => {
            operation == Operation::ContainerRename
        }
        StatusCode::NOT_FOUND => rejection.was_behind,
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
        let is_reflected = message.contains("shown");
        let actual = |was_applicable| {
            let rejection = Rejection {
                status,
                message,
                was_applicable,
                was_behind: false,
                is_reflected,
            };
            let unknown =
                is_inconclusive(operation, rejection).then_some(StatusCode::SERVICE_UNAVAILABLE);
            lost_status(operation, rejection).or(unknown)
        };
        assert_eq!(actual(true).unwrap_or(status), expected);
        assert_eq!(actual(false), None);
    }

    #[test]
    fn rejection_is_inconclusive_on_a_lagging_manager() {
        for (status, expected) in [
            (StatusCode::NOT_FOUND, true),
            (StatusCode::CONFLICT, true),
            (StatusCode::BAD_REQUEST, false),
        ] {
            let rejection = Rejection {
                status,
                message: "",
                was_applicable: false,
                was_behind: true,
                is_reflected: false,
            };
            let operation = Operation::ContainerRemove;
            assert_eq!(lost_status(operation, rejection), None);
            assert_eq!(is_inconclusive(operation, rejection), expected, "{status}");
        }
    }

    #[test]
    fn retry_gets_the_status_of_the_first_attempt() {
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

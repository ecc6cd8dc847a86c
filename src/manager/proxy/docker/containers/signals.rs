//! Classifies signals by whether they are intended to stop a container.

use api_compat::protocol::route::Operation;

/// Returns true if the request should stop the container and suppress automatic restarts.
pub(super) fn is_stop(operation: Operation, signal: &str) -> bool {
    match operation {
        Operation::ContainerStop => true,
        Operation::ContainerKill => !is_notification(signal),
        _ => false,
    }
}

/// Returns true for signals that notify a process rather than terminate it.
fn is_notification(signal: &str) -> bool {
    const NOTIFICATIONS: [&str; 11] = [
        "HUP", "1", "USR1", "10", "USR2", "12", "WINCH", "28", "CONT", "STOP", "TSTP",
    ];
    let name = signal.to_ascii_uppercase();
    NOTIFICATIONS.contains(&name.strip_prefix("SIG").unwrap_or(&name))
}

/// Returns true for `SIGKILL`, which is also the default.
pub(crate) fn is_sigkill(signal: &str) -> bool {
    let name = signal.to_ascii_uppercase();
    matches!(name.as_str(), "" | "KILL" | "SIGKILL" | "9")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_terminating_signals_count_as_a_stop() {
        use Operation as O;
        let check = |operation, signal, expected| {
            assert_eq!(
                is_stop(operation, signal),
                expected,
                "{operation:?} {signal}"
            );
        };
        check(O::ContainerStop, "", true);
        check(O::ContainerKill, "", true);
        check(O::ContainerKill, "SIGTERM", true);
        check(O::ContainerKill, "sighup", false);
        check(O::ContainerKill, "10", false);
        check(O::ContainerRestart, "", false);
        check(O::ContainerPause, "", false);
    }

    #[test]
    fn sigkill_is_recognised() {
        let kills = ["", "KILL", "sigkill", "9"];
        assert!(kills.into_iter().all(is_sigkill));
        assert!(!is_sigkill("TERM"));
    }
}

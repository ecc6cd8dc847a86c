//! When a switch tries again to set up its network. Pure.

use std::time::Duration;

/// How long a wait for another program is normal, such as after a restart.
pub const USUAL_WAIT: Duration = Duration::from_secs(5);
const MIN_DELAY: Duration = Duration::from_millis(50);
/// Traffic must resume soon after the tunnel starts.
const TUNNEL_DELAY: Duration = Duration::from_millis(250);
const VNI_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);

/// Why the network is not set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The device of a killed predecessor still exists.
    VniInUse,
    /// The node's tunnel does not run.
    NoTunnel,
    /// Anything else. An attempt may create and remove a device, which stalls the host's other network changes.
    Other,
}

/// Returns the delay before the next attempt, after failures for this long.
#[must_use]
pub fn delay(cause: Cause, failing_for: Duration) -> Duration {
    match cause {
        Cause::VniInUse | Cause::NoTunnel if failing_for < USUAL_WAIT => MIN_DELAY,
        Cause::VniInUse => VNI_DELAY,
        Cause::NoTunnel => TUNNEL_DELAY,
        Cause::Other => (failing_for / 2).clamp(MIN_DELAY, MAX_DELAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waiting_for_another_program_is_retried_often() {
        for (cause, seconds, millis) in [
            (Cause::VniInUse, 4, 50),
            (Cause::VniInUse, 600, 1000),
            (Cause::NoTunnel, 4, 50),
            (Cause::NoTunnel, 600, 250),
            (Cause::Other, 0, 50),
            (Cause::Other, 4, 2000),
            (Cause::Other, 600, 30_000),
        ] {
            let found = delay(cause, Duration::from_secs(seconds));
            assert_eq!(found.as_millis(), millis, "{cause:?} for {seconds} s");
        }
    }
}

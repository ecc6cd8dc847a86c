//! The host's clocks.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::time::{ClockId, DynamicClockId, Timespec, clock_gettime, clock_gettime_dynamic};

/// Both clocks, when this process first needed [`steady`].
static STARTED: LazyLock<(Duration, Duration)> = LazyLock::new(|| (wall(), monotonic()));

/// Returns the time since the boot, including suspension. All processes of one boot agree on it.
pub(crate) fn monotonic() -> Duration {
    let since_boot = clock_gettime_dynamic(DynamicClockId::Boottime);
    duration(since_boot.unwrap_or_else(|_| clock_gettime(ClockId::Monotonic)))
}

pub(crate) fn since(moment: Duration) -> Duration {
    monotonic().saturating_sub(moment)
}

/// Returns the time since 1970.
pub(crate) fn wall() -> Duration {
    duration(clock_gettime(ClockId::Realtime))
}

/// Like [`wall`], but it ignores the jumps that the clock makes while this process runs.
pub(crate) fn steady() -> Duration {
    STARTED.0 + since(STARTED.1)
}

/// Returns the age of a time since 1970 from an earlier boot. The clock may have been wrong when this process started, or be
/// wrong now, so the greater age counts. A time in the future is of unknown age, and must not look recent.
pub(crate) fn age_of(time: Duration) -> Duration {
    let by_start = STARTED.0.abs_diff(time) + since(STARTED.1);
    by_start.max(wall().saturating_sub(time))
}

/// Identifies the current boot: the kernel's ID, and the start time of the first process for hosts that share a kernel.
pub(crate) fn boot() -> &'static str {
    static BOOT: LazyLock<String> = LazyLock::new(|| {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let kernel = read("/proc/sys/kernel/random/boot_id");
        let init = read("/proc/1/stat");
        let started = init.rsplit(')').next().and_then(|it| it.split(' ').nth(20));
        format!("{} {}", kernel.trim(), started.unwrap_or_default())
    });
    &BOOT
}

fn duration(time: Timespec) -> Duration {
    time.try_into().unwrap_or_default()
}

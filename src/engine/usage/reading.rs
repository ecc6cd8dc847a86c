//! Parses a container's CPU and memory stats.
//!
//! **Invariant**: no reported value can cause an overflow.

use jiff::Timestamp;
use serde::Deserialize;

/// A container's counters at one moment. All are zero for a container that does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Reading {
    /// The time by the engine's clock, so that a slow network does not distort rates.
    pub(super) at: Timestamp,
    /// The CPU time since the container's start.
    pub(super) cpu_time_nanos: u64,
    /// Memory as in `docker stats`: excluding the reclaimable file cache.
    pub(super) memory_bytes: u64,
}

#[derive(Deserialize)]
struct Stats {
    read: Timestamp,
    #[serde(default)]
    cpu_stats: Cpu,
    #[serde(default)]
    memory_stats: Memory,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cpu {
    cpu_usage: CpuTime,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CpuTime {
    total_usage: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Memory {
    usage: u64,
    stats: Cache,
}

#[derive(Default, Deserialize)]
struct Cache {
    /// The file cache with cgroup v1.
    total_inactive_file: Option<u64>,
    /// The file cache with cgroup v2.
    inactive_file: Option<u64>,
}

impl Reading {
    /// Parses the response to `GET /containers/{id}/stats`.
    pub(super) fn parse(body: &[u8]) -> Option<Self> {
        let all: Stats = serde_json::from_slice(body).ok()?;
        let Memory { usage, stats } = all.memory_stats;
        let cache = stats.total_inactive_file.or(stats.inactive_file);
        Some(Self {
            at: all.read,
            cpu_time_nanos: all.cpu_stats.cpu_usage.total_usage,
            memory_bytes: usage.checked_sub(cache.unwrap_or(0)).unwrap_or(usage),
        })
    }

    /// Returns the billionths of a CPU used since `before`. `None` if the container was restarted or the clock set back.
    pub(super) fn cpu_nanos_since(&self, before: &Self) -> Option<u64> {
        let used = self.cpu_time_nanos.checked_sub(before.cpu_time_nanos)?;
        let passed = u128::try_from(self.at.duration_since(before.at).as_nanos()).ok()?;
        let rate = (u128::from(used) * 1_000_000_000).checked_div(passed)?;
        u64::try_from(rate).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(second: u8, cpu: u64, memory: &str) -> Reading {
        let stats = format!(
            r#"{{"read":"2026-01-02T03:04:{second:02}Z","cpu_stats":{{"cpu_usage":{{"total_usage":{cpu}}}}},"memory_stats":{memory}}}"#
        );
        Reading::parse(stats.as_bytes()).unwrap()
    }

    #[test]
    fn memory_usage_excludes_the_file_cache() {
        let check = |memory, bytes| assert_eq!(reading(0, 0, memory).memory_bytes, bytes);
        check(r#"{"usage":100,"stats":{"inactive_file":30,"anon":7}}"#, 70);
        check(
            r#"{"usage":100,"stats":{"total_inactive_file":20,"inactive_file":30}}"#,
            80,
        );
        check(r#"{"usage":100,"stats":{"inactive_file":130}}"#, 100);
        check(r#"{"usage":100}"#, 100);
        check("{}", 0);
    }

    #[test]
    fn cpu_usage_is_a_rate_between_readings() {
        let rate =
            |second, cpu| reading(second, cpu, "{}").cpu_nanos_since(&reading(10, 500, "{}"));
        assert_eq!(rate(15, 1500), Some(200));
        assert_eq!(rate(15, 500), Some(0));
        assert_eq!([rate(15, 499), rate(10, 600), rate(9, 600)], [None; 3]);
    }
}

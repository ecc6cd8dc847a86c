//! Parses a container's stats.
//!
//! **Invariant**: no reported value can cause an overflow.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Deserialize;

/// A container's counters at one moment. All are zero for a container that does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reading {
    /// The time by the engine's clock, so that a slow network does not distort rates.
    pub at: Timestamp,
    /// The CPU time since the container's start.
    pub cpu_time_nanos: u64,
    /// Memory as in `docker stats`: excluding the reclaimable file cache.
    pub memory_bytes: u64,
    /// The memory that the kernel cannot reclaim. A database's active file cache fills whatever its host has free.
    pub needed_bytes: u64,
    /// The bytes read from and written to block devices since its start.
    pub disk_bytes: [u64; 2],
    /// The bytes received and sent since its start.
    pub network_bytes: [u64; 2],
}

#[derive(Deserialize)]
struct Stats {
    read: Timestamp,
    #[serde(default)]
    cpu_stats: Cpu,
    #[serde(default)]
    memory_stats: Memory,
    #[serde(default)]
    blkio_stats: BlockIo,
    networks: Option<BTreeMap<String, Interface>>,
}

#[derive(Default, Deserialize)]
struct BlockIo {
    io_service_bytes_recursive: Option<Vec<Transfer>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Transfer {
    op: String,
    value: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Interface {
    rx_bytes: u64,
    tx_bytes: u64,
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
    total_active_file: Option<u64>,
    active_file: Option<u64>,
    slab_reclaimable: Option<u64>,
}

impl Reading {
    /// Parses the response to `GET /containers/{id}/stats`.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let all: Stats = serde_json::from_slice(body).ok()?;
        let Memory { usage, stats } = all.memory_stats;
        let cache = stats.total_inactive_file.or(stats.inactive_file);
        let memory_bytes = usage.checked_sub(cache.unwrap_or(0)).unwrap_or(usage);
        let active = stats.total_active_file.or(stats.active_file).unwrap_or(0);
        let reclaimable = active.saturating_add(stats.slab_reclaimable.unwrap_or(0));
        let transfers = all
            .blkio_stats
            .io_service_bytes_recursive
            .unwrap_or_default();
        let transferred = |operation: &str| {
            let matching = transfers
                .iter()
                .filter(|it| it.op.eq_ignore_ascii_case(operation));
            matching.fold(0_u64, |sum, it| sum.saturating_add(it.value))
        };
        let add = |[received, sent]: [u64; 2], it: &Interface| {
            [
                received.saturating_add(it.rx_bytes),
                sent.saturating_add(it.tx_bytes),
            ]
        };
        Some(Self {
            disk_bytes: ["read", "write"].map(transferred),
            network_bytes: all.networks.unwrap_or_default().values().fold([0; 2], add),
            at: all.read,
            cpu_time_nanos: all.cpu_stats.cpu_usage.total_usage,
            memory_bytes,
            needed_bytes: memory_bytes.saturating_sub(reclaimable),
        })
    }

    /// Returns the billionths of a CPU used since `before`. `None` if the container was restarted or the clock set back.
    pub fn cpu_nanos_since(&self, before: &Self) -> Option<u64> {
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
    fn needed_memory_excludes_all_that_is_reclaimable() {
        for (stats, bytes) in [
            (
                r#""inactive_file":30,"active_file":20,"slab_reclaimable":5"#,
                45,
            ),
            (
                r#""total_inactive_file":30,"total_active_file":20,"active_file":1"#,
                50,
            ),
            (r#""active_file":200"#, 0),
            ("", 100),
        ] {
            let memory = format!(r#"{{"usage":100,"stats":{{{stats}}}}}"#);
            assert_eq!(reading(0, 0, &memory).needed_bytes, bytes, "{stats}");
        }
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

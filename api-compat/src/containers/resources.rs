//! The CPU and memory that a container requests in its `HostConfig`.
//!
//! CPU is `NanoCpus`, else quota divided by period, else the number of CPUs in the set. Memory is `MemoryReservation`,
//! else `Memory`. CPU shares are relative, so they do not count.

use crate::json::view::View;

/// The CPU and memory that must be free on the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceRequest {
    /// Billionths of a CPU; 0 requests none.
    pub cpu_nanos: u64,
    /// Bytes; 0 requests none.
    pub memory_bytes: u64,
}

impl ResourceRequest {
    /// Reads a `HostConfig`. Invalid values count as zero, because the engine will reject them.
    pub fn of_host_config(host: View<'_>) -> Self {
        Self::of(|key| host.get_folded(key).filter(is_set))
    }

    /// Reads a `HostConfig` as it will be after the update. Fields that the update omits or sets to zero keep their
    /// value.
    pub fn of_update(update: View<'_>, host: View<'_>) -> Self {
        Self::of(|key| {
            let updated = update.get_folded(key).filter(is_set);
            updated.or_else(|| host.get_folded(key))
        })
    }

    fn of<'a>(field: impl Fn(&'static str) -> Option<View<'a>>) -> Self {
        let number = |key| {
            let value = field(key).and_then(|value| value.i64()).unwrap_or_default();
            u64::try_from(value).unwrap_or_default()
        };
        let first = |values: [u64; 2]| {
            values
                .into_iter()
                .find(|value| *value > 0)
                .unwrap_or_default()
        };
        let cpus = field("CpusetCpus")
            .and_then(|set| set.str())
            .map_or(0, |set| count_cpus(&set));
        Self {
            cpu_nanos: first([
                first([
                    number("NanoCpus"),
                    quota_to_nanos(number("CpuQuota"), number("CpuPeriod")),
                ]),
                cpus.saturating_mul(1_000_000_000),
            ]),
            memory_bytes: first([number("MemoryReservation"), number("Memory")]),
        }
    }
}

/// Returns true if a field differs from its default.
fn is_set(value: &View<'_>) -> bool {
    value.i64().is_some_and(|number| number != 0)
        || value.str().is_some_and(|text| !text.is_empty())
}

/// Converts a quota to CPU nanoseconds per second. The kernel's default period is 100 ms.
fn quota_to_nanos(quota: u64, period: u64) -> u64 {
    let period = if period == 0 { 100_000 } else { period };
    let nanos = u128::from(quota) * 1_000_000_000 / u128::from(period);
    u64::try_from(nanos).unwrap_or(u64::MAX)
}

/// Counts the CPUs in a set such as `0-2,5`. An invalid set counts as 0, because engines reject it. Source: moby
/// `ParseUintList`.
fn count_cpus(set: &str) -> u64 {
    let mut seen = std::collections::BTreeSet::new();
    for part in set.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) if first <= last => seen.extend(first..=last),
            _ => return 0,
        }
    }
    seen.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(host: &str, cpu_nanos: u64, memory_bytes: u64) {
        let view = View::parse(host.as_bytes()).expect("JSON");
        assert_eq!(
            ResourceRequest::of_host_config(view),
            ResourceRequest {
                cpu_nanos,
                memory_bytes
            },
            "{host}"
        );
    }

    #[test]
    fn resource_fields_have_a_precedence() {
        check("{}", 0, 0);
        check(
            r#"{"NanoCpus":1500000000,"CpuQuota":1,"Memory":64}"#,
            1_500_000_000,
            64,
        );
        check(
            r#"{"NanoCpus":0,"CpuQuota":50000,"CpuPeriod":0}"#,
            500_000_000,
            0,
        );
        check(r#"{"CpuQuota":50000,"CpuPeriod":25000}"#, 2_000_000_000, 0);
        check(
            r#"{"CpuQuota":-1,"CpusetCpus":"0-2,5,1"}"#,
            4_000_000_000,
            0,
        );
        for none in ["x", "1-42,,", "3-1", ""] {
            let host = format!(r#"{{"CpusetCpus":"{none}","CpuShares":512}}"#);
            check(&host, 0, 0);
        }
        check(r#"{"Memory":128,"MemoryReservation":64}"#, 0, 64);
        check(r#"{"memory":128,"nanocpus":7}"#, 7, 128);
        check(r#"{"Memory":"128","NanoCpus":null}"#, 0, 0);
        check(
            r#"{"CpuQuota":9223372036854775807,"CpuPeriod":1}"#,
            u64::MAX,
            0,
        );
        check("[]", 0, 0);
    }

    #[test]
    fn update_changes_only_the_given_fields() {
        let check = |host: &str, update: &str, cpu_nanos: u64, memory_bytes: u64| {
            let config = View::parse(host.as_bytes()).expect("JSON");
            let updated = View::parse(update.as_bytes()).expect("JSON");
            assert_eq!(
                ResourceRequest::of_update(updated, config),
                ResourceRequest {
                    cpu_nanos,
                    memory_bytes
                },
                "{host} {update}"
            );
        };
        let both = r#"{"NanoCpus":500000000,"Memory":400,"MemoryReservation":100}"#;
        check(both, "{}", 500_000_000, 100);
        // The reservation takes precedence, as on create.
        check(
            both,
            r#"{"Memory":600,"MemoryReservation":0}"#,
            500_000_000,
            100,
        );
        check(both, r#"{"MemoryReservation":200}"#, 500_000_000, 200);
        check(
            both,
            r#"{"CpusetCpus":"0-3","NanoCpus":0}"#,
            500_000_000,
            100,
        );
        check(both, r#"{"NanoCpus":1000000000}"#, 1_000_000_000, 100);
        let quota = r#"{"CpuQuota":50000,"CpuPeriod":0}"#;
        check(quota, r#"{"CpuPeriod":50000}"#, 1_000_000_000, 0);
        check(quota, r#"{"CpuQuota":-1}"#, 0, 0);
        check(
            "{}",
            r#"{"Memory":64,"CpusetCpus":"0,1"}"#,
            2_000_000_000,
            64,
        );
        check(
            r#"{"CpusetCpus":"0,1"}"#,
            r#"{"CpusetCpus":""}"#,
            2_000_000_000,
            0,
        );
    }
}

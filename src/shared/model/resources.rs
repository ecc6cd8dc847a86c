//! CPU and memory amounts, for resource requests and node capacity.
//!
//! **Invariant**: arithmetic never wraps.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// An amount of CPU and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Display)]
#[display("{} and {}", Cpus(self.cpu_nanos), Memory(self.memory_bytes))]
pub struct Resources {
    /// Billionths of a CPU, as in Docker's `NanoCpus`.
    pub cpu_nanos: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
}

impl Resources {
    /// No resources.
    pub const ZERO: Self = Self {
        cpu_nanos: 0,
        memory_bytes: 0,
    };

    /// Creates an amount of CPU and memory.
    pub const fn new(cpu_nanos: u64, memory_bytes: u64) -> Self {
        Self {
            cpu_nanos,
            memory_bytes,
        }
    }

    /// Returns the amount of one of the two.
    pub const fn of(self, kind: Kind) -> u64 {
        match kind {
            Kind::Memory => self.memory_bytes,
            Kind::Cpu => self.cpu_nanos,
        }
    }

    /// Returns the sum, limited to the largest possible amount.
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            cpu_nanos: self.cpu_nanos.saturating_add(other.cpu_nanos),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }

    /// Returns the difference, at least zero for each.
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            cpu_nanos: self.cpu_nanos.saturating_sub(other.cpu_nanos),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
        }
    }

    /// Returns true if `free` has at least this much of both.
    pub fn fits_in(self, free: Self) -> bool {
        self.cpu_nanos <= free.cpu_nanos && self.memory_bytes <= free.memory_bytes
    }

    /// Returns the shortage if this is requested from a node with `free` left of `capacity`. `None` if it fits. Memory
    /// is reported before CPU, because running out of it does more harm.
    pub fn shortfall(self, free: Self, capacity: Self) -> Option<Shortfall> {
        if self.memory_bytes > free.memory_bytes {
            Some(Shortfall {
                kind: Kind::Memory,
                need: self.memory_bytes,
                free: free.memory_bytes,
                of: capacity.memory_bytes,
            })
        } else if self.cpu_nanos > free.cpu_nanos {
            Some(Shortfall {
                kind: Kind::Cpu,
                need: self.cpu_nanos,
                free: free.cpu_nanos,
                of: capacity.cpu_nanos,
            })
        } else {
            None
        }
    }
}

/// One of the two resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Memory, in bytes.
    #[display("memory")]
    Memory,
    /// CPU, in billionths.
    #[display("CPU")]
    Cpu,
}

impl Kind {
    /// Returns the amount as text: memory with its unit, CPUs as a bare number.
    pub fn amount(self, amount: u64) -> String {
        match self {
            Self::Memory => Memory(amount).to_string(),
            Self::Cpu => decimal(amount, 1_000_000_000, 2),
        }
    }

    /// Returns the amount as text, always with a unit.
    pub fn need(self, amount: u64) -> String {
        match self {
            Self::Memory => Memory(amount).to_string(),
            Self::Cpu => Cpus(amount).to_string(),
        }
    }
}

/// A shortage on a node: prints as `need 2GiB, 1.1GiB free of 8GiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("need {}, {} free of {}", kind.need(*need), kind.amount(*free), kind.amount(*of))]
pub struct Shortfall {
    /// The resource that is short.
    pub kind: Kind,
    /// The requested amount.
    pub need: u64,
    /// The free amount.
    pub free: u64,
    /// The node's total.
    pub of: u64,
}

/// Bytes that print in readable units: `512MiB`, `1.1GiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Memory(pub u64);

impl Memory {
    const UNITS: [(&str, u64); 4] = [
        ("TiB", 1 << 40),
        ("GiB", 1 << 30),
        ("MiB", 1 << 20),
        ("KiB", 1 << 10),
    ];

    /// Returns the amount in the largest unit of which it is a whole number, for values that are read back.
    pub fn exact(self) -> String {
        let fits = |(_, size): &&(&str, u64)| self.0 > 0 && self.0.is_multiple_of(*size);
        match Self::UNITS.iter().find(fits) {
            Some((unit, size)) => format!("{}{unit}", self.0 / size),
            None => self.0.to_string(),
        }
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Self::UNITS.iter().find(|(_, size)| self.0 >= *size) {
            Some((unit, size)) => write!(f, "{}{unit}", decimal(self.0, *size, 1)),
            None => write!(f, "{}B", self.0),
        }
    }
}

/// Billionths of a CPU that print as CPUs: `1 CPU`, `0.5 CPUs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cpus(pub u64);

impl fmt::Display for Cpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = Kind::Cpu.amount(self.0);
        let unit = if number == "1" { "CPU" } else { "CPUs" };
        write!(f, "{number} {unit}")
    }
}

/// `amount / unit` with at most `places` decimals and no trailing zeros. Rounded down, so that free amounts are never
/// overstated.
fn decimal(amount: u64, unit: u64, places: u32) -> String {
    let scale = 10u128.pow(places);
    let scaled = u128::from(amount) * scale / u128::from(unit);
    let whole = scaled / scale;
    let part = scaled % scale;
    if part == 0 {
        return whole.to_string();
    }
    let digits = format!("{part:0width$}", width = places as usize);
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn amounts_are_human_readable() {
        let memory = |bytes| Memory(bytes).to_string();
        assert_eq!(memory(0), "0B");
        assert_eq!(memory(1023), "1023B");
        assert_eq!(memory(512 * MIB), "512MiB");
        assert_eq!(memory(GIB + GIB / 8), "1.1GiB");
        assert_eq!(memory(8 * GIB), "8GiB");
        assert_eq!(memory(3 << 40), "3TiB");
        let cpus = |nanos| Cpus(nanos).to_string();
        assert_eq!(cpus(1_000_000_000), "1 CPU");
        assert_eq!(cpus(1_500_000_000), "1.5 CPUs");
        assert_eq!(cpus(250_000_000), "0.25 CPUs");
        assert_eq!(cpus(50_000_000), "0.05 CPUs");
    }

    #[test]
    fn shortfall_reports_amounts() {
        let capacity = Resources::new(4_000_000_000, 8 * GIB);
        let free = Resources::new(500_000_000, GIB + GIB / 8);
        let need = |cpu, memory| Resources::new(cpu, memory).shortfall(free, capacity);
        let text = |cpu, memory| need(cpu, memory).map(|short| short.to_string());
        assert_eq!(
            text(0, 2 * GIB).as_deref(),
            Some("need 2GiB, 1.1GiB free of 8GiB")
        );
        assert_eq!(
            text(2_000_000_000, 0).as_deref(),
            Some("need 2 CPUs, 0.5 free of 4")
        );
        assert_eq!(text(500_000_000, GIB), None);
    }

    #[test]
    fn nothing_wraps() {
        let all = Resources::new(u64::MAX, u64::MAX);
        let one = Resources::new(1, 1);
        assert_eq!(all.saturating_add(one), all);
        assert_eq!(one.saturating_sub(all), Resources::ZERO);
    }
}

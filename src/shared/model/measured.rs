//! The memory that containers are measured to need, as far as it adds to their reservations.

use crate::Resources;

/// The estimates of one container, or their sums over several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Measured {
    /// The estimated bytes.
    pub bytes: u64,
    /// The part of them that exceeds each container's reservation.
    pub unreserved: u64,
    /// The number of containers with neither an estimate nor reserved memory.
    pub unknown: u32,
}

impl Measured {
    /// Describes one container. An estimate of zero stands for none.
    pub fn of(claim: Resources, estimate: u64) -> Self {
        Self {
            bytes: estimate,
            unreserved: estimate.saturating_sub(claim.memory_bytes),
            unknown: u32::from(estimate == 0 && claim.memory_bytes == 0),
        }
    }

    /// Returns the *demand* of containers with this reservation: the larger of reservation and estimate for each.
    pub fn demand(self, claim: Resources) -> Resources {
        claim.saturating_add(Resources::new(0, self.unreserved))
    }

    /// Returns what is left of a node's unreserved resources beside these containers.
    pub fn left_of(self, free: Resources) -> Resources {
        free.saturating_sub(Resources::new(0, self.unreserved))
    }

    /// Returns the sum, limited to the largest possible amount.
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            unreserved: self.unreserved.saturating_add(other.unreserved),
            unknown: self.unknown.saturating_add(other.unknown),
        }
    }

    /// Returns the difference, at least zero for each.
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            unreserved: self.unreserved.saturating_sub(other.unreserved),
            unknown: self.unknown.saturating_sub(other.unknown),
        }
    }
}

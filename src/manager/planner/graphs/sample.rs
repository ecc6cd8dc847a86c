//! The values of one series at one point in time.

pub(super) const MEASURES: usize = 12;

/// A value of a sample. The order is part of the stored form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// CPUs in use.
    Cpu,
    /// Bytes of memory in use.
    Memory,
    /// Bytes per second read from block devices.
    DiskRead,
    /// Bytes per second written to them.
    DiskWritten,
    /// Bytes per second received.
    Received,
    /// Bytes per second sent.
    Sent,
    /// HTTP responses per second.
    Requests,
    /// Those with a status of 500 or more.
    Errors,
    /// The seconds per second that clients waited for them. Unlike a mean, this can be added up.
    Waiting,
    /// The usage of the fullest disk, in percent.
    DiskPercent,
    /// The CPUs that the busiest container uses.
    PeakCpu,
    /// The memory that the largest container uses.
    PeakMemory,
}

/// The values by [`Measure`]. An unknown one is not a number.
#[derive(Debug, Clone, Copy)]
pub struct Sample(pub(super) [f32; MEASURES]);

impl Default for Sample {
    fn default() -> Self {
        Self([f32::NAN; MEASURES])
    }
}

impl Sample {
    /// Returns a value, if it is known.
    pub fn get(&self, measure: Measure) -> Option<f64> {
        Some(f64::from(self.0[measure as usize])).filter(|it| it.is_finite() && *it >= 0.0)
    }

    /// Sets a value.
    #[must_use]
    pub fn with(mut self, measure: Measure, value: Option<f64>) -> Self {
        self.0[measure as usize] = value.map_or(f32::NAN, |it| it as f32);
        self
    }

    /// Adds the sample of another container or node. Percentages and peaks keep their maximum.
    pub(super) fn add(&mut self, other: &Self) {
        for (at, (own, other)) in self.0.iter_mut().zip(other.0).enumerate() {
            let is_summed = at < Measure::DiskPercent as usize && !own.is_nan() && !other.is_nan();
            *own = if is_summed {
                *own + other
            } else {
                own.max(other)
            };
        }
    }
}

/// Averages samples over time. The peak of memory keeps its maximum.
#[derive(Debug, Default)]
pub(super) struct Mean {
    sums: [f32; MEASURES],
    counts: [u16; MEASURES],
}

impl Mean {
    pub(super) fn add(&mut self, sample: &Sample) {
        for (at, value) in sample
            .0
            .into_iter()
            .enumerate()
            .filter(|(_, it)| it.is_finite())
        {
            (self.sums[at], self.counts[at]) = match at == Measure::PeakMemory as usize {
                true => (self.sums[at].max(value), 1),
                false => (self.sums[at] + value, self.counts[at].saturating_add(1)),
            };
        }
    }

    pub(super) fn finish(&self) -> Sample {
        Sample(std::array::from_fn(|at| {
            self.sums[at] / f32::from(self.counts[at])
        }))
    }
}

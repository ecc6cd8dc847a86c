//! One sample of every series.
//!
//! The stored form is a list of records, sorted by key: the key's 8 bytes, and 4 for each value, all little-endian. So
//! one series is found without reading the others.
//!
//! **Invariant**: any bytes are a frame. Damage can only produce wrong or missing points.

use std::collections::BTreeMap;

use super::sample::{MEASURES, Mean, Sample};
use crate::acme::short_digest;

/// The size of one series in a frame.
pub const RECORD_BYTES: usize = 8 + 4 * MEASURES;
/// The number of series in a frame. With the number of frames, it bounds the disk usage to 200 MB.
pub const MAX_SERIES: usize = 4500;

/// Identifies what a graph is about. Names are used, so that a graph continues when a service is created again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series(u64);

impl Series {
    /// All nodes together.
    pub const CLUSTER: Self = Self(0);

    /// One node.
    pub fn node(name: &str) -> Self {
        Self::of(1, name)
    }

    /// All tasks of a service.
    pub fn service(name: &str) -> Self {
        Self::of(2, name)
    }

    /// All containers of a Compose project or a stack.
    pub fn project(name: &str) -> Self {
        Self::of(3, name)
    }

    /// Keys sort by kind, so a frame with too many series loses projects first, and always the same ones.
    fn of(kind: u64, name: &str) -> Self {
        Self(kind << 62 | short_digest(name) >> 2)
    }
}

/// The samples of one point in time.
#[derive(Debug, Default)]
pub struct Frame(BTreeMap<Series, Sample>);

impl Frame {
    /// Adds a measurement to each of these series.
    pub fn add(&mut self, series: impl IntoIterator<Item = Series>, sample: &Sample) {
        for one in series {
            self.0.entry(one).or_default().add(sample);
        }
    }

    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (series, sample) in self.0.iter().take(MAX_SERIES) {
            bytes.extend(series.0.to_le_bytes());
            bytes.extend(sample.0.iter().flat_map(|value| value.to_le_bytes()));
        }
        bytes
    }

    /// Returns the mean of stored frames.
    pub fn mean(frames: impl Iterator<Item = Vec<u8>>) -> Self {
        let mut means: BTreeMap<Series, Mean> = BTreeMap::new();
        for frame in frames {
            for (series, sample) in frame.as_chunks().0.iter().take(MAX_SERIES).map(decode) {
                means.entry(series).or_default().add(&sample);
            }
        }
        Self(
            means
                .into_iter()
                .map(|(series, mean)| (series, mean.finish()))
                .collect(),
        )
    }
}

/// Finds a series in a stored frame of `length` bytes. `read` returns the record at an offset.
pub fn find_sample(
    series: Series,
    length: u64,
    read: impl Fn(u64) -> Option<[u8; RECORD_BYTES]>,
) -> Option<Sample> {
    let mut low = 0;
    let mut high = length / RECORD_BYTES as u64;
    while low < high {
        let middle = low.midpoint(high);
        let (found, sample) = decode(&read(middle * RECORD_BYTES as u64)?);
        match found.cmp(&series) {
            std::cmp::Ordering::Less => low = middle + 1,
            std::cmp::Ordering::Equal => return Some(sample),
            std::cmp::Ordering::Greater => high = middle,
        }
    }
    None
}

fn decode(record: &[u8; RECORD_BYTES]) -> (Series, Sample) {
    let key = u64::from_le_bytes(std::array::from_fn(|at| record[at]));
    let values = record[8..].as_chunks().0;
    (
        Series(key),
        Sample(std::array::from_fn(|at| f32::from_le_bytes(values[at]))),
    )
}

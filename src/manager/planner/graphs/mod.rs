//! The data of graphs. A *frame* holds one [`Sample`] of every series for one point in time.
//!
//! | module | subject |
//! | --- | --- |
//! | `sample` | the values of one series |
//! | `frame` | summing up a round of measurements, and the stored form |
//! | `tiers` | which frames are averaged, kept and shown |
//! | `suggestion` | a reservation from measured use |

mod frame;
mod sample;
mod suggestion;
#[cfg(test)]
mod tests;
mod tiers;

pub use frame::{Frame, MAX_SERIES, RECORD_BYTES, Series, find_sample};
pub use sample::{Measure, Sample};
pub use suggestion::suggest_reservation;
pub use tiers::{FrameId, Frames, MAX_LEAD_SECONDS, Period};

/// A series over time, oldest first. The time is in seconds since the Unix epoch.
pub type Points = Vec<(i64, Sample)>;

//! Frames come in three tiers: as measured, and averaged over ten minutes and over an hour.
//!
//! **Invariant**: each tier keeps a fixed number of frames, so storage is bounded whatever the clock does.

use std::collections::BTreeSet;

use derive_more::Display;

/// The seconds that a frame of each tier covers, and the number of frames that it keeps. The first tier holds an hour at
/// the shortest interval.
const TIERS: [(i64, usize); 3] = [(0, 370), (600, 150), (3600, 170)];

/// The time that a graph shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Period {
    /// The last hour.
    #[default]
    Hour,
    /// The last day.
    Day,
    /// The last week.
    Week,
}

impl Period {
    /// All periods, shortest first.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        ["hour", "day", "week"][self as usize]
    }

    /// Returns the period with this name, or the default.
    pub fn named(name: &str) -> Self {
        let found = Self::ALL
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(name.trim()));
        found.unwrap_or_default()
    }

    /// Returns its length in seconds.
    pub const fn seconds(self) -> i64 {
        [3600, 86_400, 7 * 86_400][self as usize]
    }

    /// Returns the seconds between its points, or 0 if they are as measured.
    pub const fn step(self) -> i64 {
        TIERS[self as usize].0
    }
}

/// Identifies a frame. It is also the name of its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{tier}-{at}")]
pub struct FrameId {
    tier: usize,
    /// The end of the time that it covers, in seconds since the Unix epoch.
    pub at: i64,
}

impl FrameId {
    /// Returns the ID of a measured frame.
    pub const fn measured(at: i64) -> Self {
        Self { tier: 0, at }
    }

    /// Parses a name.
    pub fn parse(name: &str) -> Option<Self> {
        let (tier, at) = name.split_once('-')?;
        let id = Self {
            tier: tier.parse().ok().filter(|tier| *tier < TIERS.len())?,
            at: at.parse().ok().filter(|at| (0..1 << 40).contains(at))?,
        };
        (id.to_string() == name).then_some(id)
    }
}

/// A frame that is further ahead than this is from a wrong clock.
pub const MAX_LEAD_SECONDS: i64 = 300;
/// The number of frames for which [`Frames::make_room`] makes room.
const SPARE: usize = 10;

/// The frames that a manager has.
#[derive(Debug, Clone, Default)]
pub struct Frames(BTreeSet<FrameId>);

impl Frames {
    /// Returns all frames.
    pub fn all(&self) -> impl Iterator<Item = FrameId> {
        self.0.iter().copied()
    }

    /// Adds a frame, and returns the one that its tier no longer keeps.
    pub fn insert(&mut self, id: FrameId) -> Option<FrameId> {
        self.0.insert(id);
        let expired = self.oldest_if_more_than(id.tier, TIERS[id.tier].1)?;
        self.0.take(&expired)
    }

    /// Removes a frame from after `now` if its tier is nearly full, and returns it. Frames of a clock that was ahead would
    /// otherwise displace all new ones.
    pub fn make_room(&mut self, now: i64) -> Option<FrameId> {
        let mut full = (0..TIERS.len()).filter(|it| {
            self.oldest_if_more_than(*it, TIERS[*it].1 - SPARE)
                .is_some()
        });
        let ahead = full.find_map(|tier| self.of(tier, now + MAX_LEAD_SECONDS, i64::MAX).last())?;
        self.0.take(&ahead)
    }

    /// Returns true if this frame is missing, and would be kept.
    pub fn lacks(&self, id: FrameId) -> bool {
        let oldest = self.oldest_if_more_than(id.tier, TIERS[id.tier].1 - 1);
        !self.0.contains(&id) && oldest.is_none_or(|oldest| oldest < id)
    }

    /// Returns the oldest average that is due, with the frames that it covers.
    pub fn next_average(&self, now: i64) -> Option<(FrameId, Vec<FrameId>)> {
        (1..TIERS.len()).find_map(|tier| {
            let step = TIERS[tier].0;
            let ends = self
                .of(tier - 1, 0, now)
                .map(|it| (it.at + step - 1) / step * step);
            let mut missing = ends.map(|at| FrameId { tier, at });
            let id = missing.find(|id| id.at < now && self.lacks(*id))?;
            Some((id, self.of(tier - 1, id.at - step, id.at).collect()))
        })
    }

    /// Returns the frames of a graph, oldest first. Finer ones follow the last average, up to the present.
    pub fn shown(&self, period: Period, now: i64) -> Vec<FrameId> {
        let mut shown: Vec<FrameId> = Vec::new();
        for tier in (0..=period as usize).rev() {
            let after = shown.last().map_or(now - period.seconds(), |last| last.at);
            shown.extend(self.of(tier, after, now));
        }
        shown
    }

    /// Returns the frames of a tier after one time, up to and including another.
    fn of(&self, tier: usize, after: i64, until: i64) -> impl Iterator<Item = FrameId> {
        let from = self
            .0
            .range(
                FrameId {
                    tier,
                    at: after + 1,
                }..,
            )
            .copied();
        from.take_while(move |it| it.tier == tier && it.at <= until)
    }

    fn oldest_if_more_than(&self, tier: usize, count: usize) -> Option<FrameId> {
        let all = || self.of(tier, -1, i64::MAX);
        all().nth(count).and_then(|_| all().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_from_the_future_give_way_to_new_ones() {
        let mut frames = Frames::default();
        (0..400).for_each(|it| _ = frames.insert(FrameId::measured(1_000_000 + it)));
        assert_eq!(frames.make_room(1_000_400), None);
        for now in 1..=100 {
            while frames.make_room(now).is_some() {}
            frames.insert(FrameId::measured(now));
        }
        assert_eq!(frames.shown(Period::default(), 100).len(), 100);
    }
}

//! The geometry of one graph: its scale, and its lines as SVG paths.

use std::fmt::Write as _;

use flotilla_model::resources::Memory;

/// The size of the plot in SVG units. The template has the same numbers.
const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 100.0;

/// What the values of a graph are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Cpus,
    Bytes,
    BytesPerSecond,
    PerSecond,
    Percent,
    Seconds,
}

/// The time that a graph covers, in Unix seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Axis {
    pub(super) from: i64,
    pub(super) until: i64,
    /// Points that are further apart are not joined.
    pub(super) max_gap: i64,
}

impl Unit {
    pub(super) fn text(self, value: f64) -> String {
        let rounded = |value: f64| {
            let scale = if value < 1.0 {
                1000.0
            } else if value < 100.0 {
                10.0
            } else {
                1.0
            };
            (value * scale).round() / scale
        };
        match self {
            Self::Cpus => rounded(value).to_string(),
            Self::Bytes => Memory(value as u64).to_string(),
            Self::BytesPerSecond => format!("{}/s", Memory(value as u64)),
            Self::PerSecond => format!("{}/s", rounded(value)),
            Self::Percent => format!("{value:.0}%"),
            Self::Seconds => format!("{} ms", rounded(value * 1000.0)),
        }
    }

    /// Returns a round number for the top of the scale.
    pub(super) fn ceiling(self, max: f64) -> f64 {
        match self {
            Self::Percent => 100.0,
            Self::Bytes | Self::BytesPerSecond => max.max(1024.0).log2().ceil().exp2(),
            Self::Cpus | Self::PerSecond | Self::Seconds => {
                let power = 10_f64.powf(max.max(0.01).log10().floor());
                let round = [1.0, 2.0, 5.0]
                    .map(|it| it * power)
                    .into_iter()
                    .find(|it| *it >= max);
                round.unwrap_or(10.0 * power)
            }
        }
    }
}

impl Axis {
    pub(super) fn x(self, at: i64) -> i64 {
        let share = (at - self.from) as f64 / (self.until - self.from) as f64;
        (share.clamp(0.0, 1.0) * WIDTH).round() as i64
    }

    /// Returns a line through the values. It breaks where one is unknown, and a lone value is a dot.
    pub(super) fn path(self, values: &[(i64, Option<f64>)], top: f64) -> String {
        let mut path = String::new();
        let mut last = None;
        for (at, value) in values {
            let y = value.map(|it| (HEIGHT - (it / top).min(1.0) * HEIGHT).round() as i64);
            let point = y.map(|y| (self.x(*at), y));
            let joined = last.filter(|(before, _)| at - before <= self.max_gap);
            // Writing to a string cannot fail.
            let _ = match (point, joined) {
                (None, _) => Ok(()),
                (Some(point), Some((_, before))) if point == before => Ok(()),
                (Some((x, y)), Some(_)) => write!(path, " {x},{y}"),
                (Some((x, y)), None) => write!(path, "M{x},{y} {x},{y}"),
            };
            last = point.map(|point| (*at, point));
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_at_gaps() {
        let axis = Axis {
            from: 0,
            until: 360,
            max_gap: 30,
        };
        let values = [
            (0, Some(0.0)),
            (10, Some(1.0)),
            (20, None),
            (30, Some(2.0)),
            (360, Some(9.0)),
        ];
        assert_eq!(
            axis.path(&values, 2.0),
            "M0,100 0,100 10,50M30,0 30,0M360,0 360,0"
        );
    }

    #[test]
    fn scales_end_at_round_numbers() {
        for (unit, max, top) in [
            (Unit::Cpus, 0.0, "0.01"),
            (Unit::Cpus, 0.31, "0.5"),
            (Unit::PerSecond, 730.0, "1000/s"),
            (Unit::Bytes, 3e8, "512MiB"),
            (Unit::Seconds, 0.012, "20 ms"),
        ] {
            assert_eq!(unit.text(unit.ceiling(max)), top);
        }
    }
}

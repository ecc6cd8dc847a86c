//! Load traces, as the number of replicas needed in each second.

use std::f64::consts::TAU;

pub(crate) const HOUR: usize = 3600;
/// The maximum relative noise of a synthetic load.
const NOISE: f64 = 0.15;

/// Real CPU traces: name, directory and sampling interval in seconds.
const REAL: [(&str, &str, usize); 3] = [
    ("Alibaba 2018", "alibaba2018", 10),
    ("Google 2019", "google2019", 300),
    ("Azure 2019", "azure_v2", 300),
];

/// A seeded RNG (SplitMix64).
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(crate) fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * self.below(1 << 30) as f64 / f64::from(1 << 30)
    }
}

/// Returns the synthetic loads, and the real ones if `TRACES` names their directory.
pub(crate) fn all() -> Vec<(&'static str, Vec<f64>)> {
    let mut all = vec![
        ("flat, 4.5", noisy(6, |_| 4.5)),
        ("flat, 20", noisy(6, |_| 20.0)),
        ("step × 2", pulses(4.3, 2.0, 1800, HOUR)),
        ("step × 5", pulses(4.3, 5.0, 1800, HOUR)),
        ("step × 20", pulses(1.7, 20.0, 1800, HOUR)),
        (
            "ramp",
            noisy(6, |at| {
                3.0 + (at % (2 * HOUR)).abs_diff(HOUR) as f64 / 120.0
            }),
        ),
        ("spike of 10 s", pulses(4.3, 5.0, 10, 1800)),
        ("spike of 60 s", pulses(4.3, 5.0, 60, 1800)),
        ("spike of 10 min", pulses(4.3, 5.0, 600, 1800)),
        (
            "sine of a day",
            noisy(24, |at| 18.0 - 15.0 * (at as f64 * TAU / 86_400.0).cos()),
        ),
        ("square, 4 min low", pulses(4.3, 3.0, 240, 480)),
        ("square, 6 min low", pulses(4.3, 3.0, 360, 720)),
    ];
    if let Ok(directory) = std::env::var("TRACES") {
        all.extend(REAL.map(|(name, source, seconds)| {
            let path = format!("{directory}/{source}/machine_usage_grouped_{seconds}_seconds.csv");
            (name, real(&path, seconds))
        }));
    }
    all
}

/// Six hours of pulses, a wave, or a random walk, of any size and pace and with any noise up to 25 %.
pub(crate) fn random(seed: u64) -> Vec<f64> {
    let mut rng = Rng(seed);
    let low = rng.between(2.0, 10.0);
    let high = rng.between(12.0, 32.0);
    let period = rng.between(120.0, 5400.0);
    let share = rng.between(0.02, 0.7);
    let noise = rng.between(0.0, 0.25);
    let mut walk = share;
    let at_second = |at: usize| {
        let phase = (at as f64 / period).fract();
        walk = (walk + rng.between(-0.03, 0.03)).clamp(0.0, 1.0);
        let height = match seed % 3 {
            0 => f64::from(phase > 1.0 - share),
            1 => 0.5 - 0.5 * (phase * TAU).cos(),
            _ => walk,
        };
        [(low + (high - low) * height) * rng.between(1.0 - noise, 1.0 + noise); 5]
    };
    (0..6 * HOUR).step_by(5).flat_map(at_second).collect()
}

/// Adds up to 15 % of noise to a shape, redrawn every 5 seconds.
pub(crate) fn noisy(hours: usize, shape: impl Fn(usize) -> f64) -> Vec<f64> {
    let mut rng = Rng(shape(0).to_bits());
    let noise = (0..hours * HOUR / 5).flat_map(|_| [rng.between(1.0 - NOISE, 1.0 + NOISE); 5]);
    noise
        .enumerate()
        .map(|(at, noise)| shape(at) * noise)
        .collect()
}

fn pulses(low: f64, times: f64, length: usize, period: usize) -> Vec<f64> {
    // The extra second makes the edges hit every phase of the sampling intervals.
    noisy(6, |at| {
        if at % (period + 1) > period - length {
            low * times
        } else {
            low
        }
    })
}

/// Reads the first column of a CSV file with one row per `seconds`, scaled to between 2 and 40 replicas.
fn real(path: &str, seconds: usize) -> Vec<f64> {
    let text = std::fs::read_to_string(path).expect("the trace");
    let points: Vec<f64> = text
        .lines()
        .filter_map(|row| row.split(',').next()?.parse().ok())
        .collect();
    let [low, high] =
        [f64::min, f64::max].map(|pick| points.iter().copied().reduce(pick).expect("a point"));
    points
        .iter()
        .flat_map(|point| vec![2.0 + 38.0 * (point - low) / (high - low); seconds])
        .collect()
}

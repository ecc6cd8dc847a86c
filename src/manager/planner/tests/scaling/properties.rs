//! Properties that hold for any load. `SEEDS` sets the number of random cases.

use std::time::Duration;

use crate::loads::{Rng, noisy};
use crate::rules::{Kind, LIMITS};
use crate::run::{SATURATION, WARM_UP, changes, simulate};
use crate::scale::{Demand, Limits, Sample, ScaleReason, Share, TICK, share};

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SEEDS").map_or(2000, |text| text.parse().expect("a number"))
}

#[test]
fn any_load_keeps_the_range_and_shrinks_only_for_a_reason() {
    for seed in seeds() {
        let mut rng = Rng(seed);
        let min = rng.below(4);
        let limits = Limits {
            min,
            max: min + 1 + rng.below(30),
            stabilisation: TICK * rng.below(12) as u32,
        };
        let mut both = [0, 1].map(|_| Demand::new(limits, Duration::ZERO));
        let mut replicas = min;
        let mut level = 0.0;
        for now in (1..40).map(|tick| TICK * tick) {
            if rng.below(8) == 0 {
                level = rng.between(-10.0, 50.0).max(0.0);
            }
            let is_complete = rng.below(10) > 0;
            let is_updating = rng.below(10) == 0;
            for (demand, needed) in both.iter_mut().zip([level, level * 1.3]) {
                demand.record(
                    now,
                    Sample {
                        needed,
                        is_complete,
                    },
                );
            }
            let [(wanted, why), (of_more, _)] =
                both.each_ref().map(|one| one.decide(replicas, is_updating));
            assert!(
                (min..=limits.max).contains(&wanted),
                "seed {seed}: out of range"
            );
            assert!(of_more >= wanted, "seed {seed}: more load, fewer replicas");
            if wanted < replicas {
                assert!(
                    is_complete && !is_updating && now >= limits.stabilisation,
                    "seed {seed}: shrank too early"
                );
                assert!(
                    matches!(why, ScaleReason::Peak(peak) if (both[0].needed()..=wanted as f64 * 1.1).contains(&peak)),
                    "seed {seed}: {why:?}"
                );
            }
            replicas = wanted;
        }
    }
}

#[test]
fn capacity_is_never_exceeded_and_is_shared_fairly() {
    for seed in seeds() {
        let mut rng = Rng(seed);
        let before = [0; 3].map(|_| rng.below(6));
        let mut all = before.map(|granted| Share {
            granted,
            wanted: granted + 1 + rng.below(12),
            obstacle: None,
        });
        let capacity = rng.below(30);
        let mut left = capacity;
        share(&mut all, |_| {
            left.checked_sub(1).map(|rest| left = rest).ok_or(())
        });
        let (granted, wanted) = all
            .iter()
            .fold((0, 0), |sum, one| (sum.0 + one.granted, sum.1 + one.wanted));
        assert_eq!(
            granted,
            wanted.min(before.iter().sum::<u64>() + capacity),
            "seed {seed}"
        );
        for (one, had) in all.iter().zip(before) {
            assert_eq!(
                one.obstacle.is_some(),
                one.granted < one.wanted,
                "seed {seed}"
            );
            let was_behind =
                |other: &Share<()>| (one.granted - 1) * other.wanted <= other.granted * one.wanted;
            assert!(
                one.granted == had || all.iter().all(was_behind),
                "seed {seed}: {all:?}"
            );
        }
    }
}

#[test]
fn manual_scaling_holds_for_the_stabilisation_window() {
    let check = |from: u64, to: u64, load: [f64; 2], expected: [u64; 2]| {
        let mut demand = Demand::new(LIMITS, Duration::ZERO);
        let mut wanted = Vec::new();
        for tick in 0..=160 {
            if tick == 100 {
                demand.record_manual_change(TICK * tick, from, to);
            }
            demand.record(
                TICK * tick,
                Sample {
                    needed: load[usize::from(tick >= 100)],
                    is_complete: true,
                },
            );
            wanted.push(demand.decide(to, false).0);
        }
        assert_eq!([wanted[103], wanted[160]], expected, "{from} to {to}");
    };
    check(3, 9, [2.5, 2.5], [9, 3]);
    check(9, 4, [8.5, 2.5], [4, 3]);
    check(9, 4, [8.5, 8.5], [9, 9]);
}

#[test]
fn load_step_triggers_scaling_within_15_seconds() {
    let mut slowest = 0;
    for (step, saturation) in
        (600..700).flat_map(|step| SATURATION.map(|saturation| (step, saturation)))
    {
        for times in [2.0, 5.0, 20.0] {
            let load: Vec<_> = (0..800)
                .map(|at| if at < step { 4.3 } else { 4.3 * times })
                .collect();
            let timeline = &simulate(Kind::Flotilla, &load, 5, saturation)[step..];
            slowest = slowest.max(
                timeline
                    .iter()
                    .position(|now| now.0 > timeline[0].0)
                    .expect("it grows"),
            );
        }
    }
    println!("from a step to the decision: at most {slowest} s");
    assert!(slowest <= 15);
}

#[test]
fn bursts_count_once_they_repeat() {
    let most = |period: usize| {
        let is_high = |at: usize| at > 400 && at % period < 5;
        let load = Vec::from_iter((0..900).map(|at| if is_high(at) { 20.0 } else { 1.0 }));
        let timeline = simulate(Kind::Flotilla, &load, 5, f64::INFINITY);
        timeline.iter().map(|now| now.0).max()
    };
    assert_eq!(most(600), Some(2));
    assert!(most(10) > Some(10));
}

#[test]
fn flat_load_does_not_flap() {
    let count = |kind, load: &[f64]| changes(&simulate(kind, load, 5, f64::INFINITY)[WARM_UP..]);
    let mut flotilla = 0;
    let mut kubernetes = 0;
    let mut most = 0;
    for level in (20..320).map(|tenths| f64::from(tenths) / 10.0) {
        assert_eq!(count(Kind::Flotilla, &[level; 900]), 0, "at {level}");
        let load = noisy(1, |_| level);
        let own = count(Kind::Flotilla, &load);
        flotilla += own;
        kubernetes += count(Kind::Kubernetes, &load);
        most = most.max(own);
    }
    println!(
        "300 levels with noise, an hour each: {flotilla} changes, at most {most} at one level; Kubernetes: {kubernetes}"
    );
    assert!(most <= 1);
}

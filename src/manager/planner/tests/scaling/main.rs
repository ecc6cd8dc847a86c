//! Compares the autoscaling algorithm with others on simulated loads. Uses only the standard library, so that
//! `.ci/scaling` can compile it with optimisation in seconds.

mod loads;
mod properties;
mod rules;
mod run;
#[path = "../../reconcile/scale.rs"]
#[expect(unreachable_pub, reason = "it is public in the product")]
mod scale;

use rules::Kind;
use run::Score;

/// Upper limits for under- and over-provisioning, as multiples of Kubernetes' scores.
const TARGETS: [(&str, f64); 2] = [("under", 1.0), ("over", 1.15)];

#[test]
fn every_reference_load_meets_the_aims() {
    let mut missed = Vec::new();
    for (name, load) in loads::all() {
        let scores = Kind::ALL.map(|kind| run::score(kind, &load));
        let cell = |one: &Score| format!("{:.2} / {:.1} / {:.1}", one.under, one.over, one.changes);
        println!("| {name} | {} |", scores.each_ref().map(cell).join(" | "));
        for ((target, limit), ratio) in TARGETS.into_iter().zip(ratios(&scores[0], &scores[1])) {
            if ratio > limit {
                missed.push(format!(
                    "{name}: {target} is {ratio:.3} times that of Kubernetes"
                ));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

/// These loads were not used to tune the thresholds.
#[test]
#[ignore = "it takes minutes without optimisation"]
fn nine_in_ten_random_loads_meet_each_aim() {
    let mut met = [0; TARGETS.len()];
    let mut total = 0;
    for (first, kind) in [(1002, "pulses"), (1000, "waves"), (1001, "random walks")] {
        let compare = |load: Vec<f64>| {
            let [flotilla, kubernetes] =
                [Kind::Flotilla, Kind::Kubernetes].map(|it| run::score(it, &load));
            ratios(&flotilla, &kubernetes)
        };
        let loads = (first..1300).step_by(3).map(loads::random);
        let all: Vec<_> = loads.map(compare).collect();
        total += all.len();
        let mut cells = Vec::new();
        for (index, (target, limit)) in TARGETS.into_iter().enumerate() {
            let mut sorted: Vec<_> = all.iter().map(|ratios| ratios[index]).collect();
            sorted.sort_by(f64::total_cmp);
            let within = sorted.partition_point(|ratio| *ratio <= limit);
            let median = sorted[sorted.len() / 2];
            let worst = sorted[sorted.len() - 1];
            assert!(
                median <= limit,
                "{kind}: the median of {target} is {median}"
            );
            met[index] += within;
            cells.push(format!("{within} / {median:.2} / {worst:.2}"));
        }
        println!("| {kind} | {} |", cells.join(" | "));
    }
    for ((target, _), met) in TARGETS.into_iter().zip(met) {
        assert!(met * 10 >= total * 9, "{target}: {met} of {total} loads");
    }
}

/// Returns Flotilla's scores as multiples of Kubernetes', in the order of [`TARGETS`].
fn ratios(flotilla: &Score, kubernetes: &Score) -> [f64; 2] {
    let ratio = |flotilla: f64, kubernetes: f64| {
        if flotilla == 0.0 {
            0.0
        } else {
            flotilla / kubernetes
        }
    };
    [
        ratio(flotilla.under, kubernetes.under),
        ratio(flotilla.over, kubernetes.over),
    ]
}

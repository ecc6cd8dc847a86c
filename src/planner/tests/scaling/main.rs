//! The rule of autoscaling beside those of others, on simulated loads. It needs the standard library alone, so that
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

/// The aims: the upper limits for missing and for surplus replicas, as multiples of what Kubernetes has.
const AIMS: [(&str, f64); 2] = [("under", 1.0), ("over", 1.15)];

#[test]
fn every_reference_load_meets_the_aims() {
    let mut missed = Vec::new();
    for (name, load) in loads::all() {
        let scores = Kind::ALL.map(|kind| run::score(kind, &load));
        let cell = |one: &Score| format!("{:.2} / {:.1} / {:.1}", one.under, one.over, one.changes);
        println!("| {name} | {} |", scores.each_ref().map(cell).join(" | "));
        for ((aim, limit), ratio) in AIMS.into_iter().zip(ratios(&scores[0], &scores[1])) {
            if ratio > limit {
                missed.push(format!(
                    "{name}: {aim} is {ratio:.3} times that of Kubernetes"
                ));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

/// These loads had no part in the choice of the rule's thresholds.
#[test]
#[ignore = "it takes minutes without optimisation"]
fn nine_in_ten_random_loads_meet_each_aim() {
    let (mut met, mut total) = ([0; AIMS.len()], 0);
    for (first, kind) in [(1002, "pulses"), (1000, "waves"), (1001, "random walks")] {
        let compare = |load: Vec<f64>| {
            let [ours, theirs] = [Kind::Flotilla, Kind::Kubernetes].map(|it| run::score(it, &load));
            ratios(&ours, &theirs)
        };
        let loads = (first..1300).step_by(3).map(loads::random);
        let all: Vec<_> = loads.map(compare).collect();
        total += all.len();
        let mut cells = Vec::new();
        for (index, (aim, limit)) in AIMS.into_iter().enumerate() {
            let mut sorted: Vec<_> = all.iter().map(|ratios| ratios[index]).collect();
            sorted.sort_by(f64::total_cmp);
            let within = sorted.partition_point(|ratio| *ratio <= limit);
            let (median, worst) = (sorted[sorted.len() / 2], sorted[sorted.len() - 1]);
            assert!(median <= limit, "{kind}: the median of {aim} is {median}");
            met[index] += within;
            cells.push(format!("{within} / {median:.2} / {worst:.2}"));
        }
        println!("| {kind} | {} |", cells.join(" | "));
    }
    for ((aim, _), met) in AIMS.into_iter().zip(met) {
        assert!(met * 10 >= total * 9, "{aim}: {met} of {total} loads");
    }
}

/// Our scores as multiples of theirs, in the order of [`AIMS`].
fn ratios(ours: &Score, theirs: &Score) -> [f64; 2] {
    let ratio = |ours: f64, theirs: f64| if ours == 0.0 { 0.0 } else { ours / theirs };
    [
        ratio(ours.under, theirs.under),
        ratio(ours.over, theirs.over),
    ]
}

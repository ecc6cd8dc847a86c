//! The rule of autoscaling beside those of others, on simulated loads. It needs the standard library alone, so that
//! `.ci/scaling` can compile it with optimisation in seconds.

mod fewest;
mod loads;
mod properties;
mod rules;
mod run;
#[path = "../../src/reconcile/scale.rs"]
#[expect(unreachable_pub, reason = "it is public in the product")]
mod scale;

use rules::Kind;
use run::Score;

/// The most that we may have of each measure, as a multiple of what Kubernetes has.
const AIMS: [(&str, f64); 3] = [("under", 1.0), ("over", 1.15), ("changes", 0.5)];

/// The documentation has the table, so each change of the rule shows there as a diff.
#[test]
fn the_documented_comparison_is_true() {
    let rows: Vec<_> = loads::all()
        .iter()
        .map(|(name, load)| row(name, load))
        .collect();
    is_documented(&rows);
}

/// No threshold was chosen with these loads.
#[test]
#[ignore = "it takes minutes without optimisation"]
fn the_documented_comparison_on_random_loads_is_true() {
    let row = |(first, name): (u64, &str)| {
        let loads = (first..1300).step_by(3).map(loads::random);
        let both =
            |load: Vec<f64>| [Kind::Flotilla, Kind::Kubernetes].map(|kind| run::score(kind, &load));
        let ratios: Vec<_> = loads.map(both).map(|[a, b]| ratios(&a, &b)).collect();
        let cells =
            [0, 1, 2].map(|aim| summary(ratios.iter().map(|all| all[aim]).collect(), AIMS[aim].1));
        format!("| {name} | {} |", cells.join(" | "))
    };
    let kinds = [(1002, "pulses"), (1000, "waves"), (1001, "random walks")];
    is_documented(&kinds.map(row));
}

#[test]
fn no_rule_that_follows_high_pulses_has_half_the_changes() {
    let all = loads::all();
    let row = |(name, low, high): (&str, f64, f64)| {
        let (_, load) = all.iter().find(|(its, _)| *its == name).expect(name);
        let [ours, theirs] = [Kind::Flotilla, Kind::Kubernetes].map(|kind| run::score(kind, load));
        let (half, fewest) = (theirs.changes / 2.0, fewest::changes(load, low, high));
        assert!(half < fewest && fewest <= ours.changes, "{name}");
        format!("| {name} | {half:.2} | {fewest:.2} | {:.2} |", ours.changes)
    };
    let pulses = [
        ("step × 5", 4.3, 21.5),
        ("step × 20", 1.7, 34.0),
        ("spike of 10 min", 4.3, 21.5),
    ];
    is_documented(&pulses.map(row));
}

fn is_documented(rows: &[String]) {
    println!("{}", rows.join("\n"));
    let page = include_str!("../../docs/scaling.md");
    for row in rows {
        assert!(page.contains(row), "docs/scaling.md lacks {row}");
    }
}

fn row(name: &str, load: &[f64]) -> String {
    let scores = Kind::ALL.map(|kind| run::score(kind, load));
    let cell = |one: &Score| format!("{:.2} / {:.1} / {:.1}", one.under, one.over, one.changes);
    let aims = AIMS.into_iter().zip(ratios(&scores[0], &scores[1]));
    let missed = aims.filter(|((_, most), ratio)| ratio > most);
    let missed: Vec<_> = missed
        .map(|((aim, _), ratio)| format!("{aim} {ratio:.2}"))
        .collect();
    format!(
        "| {name} | {} | {} |",
        scores.each_ref().map(cell).join(" | "),
        missed.join(", ")
    )
}

fn ratios(ours: &Score, theirs: &Score) -> [f64; 3] {
    let ratio = |ours: f64, theirs: f64| if ours == 0.0 { 0.0 } else { ours / theirs };
    [
        ratio(ours.under, theirs.under),
        ratio(ours.over, theirs.over),
        ratio(ours.changes, theirs.changes),
    ]
}

/// The number of ratios that hold an aim, their median, and the worst.
fn summary(mut ratios: Vec<f64>, most: f64) -> String {
    ratios.sort_by(f64::total_cmp);
    let held = ratios.partition_point(|ratio| *ratio <= most);
    let (median, worst) = (ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
    format!("{held} / {median:.2} / {worst:.2}")
}

//! The rule of autoscaling beside those of others, on simulated loads. It needs the standard library alone, so that
//! `.ci/scaling` can compile it with optimisation in seconds.

mod loads;
mod properties;
mod rules;
mod run;
#[path = "../../src/reconcile/scale.rs"]
#[expect(unreachable_pub, reason = "it is public in the product")]
mod scale;

use rules::Kind;
use run::Score;

/// The documentation has the table, so each change of the rule shows there as a diff.
#[test]
fn the_documented_comparison_is_true() {
    let rows: Vec<_> = loads::all()
        .iter()
        .map(|(name, load)| row(name, load))
        .collect();
    println!("{}", rows.join("\n"));
    let page = include_str!("../../docs/scaling.md");
    for row in rows {
        assert!(page.contains(&row), "docs/scaling.md lacks {row}");
    }
}

fn row(name: &str, load: &[f64]) -> String {
    let scores = Kind::ALL.map(|kind| run::score(kind, load));
    let cell = |one: &Score| format!("{:.2} / {:.1} / {:.1}", one.under, one.over, one.changes);
    let [ours, theirs, ..] = &scores;
    let aims = [
        ("under", ours.under <= theirs.under),
        ("over", ours.over <= theirs.over * 1.15),
        ("changes", ours.changes <= theirs.changes / 2.0),
    ];
    let missed: Vec<_> = aims.iter().filter(|aim| !aim.1).map(|aim| aim.0).collect();
    format!(
        "| {name} | {} | {} |",
        scores.each_ref().map(cell).join(" | "),
        missed.join(", ")
    )
}

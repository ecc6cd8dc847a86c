//! What sampling costs a manager, and how long a page takes with a full store of graphs.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::fs;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_model::admin_api::DASHBOARD;
use flotilla_planner::graphs::{Frame, MAX_SERIES, Measure, Period, Sample, Series};
use integration::bench::{self, Managed, Table, seconds_each, time};
use integration::fake_engine::Spec;
use integration::wait;

/// Two rounds at the default interval.
const WINDOW: Duration = Duration::from_mins(1);

fn main() -> ExitCode {
    bench::main(|table| {
        for (nodes, factor) in [(50, 1.0), (1000, 2.0)] {
            let spec = Spec {
                labelled: true,
                ..Spec::sized(nodes, 40)
            };
            let off = cost(&spec, "off")?;
            let on = cost(&spec, "30s")?;
            table.part(
                &format!("{nodes} nodes of 40 containers"),
                ["off", "sampling", "more"],
            );
            for (what, at, bound) in [("% of a core", 0, 3.0), ("memory (MB)", 1, 50.0)] {
                let shown = [off, on].map(|it| format!("{:.1}", it[at]));
                table.at_most(what, &shown[0], &shown[1], on[at] - off[at], bound * factor);
            }
        }
        pages(table)
    })
}

/// Returns the share of a core in percent, and the memory in MB.
fn cost(spec: &Spec, interval: &str) -> Result<[f64; 2]> {
    let managed = Managed::with(spec, &["--sample-interval", interval])?;
    sleep(WINDOW / 2);
    let started = Instant::now();
    let before = managed.usage()?;
    sleep(WINDOW);
    let after = managed.usage()?;
    let share = (after.cpu_seconds - before.cpu_seconds) / started.elapsed().as_secs_f64();
    Ok([100.0 * share, after.resident_bytes as f64 / 1e6])
}

/// Writes more frames than a manager keeps, each with the greatest number of series.
fn pages(table: &mut Table) -> Result<()> {
    let mut managed = Managed::start(&Spec::sized(50, 40))?;
    managed.manager.stop()?;
    let directory = managed.manager.data().join("graphs");
    let mut frame = Frame::default();
    let projects = (0..MAX_SERIES).map(|number| Series::project(&number.to_string()));
    let sample = Sample::default().with(Measure::Cpu, Some(1.0));
    frame.add(projects.chain([Series::CLUSTER]), &sample);
    let frame = frame.encode();
    let now = jiff::Timestamp::now().as_second();
    fs::create_dir_all(&directory)?;
    for (tier, step) in [10, 600, 3600].into_iter().enumerate() {
        for age in 0..400 {
            fs::write(
                directory.join(format!("{tier}-{}", (now / step - age) * step)),
                &frame,
            )?;
        }
    }
    managed.manager.start_again()?;
    table.part("a full store", ["", "", ""]);
    let sizes = fs::read_dir(&directory)?.map(|file| Ok(file?.metadata()?.len()));
    table.at_most(
        "disk (MB)",
        "",
        "",
        sizes.sum::<Result<u64>>()? as f64 / 1e6,
        200.0,
    );
    let mut client = wait::until("the manager", WINDOW, || managed.client().map(Some))?;
    for period in Period::ALL.map(Period::name) {
        let took = seconds_each(5, |_| {
            let page = client.get(&format!("{DASHBOARD}?period={period}"), 200)?;
            ensure!(
                String::from_utf8_lossy(page).contains("CPUs over"),
                "no graph"
            );
            Ok(())
        })?;
        table.at_most(
            &format!("page, last {period} (ms)"),
            "",
            &time(took),
            took * 1e3,
            100.0,
        );
    }
    Ok(())
}

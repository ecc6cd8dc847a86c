//! The dashboard of 1,000 nodes with 100 containers each: its first page, how soon it shows a change, and what open pages cost.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_dashboard::assets;
use flotilla_model::admin_api::{self, DASHBOARD};
use integration::bench::{self, Client, Managed, Stream, Table, seconds_each, time};
use integration::fake_engine::Spec;

const PAGES: usize = 50;
const CHANGES: usize = 15;

fn main() -> ExitCode {
    bench::main(|table| {
        let managed = Managed::start(&Spec::sized(1000, 100))?;
        first_page(table, &mut managed.client()?)?;
        open_pages(table, &managed)?;
        changes(table, &managed)
    })
}

fn first_page(table: &mut Table, client: &mut Client) -> Result<()> {
    table.part("the first page", ["node ls", "dashboard", ""]);
    let mut took = |path| seconds_each(5, |_| client.get(path, 200).map(drop));
    let list = took(admin_api::NODES)?;
    let page = took(DASHBOARD)?;
    table.at_most("time (ms)", &time(list), &time(page), page * 1e3, 100.0);
    let bytes = client.get(DASHBOARD, 200)?.len()
        + assets::ALL.iter().map(|one| one.2.len()).sum::<usize>();
    table.at_most(
        "with style and scripts (kB)",
        "",
        "",
        bytes as f64 / 1e3,
        60.0,
    );
    Ok(())
}

/// Most visitors view the cluster overview; every fifth views a different node.
fn open_pages(table: &mut Table, managed: &Managed) -> Result<()> {
    let nodes: Vec<admin_api::Node> =
        serde_json::from_slice(managed.client()?.get(admin_api::NODES, 200)?)?;
    let without = busy_share(managed, "before")?;
    let pages =
        nodes
            .iter()
            .take(PAGES)
            .enumerate()
            .map(|(at, node)| match (at % 5, &node.spec.name) {
                (0, Some(name)) => follow(managed, &format!("node&name={name}")),
                _ => follow(managed, ""),
            });
    let _open = pages.collect::<Result<Vec<_>>>()?;
    let with = busy_share(managed, "during")?;
    table.part(
        "% of a core, with a change a second",
        ["no page", "50 pages", "more"],
    );
    table.at_most(
        "CPU",
        &format!("{without:.1}"),
        &format!("{with:.1}"),
        with - without,
        5.0,
    );
    Ok(())
}

fn busy_share(managed: &Managed, name: &str) -> Result<f64> {
    let started = Instant::now();
    let before = managed.usage()?.cpu_seconds;
    for number in 0..CHANGES {
        create(managed, &format!("{name}-{number}"))?;
        sleep(Duration::from_secs(1));
    }
    Ok(100.0 * (managed.usage()?.cpu_seconds - before) / started.elapsed().as_secs_f64())
}

fn changes(table: &mut Table, managed: &Managed) -> Result<()> {
    let mut page = follow(managed, "")?;
    let mut longest = 0.0_f64;
    for number in 0..CHANGES {
        managed.client()?.request(
            "POST",
            &format!("/containers/during-{number}/start"),
            b"",
            204,
        )?;
        let started = Instant::now();
        let expected = format!("{} containers running", 100_001 + number);
        while !String::from_utf8_lossy(&page.line()?).contains(&expected) {
            anyhow::ensure!(started.elapsed().as_secs() < 30, "never shown: {expected}");
        }
        longest = longest.max(started.elapsed().as_secs_f64());
    }
    table.part("from a start to the open page", ["", "", "longest"]);
    table.at_most("seconds", "", "", longest, 1.0);
    Ok(())
}

fn follow(managed: &Managed, page: &str) -> Result<Stream> {
    managed
        .client()?
        .follow(&format!("{DASHBOARD}live?page={page}"))
}

fn create(managed: &Managed, name: &str) -> Result<()> {
    let target = format!("/containers/create?name={name}");
    managed
        .client()?
        .request("POST", &target, br#"{"Image":"busybox"}"#, 201)
        .map(drop)
}

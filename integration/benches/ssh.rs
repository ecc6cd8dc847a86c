//! `docker run --rm busybox true` on a node that the manager reaches over ssh, against the same engine without a manager.

use std::process::ExitCode;

use anyhow::Result;
use integration::bench::{self, Probe, Table, time};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::{HostSpec, Lab, Spec};

const ROUNDS: usize = 31;

fn main() -> ExitCode {
    bench::in_lab_of(&Spec::hosts(0).and(HostSpec::default().ssh()), measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let manager = Flotilla::start_with_path(Some(&lab.ssh()?.path()), &[host.ssh()], &[])?;
    let cluster = Cluster::behind(manager, 1)?;
    cluster.wait_until_measured()?;
    // The engine's own socket is the strictest baseline: the CLI needs far longer for a login of its own.
    let direct = Docker::new(&host.unix())?;
    let times = bench::interleaved(ROUNDS, &mut [run(&direct), run(cluster.docker())])?;
    table.part(
        "docker run --rm busybox true",
        ["its socket", "over ssh", "ratio"],
    );
    table.headline(
        "over ssh, x the engine",
        [&time(times[0]), &time(times[1])],
        times[1] / times[0],
        1.15,
    )
}

fn run(docker: &Docker) -> Probe<'_> {
    Box::new(|| {
        bench::seconds_each(1, |_| {
            docker
                .run(&["run", "--rm", "busybox", "true"])?
                .ok()
                .map(drop)
        })
    })
}

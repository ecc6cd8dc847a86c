//! How many of 12 healthy containers are restarted by faults that do them no harm, and how soon the work of a host that
//! really loses power runs elsewhere. Takes about 20 minutes.
//!
//! `MANAGERS` is the number of managers (default 1). `SSH=1` connects to the engines over ssh.

use std::process::ExitCode;

use anyhow::Result;
use integration::bench::{self, Table};
use integration::harness;
use integration::lab::Lab;
use integration::outage::{CONTAINERS, Fault, Setup, Transport, Workload, lab_spec};

/// The faults, with their durations in seconds.
const FAULTS: [(Fault, u64); 6] = [
    (Fault::Isolation, 5),
    (Fault::Isolation, 30),
    (Fault::Isolation, 300),
    (Fault::HungEngine, 6),
    (Fault::HungEngine, 45),
    (Fault::PacketLoss(15), 600),
];

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    let transport = match harness::number("SSH", 0)? {
        0 => Transport::Tcp,
        _ => Transport::Ssh,
    };
    let setup = Setup(usize::try_from(harness::number("MANAGERS", 1)?)?, transport);
    let lab = Lab::start(&lab_spec())?;
    let workload = Workload::start(&lab, setup, &[])?;
    table.part(
        &format!("{CONTAINERS} containers, {setup}"),
        ["restarted", "created", "total"],
    );
    for (fault, seconds) in FAULTS {
        let damage = workload.run_fault(fault, seconds)?;
        let restarted = damage.restarted.len();
        let created = damage.created.len();
        table.at_most(
            &format!("{fault} for {seconds} s"),
            &restarted.to_string(),
            &created.to_string(),
            (restarted + created) as f64,
            0.0,
        );
    }
    let took = workload.lose_power()?.as_secs_f64();
    table.part("a host loses power", ["", "", "seconds"]);
    table.at_most("until its containers run elsewhere", "", "", took, 5.0);
    Ok(())
}

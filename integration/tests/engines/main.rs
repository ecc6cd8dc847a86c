//! All tests on real engines. They are one program, so that they are linked once and share their labs.
//!
//! A case is named `SUITE::SENTENCE`. `integration/selection` decides when it runs.

#![expect(
    clippy::disallowed_methods,
    reason = "the lab runs real processes in real time"
)]

mod adoption;
mod cli;
mod crashes;
mod dashboard;
mod data_plane;
mod deploys;
mod differential;
mod durability;
mod fake_engine;
mod hosts;
mod kernels;
mod lab;
mod layers;
mod loss;
mod machines;
mod managers;
mod operations;
mod overlay;
mod protection;
mod reach;
mod requests;
mod sdks;
mod services;
mod shared_data;
mod shop;
mod sizes;
mod stores;
mod upgrades;

use std::process::ExitCode;

fn main() -> ExitCode {
    // Suites of a few long cases come first, and those of short cases last, so that no core idles at the end.
    integration::harness::main(vec![
        machines::suite(),
        machines::older_suite(),
        machines::release_suite(),
        kernels::suite(),
        durability::suite(),
        shop::suite(),
        deploys::example_suite(),
        dashboard::suite(),
        differential::suite(),
        sdks::suite(),
        operations::suite(),
        adoption::suite(),
        cli::suite(),
        services::suite(),
        managers::suite(),
        crashes::suite(),
        upgrades::suite(),
        loss::suite(),
        protection::suite(),
        deploys::suite(),
        data_plane::suite(),
        overlay::suite(),
        hosts::suite(),
        reach::suite(),
        sizes::suite(),
        layers::suite(),
        stores::suite(),
        requests::suite(),
        shared_data::suite(),
        fake_engine::suite(),
        lab::suite(),
    ])
}

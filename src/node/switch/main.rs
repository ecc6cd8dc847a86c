//! The entry point of `flotilla-switch`.

use std::process::ExitCode;

use flotilla_protocol::{disk_check, volume_files};
use flotilla_switch::{
    agent, disk_probe, file_copy, file_listing, file_removal, port_check, port_probe, resolv_conf,
};

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let outcome = match arguments.next().as_deref() {
        Some(resolv_conf::COMMAND) => resolv_conf::set(arguments),
        Some(port_check::COMMAND) => port_probe::run(&arguments.next().unwrap_or_default()),
        Some(disk_check::COMMAND) => disk_probe::run(),
        Some(volume_files::COPY) => file_copy::run(),
        Some(volume_files::LIST) => file_listing::run(arguments),
        Some(volume_files::REMOVE) => file_removal::run(),
        Some(volume_files::HOLD) => loop {
            std::thread::park();
        },
        _ => agent::run(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flotilla-switch: {error}");
            ExitCode::FAILURE
        }
    }
}

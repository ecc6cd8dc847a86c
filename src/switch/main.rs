//! The entry point of `flotilla-switch`.

use std::process::ExitCode;

use flotilla_switch::{daemon, resolv_conf};

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let outcome = match arguments.next().as_deref() {
        Some(resolv_conf::COMMAND) => resolv_conf::set(arguments),
        _ => daemon::run(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("flotilla-switch: {message}");
            ExitCode::FAILURE
        }
    }
}

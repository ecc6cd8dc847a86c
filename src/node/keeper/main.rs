//! The entry point of `flotilla-keeper`.

use std::process::ExitCode;

use flotilla_keeper::{Keeper, WATCHDOG_COMMAND, WORKER_COMMAND, run_watchdog, run_worker};
use flotilla_protocol::agent::KEEPER_MARKER;

fn main() -> ExitCode {
    std::hint::black_box(KEEPER_MARKER);
    let mut arguments = std::env::args().skip(1);
    let outcome = match arguments.next().as_deref() {
        Some(WORKER_COMMAND) => run_worker(),
        Some(WATCHDOG_COMMAND) => run_watchdog(),
        _ => flotilla_agent::run::<Keeper>(arguments),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flotilla-keeper: {error}");
            ExitCode::FAILURE
        }
    }
}

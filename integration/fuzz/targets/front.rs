//! The bytes of a client, through the HTTP server and the handlers of a whole manager with simulated engines.

#![cfg_attr(not(test), no_main)]

use std::sync::Mutex;

use flotilla_sim::FuzzTarget;
use tokio::runtime::{Builder, Runtime};

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// Number of inputs that share one manager. Starting it costs as much as dozens of inputs.
const INPUTS: usize = 100;
/// A placeholder for the actual body length, which a fuzzer would never get right.
const ANY_LENGTH: &str = "Content-Length: *\r\n\r\n";

static RUNNING: Mutex<Option<(FuzzTarget, Runtime, usize)>> = Mutex::new(None);

/// No task panics, and the manager serves the next client.
pub(crate) fn check(input: &[u8]) {
    let mut running = RUNNING.lock().expect("no input has failed before");
    running.take_if(|(.., inputs)| *inputs == INPUTS);
    let (manager, runtime, inputs) = running.get_or_insert_with(start);
    *inputs += 1;
    assert_eq!(runtime.block_on(manager.send(&with_length(input))), Ok(()));
}

fn start() -> (FuzzTarget, Runtime, usize) {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("a runtime");
    (
        runtime.block_on(FuzzTarget::start()).expect("a manager"),
        runtime,
        0,
    )
}

fn with_length(input: &[u8]) -> Vec<u8> {
    match str::from_utf8(input)
        .ok()
        .and_then(|text| text.split_once(ANY_LENGTH))
    {
        Some((head, body)) => format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into(),
        None => input.to_vec(),
    }
}

//! Runs the hook of a backup in a container.
//!
//! **Invariant**: a hook that is given up is killed, so that hung ones do not pile up.

use std::io::{self, Read as _};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;

use super::{Host, clock};
use crate::error::{Error, Result};

const TIMEOUT: Duration = Duration::from_hours(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How much of a failed hook's output is reported.
const OUTPUT_BYTES: usize = 500;

/// Runs a shell command in the oldest writer of a volume, which is the database rather than a one-off job. Fails unless
/// it exits with 0 while `is_wanted` returns true.
pub(crate) fn run(
    host: &Host,
    volume: &str,
    command: &str,
    is_wanted: impl Fn() -> bool,
) -> Result<()> {
    let engine = &host.engine;
    let writers = host.writers([volume])?;
    let writer = writers
        .iter()
        .min_by_key(|it| it.created)
        .ok_or(Error::NoHookContainer)?;
    let body = json!({"Cmd": ["sh", "-c", command], "AttachStdout": true, "AttachStderr": true, "Tty": true});
    let created = engine.json(
        "POST",
        &format!("/containers/{}/exec", writer.id),
        Some(body),
    )?;
    let id = created["Id"].as_str().unwrap_or_default();
    let mut stream = engine.send(
        "POST",
        &format!("/exec/{id}/start"),
        Some(json!({"Tty": true})),
        TIMEOUT,
    )?;
    stream.get_ref().set_read_timeout(Some(POLL_INTERVAL))?;
    let began = clock::monotonic();
    let mut output = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    let ended = loop {
        match stream.read(&mut buffer) {
            Ok(0) => break Ok(()),
            Ok(length) => output.extend_from_slice(&buffer[..length]),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            Err(error) => break Err(error.into()),
        }
        output.drain(..output.len().saturating_sub(OUTPUT_BYTES));
        if !is_wanted() {
            break Err(Error::Cancelled);
        }
        if clock::since(began) > TIMEOUT {
            break Err(Error::HookTimeout(writer.name.clone()));
        }
    };
    let details = engine.json("GET", &format!("/exec/{id}/json"), None)?;
    let pid = details["Pid"]
        .as_i64()
        .filter(|it| *it > 1 && ended.is_err() && details["Running"] == true);
    if let Some(pid) = pid.and_then(|it| Pid::from_raw(it.try_into().ok()?)) {
        // With a terminal, it leads a process group. It may have ended just now.
        let _ = kill_process_group(pid, Signal::KILL);
    }
    ended?;
    match &details["ExitCode"] {
        code if *code == 0 => Ok(()),
        code => Err(Error::HookFailed {
            code: code.clone(),
            container: writer.name.clone(),
            output: String::from_utf8_lossy(&output).trim().to_owned(),
        }),
    }
}

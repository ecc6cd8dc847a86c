//! Clients of published ports: curl, and connections that stay open.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::words;
use crate::{install, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs curl, and returns what it has printed.
pub fn curl(line: &str) -> Result<String> {
    let mut curl = Command::new(install::curl()?);
    curl.args(["-sS", "--noproxy", "*", "--max-time", "40"]);
    let output = curl.args(words(line)).output()?;
    ensure!(
        output.status.success(),
        "curl {line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits until curl prints this text.
pub fn gets(line: &str, expected: &str) -> Result<()> {
    wait::until_true(
        &format!("`curl {line}` to print {expected:?}"),
        TIMEOUT,
        || {
            let output = curl(line)?;
            ensure!(output.contains(expected), "it printed {output:?}");
            Ok(true)
        },
    )
}

/// Opens a connection with a read timeout.
pub fn connect(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a text and reads until the expected text arrives.
pub fn talk(stream: &mut TcpStream, text: &str, expected: &str) -> Result<()> {
    stream.write_all(text.as_bytes())?;
    let mut received = String::new();
    let mut buffer = [0; 1024];
    while !received.contains(expected) {
        let length = stream
            .read(&mut buffer)
            .with_context(|| format!("only {received:?} came"))?;
        ensure!(length > 0, "the connection ended after {received:?}");
        received.push_str(&String::from_utf8_lossy(&buffer[..length]));
    }
    Ok(())
}

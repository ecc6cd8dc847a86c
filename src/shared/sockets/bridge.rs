//! The process that the leader runs in an agent's container. Unlike an attach stream, an exec instance belongs to one
//! connection, and ends with it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::thread;

use crate::LINK_SOCKET;

/// Copies between the standard streams and the agent until either side closes.
pub fn bridge() -> io::Result<()> {
    let agent = UnixStream::connect(LINK_SOCKET)?;
    let to_agent = agent.try_clone()?;
    // `Stdout` would hold back incomplete lines.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    thread::Builder::new().spawn(move || {
        let _ = copy(io::stdin(), &to_agent);
        let _ = to_agent.shutdown(Shutdown::Both);
    })?;
    copy(&agent, output)
}

/// Not `io::copy`, whose `splice` locks the pipe while it waits for the socket.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            length => to.write_all(&buffer[..length])?,
        }
    }
}

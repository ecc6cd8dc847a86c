//! Catches Ctrl-C, and requests to terminate.

use std::io;

#[cfg(unix)]
pub(crate) use tokio::signal::unix::Signal as Interrupts;
#[cfg(windows)]
pub(crate) use tokio::signal::windows::CtrlC as Interrupts;

/// Catches Ctrl-C from now on, so that it no longer ends the process.
pub(crate) fn catch() -> io::Result<Interrupts> {
    #[cfg(unix)]
    return tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt());
    #[cfg(windows)]
    return tokio::signal::windows::ctrl_c();
}

/// Catches Ctrl-C and requests to terminate from now on, and returns a future that resolves at the first.
pub(crate) fn until_stopped() -> io::Result<impl Future<Output = ()>> {
    let mut interrupts = catch()?;
    #[cfg(unix)]
    let mut others = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut others = tokio::signal::windows::ctrl_close()?;
    Ok(async move { flotilla_runtime::wait::either(interrupts.recv(), others.recv()).await })
}

//! Joins a client's connection to a manager's, propagating half-closes.

use std::io;

use flotilla_runtime::wait::either;
use flotilla_transport::Stream;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// Copies until both directions have ended. If the manager stops reading, its remaining output still reaches the client.
pub(super) async fn splice(client: impl Stream, manager: impl Stream, lost: impl Future) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_manager, to_manager) = tokio::io::split(manager);
    let input = async {
        let _ = copy(from_client, to_manager).await;
        Ok(())
    };
    let output = async {
        copy(from_manager, to_client).await?;
        // A named pipe has no half-close, so its client sees the end of the output only when it is closed.
        match cfg!(windows) {
            true => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
            false => Ok(()),
        }
    };
    either(lost, async { tokio::try_join!(input, output) }).await;
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied = tokio::io::copy(&mut from, &mut to).await;
    copied.and(to.shutdown().await)
}

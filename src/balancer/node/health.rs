//! The health URL for external load balancers. Every method and path gets the same response.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::linger;

const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn respond(mut client: TcpStream, is_healthy: bool) -> io::Result<()> {
    tokio::time::timeout(TIMEOUT, client.read_u8()).await??;
    let status = if is_healthy {
        "200 OK"
    } else {
        "503 Service Unavailable"
    };
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    client.write_all(response.as_bytes()).await?;
    linger::close(&client).await;
    Ok(())
}

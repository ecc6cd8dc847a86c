//! Forwarding and failover against stub managers.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::admin_api::MANAGERS;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Connection, collect_limited, full};
use parking_lot::Mutex;
use tempfile::{TempDir, tempdir};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tracing::Span;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Up,
    /// Closes the connection after reading a request.
    Crashing,
    Silent,
    /// Responds later than a manager among several may.
    Slow,
}

/// Managers `a` and `b`, which respond with their names. `a` is in use and follows `mode`.
struct Stubs {
    dir: TempDir,
    mode: Arc<Mutex<Mode>>,
    managers: Managers,
}

impl Stubs {
    async fn start() -> Self {
        let dir = tempdir().unwrap();
        let up = || Arc::new(Mutex::new(Mode::Up));
        let mode = up();
        let mut endpoints = Endpoints::default();
        for (name, mode) in [("a", Arc::clone(&mode)), ("b", up())] {
            let path = dir.path().join(name);
            let listener = Listener::bind(&path).await.unwrap();
            endpoints.named.push(Endpoint::Unix(path));
            spawn_detached(Span::none(), async move {
                while let Ok(client) = listener.accept().await {
                    let serving = stub(name, Arc::clone(&mode), client);
                    spawn_detached(Span::none(), async { drop(serving.await) });
                }
            });
        }
        let managers = Managers::connect(endpoints).await.unwrap();
        Self {
            dir,
            mode,
            managers,
        }
    }

    async fn send(&self, method: &str) -> Result<bytes::Bytes, managers::Error> {
        let request = http::Request::builder().method(method).body(full(""));
        let response = self.managers.send(request.unwrap()).await?;
        Ok(collect_limited(response.into_body(), 1).await.unwrap())
    }

    async fn serve(&self) -> PathBuf {
        let path = self.dir.path().join("local");
        let managers = self.managers.clone();
        let listener = Listener::bind(&path).await.unwrap();
        spawn_detached(Span::none(), async move {
            server::serve(&listener, &managers).await
        });
        path
    }
}

async fn read_head(connection: &mut Connection) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(connection.read_u8().await?.into());
    }
    Ok(head)
}

async fn stub(name: &str, mode: Arc<Mutex<Mode>>, mut client: Connection) -> io::Result<()> {
    loop {
        let head = read_head(&mut client).await?;
        let mode = *mode.lock();
        if mode == Mode::Slow {
            tokio::time::sleep(upstream::FIRST_PROBE_TIMEOUT + Duration::from_secs(1)).await;
        }
        let body = match mode {
            Mode::Crashing => return Ok(()),
            Mode::Silent => std::future::pending().await,
            Mode::Up | Mode::Slow if head.contains(MANAGERS) => {
                r#"[{"ID":"1","Role":"leader","Reachable":true}]"#
            }
            Mode::Up | Mode::Slow if head.contains(" / ") => name,
            // Any other request is a stream, which is echoed after its end.
            Mode::Up | Mode::Slow => {
                let status = if head.contains("upgrade") { 101 } else { 200 };
                client
                    .write_all(format!("HTTP/1.1 {status} OK\r\n\r\n").as_bytes())
                    .await?;
                let mut input = Vec::new();
                client.read_to_end(&mut input).await?;
                return client.write_all(&input).await;
            }
        };
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        client.write_all(response.as_bytes()).await?;
    }
}

async fn open_stream(socket: &Path, head: &str) -> Connection {
    let mut client: Connection = Box::new(UnixStream::connect(socket).await.unwrap());
    client
        .write_all(format!("{head}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    read_head(&mut client).await.unwrap();
    client
}

const STREAMS: [&str; 3] = [
    "POST /session HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c",
    "POST /containers/web/attach HTTP/1.1",
    "PRI * HTTP/2.0",
];

#[tokio::test]
async fn output_follows_a_half_close() {
    let stubs = Stubs::start().await;
    let socket = stubs.serve().await;
    for head in STREAMS {
        let mut client = open_stream(&socket, head).await;
        client.write_u8(7).await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7, "{head}");
    }
}

#[tokio::test]
async fn an_unsent_change_fails_over() {
    let stubs = Stubs::start().await;
    std::fs::remove_file(stubs.dir.path().join("a")).unwrap();
    assert_eq!(stubs.send("POST").await.unwrap(), "b");
}

#[tokio::test]
async fn only_reads_are_repeated() {
    for mode in [Mode::Crashing, Mode::Silent] {
        let stubs = Stubs::start().await;
        assert_eq!(stubs.send("POST").await.unwrap(), "a");
        let mut stream = open_stream(&stubs.serve().await, STREAMS[0]).await;
        *stubs.mode.lock() = mode;
        let (change, read) = tokio::join!(stubs.send("POST"), stubs.send("GET"));
        assert!(
            matches!(change, Err(managers::Error::Interrupted { .. })),
            "{change:?}"
        );
        assert_eq!(read.unwrap(), "b");
        assert_eq!(stubs.send("POST").await.unwrap(), "b");
        if mode == Mode::Silent {
            assert!(stream.read_u8().await.is_err());
        }
    }
}

#[tokio::test]
async fn a_command_waits_for_its_only_manager() {
    let stubs = Stubs::start().await;
    *stubs.mode.lock() = Mode::Slow;
    let only = Endpoint::Unix(stubs.dir.path().join("a"));
    Managers::at(only).await.unwrap();
    assert_eq!(stubs.send("GET").await.unwrap(), "b");
}

#[tokio::test]
async fn a_local_socket_is_not_a_manager() {
    let stubs = Stubs::start().await;
    let local = upstream::Upstream::new(Endpoint::Unix(stubs.serve().await), true);
    let error = local.probe(false).await.unwrap_err().to_string();
    assert!(error.contains("socket of `flotilla connect`"), "{error}");
}

#[tokio::test]
async fn the_socket_is_private_and_replaces_only_a_stale_one() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("socket");
    drop(tokio::net::UnixListener::bind(&path).unwrap());
    let listener = Listener::bind(&path).await.unwrap();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(Listener::bind(&path).await.is_err());
    drop(listener);
    std::fs::write(&path, "data").unwrap();
    assert!(Listener::bind(&path).await.is_err());
    assert!(path.is_file());
}

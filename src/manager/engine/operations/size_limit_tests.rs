//! Tests that no response to the manager's own requests is buffered beyond the size limit.

use std::io;
use std::sync::Arc;

use flotilla_model::inventory::NodeInfo;
use flotilla_model::{ClusterId, Endpoint, NodeId, NodeName};
use flotilla_runtime::spawn::{Tasks, spawn_detached};
use flotilla_transport::{Connection, Dial, DialFactory, DialFuture};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use crate::client::REPLY_MAX_BYTES;
use crate::{Error, Fleet, Host};

const CHUNK_BYTES: usize = 1 << 16;
/// Valid as the response to each request of these tests.
const BODY: &str = r#"{"ApiVersion":"1.51","StatusCode":3,"message":"refused"}"#;

/// An in-memory engine. Its response has `status` and is padded with spaces if the request line contains `target`.
#[derive(Debug, Clone, Copy)]
struct Engine {
    target: &'static str,
    status: u16,
    padding: usize,
}

impl Engine {
    /// Responds without a `Content-Length`, so that the client cannot know the size in advance.
    async fn respond(self, stream: DuplexStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let (status, padding) = match head.contains(self.target) {
            true => (self.status, self.padding),
            false => (200, 0),
        };
        let start = format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n\r\n{BODY}");
        stream.write_all(start.as_bytes()).await?;
        let chunk = vec![b' '; CHUNK_BYTES];
        for _ in 0..padding / CHUNK_BYTES {
            stream.write_all(&chunk).await?;
        }
        Ok(())
    }

    async fn connect(self) -> Result<Arc<Host>, Error> {
        // Without a watcher and probes.
        let tasks = Tasks::new();
        tasks.stop();
        let fleet = Fleet::new(Arc::new(self), tasks);
        let name: NodeName = "n1".parse().unwrap();
        let endpoint: Endpoint = "tcp://engine.invalid:2375".parse().unwrap();
        let facts = fleet.contact(&endpoint, &name).await?;
        let id = NodeId::from_bytes([1; 16]);
        let cluster = ClusterId::from_bytes([1; 16]);
        let info = NodeInfo::new(id, name, None, endpoint, cluster, false);
        Ok(fleet.add(info, facts, None))
    }

    /// Sends the request that `target` selects.
    async fn request(self) -> Result<(), Error> {
        let host = self.connect().await?;
        match self.target {
            "/wait" => assert_eq!(host.wait_container(&"web").await?, 3),
            "/images/app" => host.remove_image(&"app").await?,
            "/pause" => host.pause_container(&"web").await?,
            _ => {}
        }
        Ok(())
    }
}

impl Dial for Engine {
    fn dial(&self) -> DialFuture {
        let engine = *self;
        let (client, server) = tokio::io::duplex(CHUNK_BYTES);
        // A client that has reached its limit closes the connection.
        let responding = async move { drop(engine.respond(server).await) };
        spawn_detached(tracing::Span::none(), responding);
        Box::pin(async { Ok(Box::new(client) as Connection) })
    }
}

impl DialFactory for Engine {
    fn dialler(&self, _: &Endpoint) -> Arc<dyn Dial> {
        Arc::new(*self)
    }
}

async fn outcome(target: &'static str, status: u16, padding: usize) -> Result<(), String> {
    let engine = Engine {
        target,
        status,
        padding,
    };
    engine.request().await.map_err(|error| error.to_string())
}

const TOO_LARGE: &str = "node n1 is not reachable: length limit exceeded";

#[tokio::test(start_paused = true)]
async fn an_oversized_success_body_is_rejected() {
    for target in ["/version", "/wait", "/images/app"] {
        assert_eq!(outcome(target, 200, CHUNK_BYTES).await, Ok(()), "{target}");
        let oversized = outcome(target, 200, REPLY_MAX_BYTES).await;
        assert_eq!(oversized, Err(TOO_LARGE.to_owned()), "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversized_error_body_is_rejected() {
    for target in ["/pause", "/wait"] {
        let refused = outcome(target, 500, CHUNK_BYTES).await;
        assert_eq!(refused, Err("refused".to_owned()), "{target}");
        let oversized = outcome(target, 500, REPLY_MAX_BYTES).await;
        assert_eq!(oversized, Err(TOO_LARGE.to_owned()), "{target}");
    }
}

//! An agent in a temporary directory, with a leader that echoes.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flotilla_agent::{Agent as _, Inheritance};
use flotilla_protocol::sockets::{Configuration, MAX_CONNECTIONS, SOCKET};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::runtime::Runtime;

use crate::{SocketAgent, link};

struct Node {
    agent: SocketAgent,
    directory: TempDir,
}

impl Node {
    fn with(scopes: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let agent = open(directory.path(), Inheritance::default());
        let mut node = Self { agent, directory };
        node.configure(scopes);
        node
    }

    fn configure(&mut self, scopes: &[&str]) {
        let scopes = scopes.iter().map(|it| (*it).to_owned()).collect();
        self.agent.configure(&Configuration { scopes });
    }

    fn socket(&self, scope: &str) -> PathBuf {
        self.directory.path().join(scope).join(SOCKET)
    }

    fn connect(&self, scope: &str) -> UnixStream {
        let client = UnixStream::connect(self.socket(scope)).unwrap();
        client
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        client
    }

    /// Connects a leader that sends each client its scope and then its own bytes. It refuses the scope `refused`.
    fn lead(&self) -> Runtime {
        let runtime = Runtime::new().unwrap();
        let path = self.directory.path().join("link");
        let tasks = runtime.handle().clone();
        let stream = runtime
            .block_on(tokio::net::UnixStream::connect(path))
            .unwrap();
        runtime.spawn(link::serve(stream, move |client| {
            let scope = client.scope().to_owned();
            if scope == "refused" {
                return client.refuse();
            }
            let (near, far) = tokio::io::duplex(4096);
            tasks.spawn(client.relay(near));
            tasks.spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(far);
                writer.write_all(scope.as_bytes()).await?;
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }));
        runtime
    }
}

fn open(directory: &Path, inherited: Inheritance) -> SocketAgent {
    SocketAgent::open(directory, &directory.join("link"), inherited).unwrap()
}

/// Sends text, closes that direction, and returns the response.
fn exchange(mut client: UnixStream, text: &str) -> String {
    let mut writer = client.try_clone().unwrap();
    let mut response = String::new();
    std::thread::scope(|threads| {
        threads.spawn(move || {
            writer.write_all(text.as_bytes()).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        client.read_to_string(&mut response).unwrap();
    });
    response
}

fn read_greeting(client: &mut UnixStream) {
    client.read_exact(&mut [0]).unwrap();
}

#[test]
fn clients_reach_the_leader_with_their_scope() {
    let node = Node::with(&["a", "b", "refused", "../c"]);
    let _leader = node.lead();
    assert_eq!(exchange(node.connect("a"), " one"), "a one");
    let large = "x".repeat(3 << 20);
    assert!(exchange(node.connect("b"), &large) == format!("b{large}"));
    assert!(exchange(node.connect("refused"), "").starts_with("HTTP/1.1 503"));
    assert_eq!(node.agent.status().failed["../c"], "invalid scope name");
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode(node.directory.path()), mode(&node.socket("a"))),
        (0o700, 0o666)
    );
}

#[test]
fn clients_wait_for_the_next_leader() {
    let node = Node::with(&["a"]);
    let mut early = node.connect("a");
    let first = node.lead();
    read_greeting(&mut early);
    drop(first);
    assert_eq!(early.read(&mut [0]).unwrap(), 0);
    let between = node.connect("a");
    let _second = node.lead();
    assert_eq!(exchange(between, "!"), "a!");
}

#[test]
fn stalled_client_delays_no_other() {
    let node = Node::with(&["a", "b"]);
    let _leader = node.lead();
    let mut stalled = node.connect("a");
    stalled
        .set_write_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    // Small writes, each of which may become a frame.
    let written = (0..1 << 20)
        .take_while(|_| stalled.write_all(&[0; 16]).is_ok())
        .count();
    assert!(written < 1 << 20, "nothing limits the buffered data");
    assert_eq!(exchange(node.connect("b"), "!"), "b!");
    stalled.read_exact(&mut vec![0; written * 16]).unwrap();
}

#[test]
fn connections_are_limited_for_each_scope() {
    let node = Node::with(&["a", "b"]);
    let _leader = node.lead();
    let _open: Vec<_> = (0..MAX_CONNECTIONS).map(|_| node.connect("a")).collect();
    let mut response = String::new();
    node.connect("a").read_to_string(&mut response).unwrap();
    assert!(response.contains("too many connections"), "{response}");
    assert_eq!(exchange(node.connect("b"), "!"), "b!");
}

#[test]
fn removed_scope_loses_its_connections_but_not_its_directory() {
    let mut node = Node::with(&["a"]);
    let _leader = node.lead();
    let mut client = node.connect("a");
    read_greeting(&mut client);
    node.configure(&[]);
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    assert!(!node.socket("a").exists() && node.directory.path().join("a").is_dir());
}

#[test]
fn successor_keeps_the_socket_files() {
    let mut node = Node::with(&["a"]);
    let pinned = node.directory.path().join("a/pinned");
    std::fs::hard_link(node.socket("a"), &pinned).unwrap();
    let successor = open(node.directory.path(), node.agent.inheritance().unwrap());
    let mut predecessor = std::mem::replace(&mut node.agent, successor);
    predecessor.retire();
    predecessor.terminate();
    drop(predecessor);
    node.configure(&["a"]);
    let _leader = node.lead();
    assert_eq!(exchange(UnixStream::connect(pinned).unwrap(), "!"), "a!");
    assert_eq!(exchange(node.connect("a"), "!"), "a!");
}

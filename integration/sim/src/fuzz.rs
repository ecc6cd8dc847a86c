//! A simulated manager that accepts arbitrary bytes from a fuzzer.

use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use futures_util::future::LocalBoxFuture;
use http::Method;
use jiff::Timestamp;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::client::Client;
use crate::seed::{serving, start_time};
use crate::world::{World, WorldConfig};

/// The read and write timeout, long enough for any request that does not block.
const IO_TIMEOUT: Duration = Duration::from_millis(100);

/// The requests that give the cluster one object of each kind.
const OBJECTS: [(&str, &str); 7] = [
    ("/networks/create", r#"{"Name":"front"}"#),
    ("/volumes/create", r#"{"Name":"data"}"#),
    (
        "/containers/create?name=web",
        r#"{"Image":"busybox","Cmd":["sleep","9999"],"Labels":{"a":"b"}}"#,
    ),
    ("/containers/web/start", "null"),
    ("/swarm/init", "{}"),
    ("/secrets/create", r#"{"Name":"key","Data":"eA=="}"#),
    (
        "/services/create",
        r#"{"Name":"api","TaskTemplate":{"ContainerSpec":{"Image":"busybox","Args":["sleep","9999"]}}}"#,
    ),
];

/// A fuzz target: a manager with two engines. Requires the same runtime as [`run`](crate::run).
#[derive(Debug)]
pub struct FuzzTarget {
    client: Client,
    now: Timestamp,
    inputs: u64,
}

impl FuzzTarget {
    /// Starts a manager with the network `front`, the volume `data`, the container `web`, the secret `key` and the
    /// service `api`.
    pub fn start() -> LocalBoxFuture<'static, Result<Self, String>> {
        Box::pin(Self::start_cluster())
    }

    async fn start_cluster() -> Result<Self, String> {
        let _clock = clock::simulate(start_time(), 0);
        let world = World::new(WorldConfig {
            seed: 1,
            engines: 2,
            cpus: 4,
            managers: 1,
        });
        world.spawn(Arc::clone(&world).supervise());
        serving(&world).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let name = "client".to_owned();
        let client = Client { name, world };
        for (target, body) in OBJECTS {
            post(&client, target, body).await?;
        }
        Ok(Self {
            client,
            now: clock::now(),
            inputs: 0,
        })
    }

    /// Sends bytes on a new connection, reads briefly and disconnects. Fails if the manager panics or stops responding.
    pub fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(self.send_and_ping(bytes))
    }

    async fn send_and_ping(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.inputs += 1;
        let _clock = clock::simulate(self.now, self.inputs);
        let mut end = self.client.world.connect("fuzzer").ok_or("nobody serves")?;
        // The manager may hang up or stay silent.
        let _ = timeout(IO_TIMEOUT, end.write_all(bytes)).await;
        let _ = timeout(IO_TIMEOUT, end.read_to_end(&mut Vec::new())).await;
        drop(end);
        let response = self.client.send(Method::GET, "/_ping", Value::Null).await;
        self.now = clock::now();
        match self.client.world.panics().pop() {
            Some(panic) => Err(panic),
            None if response.is(200) => Ok(()),
            None => Err(response.summary()),
        }
    }
}

async fn post(client: &Client, target: &str, body: &str) -> Result<(), String> {
    let body = serde_json::from_str(body).map_err(|error| error.to_string())?;
    let response = client.send(Method::POST, target, body).await;
    let is_done = [200, 201, 204]
        .into_iter()
        .any(|status| response.is(status));
    is_done
        .then_some(())
        .ok_or_else(|| format!("{target}: {}", response.summary()))
}

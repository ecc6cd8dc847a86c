//! Three ends on loopback: a public node, a node that accepts no connections, and a manager.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::protocol::{PortId, ShortId};
use crate::runtime::spawn_detached;

struct Site {
    public: Arc<Relay>,
    hidden: Arc<Relay>,
    manager: Arc<Relay>,
    nodes: BTreeMap<String, Node>,
    task: TcpListener,
    _server: Task,
}

fn end(seed: u8, port: u16) -> Arc<Relay> {
    let relay = Relay::new(&[seed; 32]).unwrap();
    Arc::new(Relay { port, ..relay })
}

impl Site {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let public = end(1, port);
        let hidden = end(2, port);
        // Both have one address, as if the public node were the other one's router.
        let nodes = [("public", &public), ("hidden", &hidden)].map(|(name, relay)| {
            let address = "127.0.0.1".to_owned();
            let key = Some(relay.key());
            (name.to_owned(), Node { address, key })
        });
        let site = Self {
            public: Arc::clone(&public),
            hidden,
            manager: end(3, port),
            nodes: nodes.into(),
            task: TcpListener::bind("127.0.0.1:0").await.unwrap(),
            _server: Task::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    let relay = Arc::clone(&public);
                    spawn_detached(tracing::Span::none(), async move {
                        let _ = serve(&relay, client, std::future::pending()).await;
                    });
                }
            }),
        };
        site.configure(&site.public, "public");
        site.configure(&site.hidden, "hidden");
        site.manager.set_nodes(&site.nodes);
        site
    }

    fn configure(&self, relay: &Arc<Relay>, node: &str) {
        relay.set_served(node, &[], vec![self.manager.key()]);
        relay
            .tasks
            .send_replace([(self.task_on(node), None)].into());
        relay.set_nodes(&self.nodes);
    }

    fn task_on(&self, node: &str) -> Destination {
        Destination {
            node: node.to_owned(),
            container: ShortId([1; 8]),
            is_public: false,
            port: PortId::tcp(self.task.local_addr().unwrap().port()),
        }
    }

    /// Sends a request, half-closes, and reads the response.
    async fn exchange(&self, from: &Relay, to: Destination) -> io::Result<String> {
        let mut client = timeout(Duration::from_secs(60), from.connect(to))
            .await
            .unwrap()?
            .io;
        client.write_all(b"ping").await?;
        client.shutdown().await?;
        let mut task = self.task.accept().await?.0;
        let mut text = String::new();
        task.read_to_string(&mut text).await?;
        task.write_all(b" pong").await?;
        drop(task);
        client.read_to_string(&mut text).await?;
        Ok(text)
    }
}

#[tokio::test]
async fn connects_directly_in_reverse_and_through_a_peer() {
    let site = Site::start().await;
    for (from, to) in [
        (&site.manager, "public"),
        (&site.hidden, "public"),
        (&site.public, "hidden"),
        (&site.manager, "hidden"),
    ] {
        assert_eq!(
            site.exchange(from, site.task_on(to)).await.unwrap(),
            "ping pong"
        );
    }
}

#[tokio::test]
async fn only_managers_reach_a_port_that_is_not_listed() {
    let site = Site::start().await;
    let port = Destination {
        container: ShortId([2; 8]),
        is_public: true,
        ..site.task_on("public")
    };
    assert!(site.exchange(&site.hidden, port.clone()).await.is_err());
    assert_eq!(
        site.exchange(&site.manager, port).await.unwrap(),
        "ping pong"
    );
}

#[tokio::test]
async fn refuses_unknown_keys_withdrawn_keys_and_unknown_tasks() {
    let site = Site::start().await;
    let unknown = end(4, site.public.port);
    let task = site.task_on("public");
    unknown.set_nodes(&site.nodes);
    assert!(site.exchange(&unknown, task.clone()).await.is_err());
    let other = Destination {
        container: ShortId([2; 8]),
        ..task.clone()
    };
    assert!(site.exchange(&site.manager, other).await.is_err());
    assert!(site.exchange(&site.hidden, task.clone()).await.is_ok());
    site.public.set_nodes(&BTreeMap::new());
    assert!(site.exchange(&site.hidden, task).await.is_err());
}

#[tokio::test]
async fn refuses_a_server_with_another_key() {
    let site = Site::start().await;
    assert!(
        site.manager
            .dial(&site.manager.peer("hidden").unwrap())
            .await
            .is_err()
    );
    assert!(
        site.manager
            .dial(&site.manager.peer("public").unwrap())
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn a_node_serves_under_a_new_id_and_never_forwards_to_itself() {
    let mut site = Site::start().await;
    site.nodes
        .insert("added".to_owned(), site.nodes["public"].clone());
    site.configure(&site.public, "added");
    site.manager.set_nodes(&site.nodes);
    assert!(
        site.exchange(&site.manager, site.task_on("added"))
            .await
            .is_ok()
    );
    assert!(
        site.exchange(&site.manager, site.task_on("public"))
            .await
            .is_err()
    );
}

#[tokio::test]
async fn a_manager_reaches_a_published_port_behind_nat() {
    let site = Site::start().await;
    let port = Destination {
        container: ShortId([2; 8]),
        is_public: true,
        ..site.task_on("hidden")
    };
    site.hidden.set_forwarded([port.port].into());
    let response = site.exchange(&site.manager, port).await;
    assert_eq!(response.unwrap(), "ping pong");
}

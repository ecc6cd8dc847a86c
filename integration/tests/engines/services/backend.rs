//! Servers that run in the test process, on sockets in the network namespace of a container.
//!
//! No image of the lab has a server for UDP or gRPC, or one that misbehaves on request.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use integration::cluster::Cluster;
use integration::lab::{ClientNetwork, Host, Lab};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Runtime;

use crate::services::{container_of, runs};

/// The command of a container whose servers are a [`Backend`].
pub(crate) const IDLE: &str = "busybox sleep 900";

/// The servers of one container. They stop when this is dropped.
pub(crate) struct Backend<'lab> {
    pub(crate) host: &'lab Host,
    pub(crate) container: String,
    pub(crate) runtime: Runtime,
}

impl<'lab> Backend<'lab> {
    /// Waits for the only task of a service.
    pub(crate) fn of_service(lab: &'lab Lab, cluster: &Cluster, service: &str) -> Result<Self> {
        runs(cluster, service, "1/1")?;
        Self::of_container(lab, cluster, &container_of(cluster, service)?)
    }

    pub(crate) fn of_container(lab: &'lab Lab, cluster: &Cluster, container: &str) -> Result<Self> {
        Ok(Self {
            host: lab.host_named(&cluster.node_of(container)?)?,
            container: container.to_owned(),
            runtime: Runtime::new()?,
        })
    }

    /// Serves each connection to a TCP port.
    pub(crate) fn tcp<F: Future<Output: Send> + Send + 'static>(
        &self,
        port: u16,
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> Result<()> {
        let listener = self.inside(|| Ok(std::net::TcpListener::bind(("0.0.0.0", port))?))?;
        listener.set_nonblocking(true)?;
        let _context = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = serve(stream);
                tokio::spawn(async move { drop(serving.await) });
            }
        });
        Ok(())
    }

    /// Replies to each datagram at port 7 with `name` and the port that it came from.
    pub(crate) fn udp(&self, name: &'static str) -> Result<()> {
        let socket = self.inside(|| Ok(std::net::UdpSocket::bind("0.0.0.0:7")?))?;
        socket.set_nonblocking(true)?;
        let _context = self.runtime.enter();
        let socket = UdpSocket::from_std(socket)?;
        tokio::spawn(async move {
            while let Ok((_, from)) = socket.recv_from(&mut [0; 16]).await {
                let reply = format!("{name} {}", from.port());
                let _ = socket.send_to(reply.as_bytes(), from).await;
            }
        });
        Ok(())
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let network = ClientNetwork::of_container(self.host, &self.container)?;
        on_a_thread(|| network.enter().and_then(|()| work()))
    }
}

/// Runs `work` in the network namespace of a host. Sockets that it opens stay there.
pub(crate) fn on_host<T: Send>(host: &Host, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let network = File::open(format!("/proc/{}/ns/net", host.first_pid()?))?;
    on_a_thread(|| {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    })
}

fn on_a_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| scope.spawn(work).join()).map_err(|_| anyhow!("a thread panicked"))?
}

/// Serves one HTTP/1.1 request. The path selects the behaviour; by default the response has the request's headers and
/// the length of its body.
pub(crate) async fn http1(stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while stream.read_line(&mut request).await? > 2 {}
    let request = request.to_ascii_lowercase();
    let mut status = 200;
    let mut headers = String::new();
    let mut body = request.clone();
    match request.split(' ').nth(1).unwrap_or_default() {
        "/reject" => status = 413,
        "/slow" => tokio::time::sleep(Duration::from_secs(1)).await,
        "/headers" => headers.extend((0..500).map(|it| format!("Set-Cookie: c{it}=1\r\n"))),
        "/large" => body = "x".repeat(12 << 20),
        "/trailers" => {
            let response = "HTTP/1.1 200 OK\r\nConnection: close\r\nTrailer: Sum\r\nTransfer-Encoding: chunked\r\n\r\n\
                            1\r\nx\r\n0\r\nSum: 7\r\n\r\n";
            return Ok(stream.write_all(response.as_bytes()).await?);
        }
        path @ ("/stream" | "/upgrade") => {
            let status = if path == "/stream" { 200 } else { 101 };
            let response = format!(
                "HTTP/1.1 {status} OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nfirst"
            );
            stream.write_all(response.as_bytes()).await?;
            return Ok(stream.read_to_end(&mut Vec::new()).await.map(drop)?);
        }
        _ => {
            let mut lines = request.lines();
            let length = lines.find_map(|line| line.strip_prefix("content-length: "));
            let mut upload = vec![0; length.map_or(Ok(0), str::parse)?];
            body += &format!("received {}", stream.read_exact(&mut upload).await?);
        }
    }
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    Ok(stream.write_all(response.as_bytes()).await?)
}

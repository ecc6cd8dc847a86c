//! A real manager process against clients that are slow, huge, idle, or guess its token. Its engines are fakes, so this needs no root.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_model::admin_api::{JoinToken, MANAGERS};
use flotilla_peers::storage::data_dir::DataDir;
use flotilla_peers::{JoinError, JoinOptions};
use futures_util::future::try_join_all;
use integration::bench::{Client, Managed};
use integration::fake_engine::{Fleet, Pace, Spec, WITHOUT_DISK_CHECKS};
use integration::flotilla::Flotilla;
use integration::wait;
use integration::wire::{self, Wire};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PING: &[u8] = b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n";
/// A limit of open files that a test can reach.
const FEW_FILES: u64 = 512;

#[test]
fn ten_thousand_idle_connections_are_cheap_and_released() -> Result<()> {
    let mut victim = Victim::start()?;
    let files = victim.files()?;
    let memory = victim.memory()?;
    let mut idle = Vec::new();
    for _ in 0..5_000 {
        idle.extend([victim.connect()?, pinged(victim.connect()?)?]);
    }
    ensure!(victim.files()? > 10_000, "connections were closed");
    let each = victim.memory()?.saturating_sub(memory) / 10_000;
    println!("{each} bytes for each idle connection");
    ensure!(each < 64 << 10, "{each} bytes each");
    victim.works()?;
    pinged(idle.swap_remove(0))?;
    drop(idle);
    wait::until_true("closed files", WAIT_TIMEOUT, || {
        Ok(victim.files()? < files + 50)
    })
}

#[test]
fn only_clients_over_the_descriptor_limit_are_rejected() -> Result<()> {
    let mut victim = Victim::start()?;
    victim.limit_files()?;
    let idle = (0..2 * FEW_FILES).map(|_| victim.connect());
    let idle = idle.collect::<Result<Vec<_>>>()?;
    wait::until_true("a refusal", WAIT_TIMEOUT, || {
        let response = wire::call(&victim.tcp(), "GET", "/_ping", b"")?;
        Ok(response.status == 503 && response.message()?.contains("limit of open files"))
    })?;
    victim.works()?;
    drop(idle);
    wait::until_true("room", WAIT_TIMEOUT, || {
        Ok(pinged(victim.connect()?).is_ok())
    })
}

#[test]
fn unauthenticated_connections_do_not_lock_out_clients() -> Result<()> {
    let mut victim = Victim::start()?;
    victim.limit_files()?;
    let token = victim.token()?;
    let unauthenticated_clients = (0..2 * FEW_FILES).map(|_| victim.unauthenticated_client());
    let unauthenticated_clients = unauthenticated_clients.collect::<Result<Vec<_>>>()?;
    // Connections that the manager has not accepted yet would be newer than the legitimate one and would evict it.
    wait::until_true(
        "a manager that has accepted all connections",
        WAIT_TIMEOUT,
        || {
            let open = unauthenticated_clients
                .iter()
                .filter(|unauthenticated_client| is_open(unauthenticated_client));
            Ok(open.count() as u64 <= FEW_FILES / 8)
        },
    )?;
    block_on(victim.join(&token))??;
    pinged(victim.connect()?)?;
    let log = victim.managed.manager.log();
    ensure!(!log.contains("could not be accepted"), "{log}");
    victim.works()
}

fn is_open(stream: &TcpStream) -> bool {
    let waiting = stream.set_nonblocking(true);
    let read = waiting.and_then(|()| stream.peek(&mut [0]));
    read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn a_slow_handshake_times_out() -> Result<()> {
    let mut victim = Victim::start()?;
    let mut unauthenticated_client = victim.unauthenticated_client()?;
    unauthenticated_client.set_read_timeout(Some(Duration::from_millis(200)))?;
    wait::until_true("the end of the connection", WAIT_TIMEOUT, || {
        let read = unauthenticated_client
            .write(&[1])
            .and_then(|_| unauthenticated_client.read(&mut [0]));
        Ok(!read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    })?;
    victim.has_logged("TLS handshake timed out")?;
    victim.works()
}

#[test]
fn token_guessing_fails_and_does_not_block_joins() -> Result<()> {
    let mut victim = Victim::start()?;
    let token = victim.token()?;
    let guesses = try_join_all((0..200).map(|number| victim.guess(&token, number)));
    let honest = async {
        // Give the guessing clients a head start.
        tokio::time::sleep(Duration::from_millis(500)).await;
        victim.join(&token).await
    };
    block_on(async { tokio::try_join!(guesses, honest) })??;
    let (_, secret) = token.rsplit_once('-').context("no secret")?;
    ensure!(!victim.managed.manager.log().contains(secret));
    victim.works()
}

#[test]
fn unfinished_headers_time_out() -> Result<()> {
    let mut victim = Victim::start()?;
    let memory = victim.memory()?;
    for (begin, chunk) in [
        ("GET /", "x"),
        ("POST /", "x"),
        ("GET /_ping HTTP/1.1\r\nX: ", "x"),
        ("POST /containers/web/attach HTTP/1.1\r\n", "X: x\r\n"),
    ] {
        let mut client = victim.connect()?;
        client.write_all(begin.as_bytes())?;
        let chunk = chunk.repeat((1 << 20) / chunk.len());
        let cut = (0..8).find_map(|_| client.write_all(chunk.as_bytes()).err());
        let cut = cut.with_context(|| format!("8 MiB were taken after {begin}"))?;
        ensure!(cut.kind() != ErrorKind::WouldBlock, "{begin} hangs");
    }
    victim.has_grown_less(memory, 32 << 20)?;
    victim.works()
}

#[test]
fn a_slow_writer_is_served_and_blocks_no_others() -> Result<()> {
    let mut victim = Victim::start()?;
    let request = b"POST /volumes/create HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    let slow = (0..50).map(|_| Wire::open(&victim.tcp()));
    let mut slow = slow.collect::<Result<Vec<_>>>()?;
    for byte in request.chunks(1) {
        slow.iter_mut().try_for_each(|wire| wire.send(byte))?;
        victim.client.get("/_ping", 200)?;
    }
    for wire in &mut slow {
        let response = wire.answer(false)?;
        ensure!(response.status == 201, "{response:?}");
    }
    victim.works()
}

#[test]
fn nothing_piles_up_for_clients_that_do_not_read() -> Result<()> {
    let mut victim = Victim::start()?;
    let memory = victim.memory()?;
    let id = victim.managed.fleet.engines()[0].ids().remove(0);
    let logs = format!("GET /containers/{id}/logs?stdout=1 HTTP/1.1\r\nHost: docker\r\n\r\n");
    let mut deaf = Vec::new();
    for _ in 0..10 {
        let mut wire = Wire::open(&victim.tcp())?;
        wire.send(logs.as_bytes())?;
        ensure!(wire.head()?.status == 200);
        deaf.push(wire);
    }
    // In the same time, each of the other clients could have received as much.
    let read = victim
        .client
        .drain(&format!("/containers/{id}/logs?stdout=1"))?;
    ensure!(read >= 100 << 20, "{read} bytes");
    victim.has_grown_less(memory, 64 << 20)?;
    victim.works()
}

/// A manager with two engines and a TLS port, and a client that connected before the attack.
struct Victim {
    client: Client,
    managed: Managed,
    tls: String,
    /// The tests share this process's open files.
    _alone: MutexGuard<'static, ()>,
}

impl Victim {
    fn start() -> Result<Self> {
        static ALONE: Mutex<()> = Mutex::new(());
        let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        allow_files()?;
        let port = TcpListener::bind("0.0.0.0:0")?.local_addr()?.port();
        let stream = Pace {
            bytes: 128 << 20,
            bytes_per_second: 1 << 30,
        };
        let spec = Spec {
            stream,
            ..Spec::sized(2, 1)
        };
        let fleet = Fleet::start(&spec)?;
        let manager = Flotilla::start(
            fleet.endpoints(),
            &[
                "--listen",
                &format!("tcp://0.0.0.0:{port}"),
                WITHOUT_DISK_CHECKS,
            ],
        )?;
        let managed = Managed { manager, fleet };
        let mut victim = Self {
            client: managed.client()?,
            managed,
            tls: format!("127.0.0.1:{port}"),
            _alone,
        };
        wait::until_true("a manager that works", WAIT_TIMEOUT, || {
            victim.works().map(|()| true)
        })?;
        Ok(victim)
    }

    /// Fails unless the manager can run a container and has never panicked or run out of file descriptors.
    fn works(&mut self) -> Result<()> {
        let body = br#"{"Image":"busybox","Cmd":["sleep","600"]}"#;
        let created = self
            .client
            .request("POST", "/containers/create", body, 201)?;
        let created: serde_json::Value = serde_json::from_slice(created)?;
        let id = created["Id"].as_str().context("no id")?;
        self.client
            .request("POST", &format!("/containers/{id}/start"), b"", 204)?;
        let log = self.managed.manager.log();
        let is_bad =
            |line: &&str| line.contains("panicked") || line.contains("Too many open files");
        log.lines()
            .find(is_bad)
            .map_or(Ok(()), |line| bail!("{line}"))
    }

    fn tcp(&self) -> String {
        self.managed.manager.tcp()
    }

    fn connect(&self) -> Result<UnixStream> {
        let stream =
            UnixStream::connect(self.managed.manager.unix().trim_start_matches("unix://"))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(stream)
    }

    /// Opens a connection that announces a long first TLS message.
    fn unauthenticated_client(&self) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(&self.tls)?;
        stream.write_all(&[22, 3, 1, 0x3f, 0xff])?;
        Ok(stream)
    }

    fn token(&mut self) -> Result<String> {
        let path = format!("{MANAGERS}/token");
        let response = self
            .client
            .request("POST", &path, br#"{"Rotate":false}"#, 200)?;
        Ok(serde_json::from_slice::<JoinToken>(response)?.token)
    }

    /// Requests the cluster key as a joining manager does.
    async fn join(&self, token: &str) -> Result<()> {
        let data = tempfile::tempdir()?;
        let invitation = JoinOptions {
            address: self.tls.clone(),
            token: token.parse()?,
            force: true,
        };
        // Any open port can serve as the joining manager's address.
        flotilla_peers::prepare(&DataDir::lock(data.path())?, &invitation, &self.tls).await?;
        ensure!(data.path().join("seal-key").exists(), "no key");
        Ok(())
    }

    /// Tries the real token with a wrong secret. Fails unless it is rejected.
    async fn guess(&self, token: &str, secret: u32) -> Result<()> {
        let (issuer, _) = token.rsplit_once('-').context("no secret")?;
        let refused = self.join(&format!("{issuer}-{secret:032x}")).await;
        match refused.err().context("a guess was taken")?.downcast()? {
            JoinError::Refused(why) if why.contains("token is wrong") => Ok(()),
            other => Err(other.into()),
        }
    }

    fn has_logged(&self, text: &str) -> Result<()> {
        wait::until_true(text, WAIT_TIMEOUT, || {
            Ok(self.managed.manager.log().contains(text))
        })
    }

    fn has_grown_less(&self, before: u64, most: u64) -> Result<()> {
        let grown = self.managed.usage()?.peak_bytes.saturating_sub(before);
        println!("grown by {grown} bytes");
        ensure!(grown < most, "grown by {grown} bytes");
        Ok(())
    }

    fn memory(&self) -> Result<u64> {
        Ok(self.managed.usage()?.resident_bytes)
    }

    fn files(&self) -> Result<usize> {
        Ok(fs::read_dir(format!("/proc/{}/fd", self.pid()?))?.count())
    }

    fn limit_files(&self) -> Result<()> {
        let pid = Pid::from_raw(self.pid()?.try_into()?);
        prlimit(pid, Resource::Nofile, limit(FEW_FILES))?;
        Ok(())
    }

    fn pid(&self) -> Result<u32> {
        self.managed.manager.pid().context("the manager has ended")
    }
}

fn pinged(mut stream: UnixStream) -> Result<UnixStream> {
    stream.write_all(PING)?;
    let mut response = [0; 1024];
    let read = stream.read(&mut response)?;
    let response = String::from_utf8_lossy(&response[..read]);
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(stream)
}

/// Lets this process, and so the manager, open enough files for 10,000 clients.
fn allow_files() -> Result<()> {
    let most = getrlimit(Resource::Nofile).maximum.unwrap_or_default();
    setrlimit(Resource::Nofile, limit(most.max(16_384))).context("this needs `ulimit -Hn 16384`")
}

fn limit(files: u64) -> Rlimit {
    Rlimit {
        current: Some(files),
        maximum: Some(files),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    Ok(runtime?.block_on(work))
}

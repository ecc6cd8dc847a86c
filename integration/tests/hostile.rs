//! A real manager process against clients that are slow, huge, idle, or guess its token. Its engines are fakes, so this needs no root.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_model::admin_api::{JoinToken, MANAGERS};
use flotilla_peers::storage::data_dir::Folder;
use flotilla_peers::{Invitation, JoinError};
use futures_util::future::try_join_all;
use integration::bench::{Client, Managed};
use integration::fake_engine::{Fleet, Pace, Spec};
use integration::flotilla::Flotilla;
use integration::wait;
use integration::wire::{self, Wire};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

const SOON: Duration = Duration::from_secs(60);
const PING: &[u8] = b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n";
/// A limit of open files that a test can reach.
const FEW_FILES: u64 = 512;

#[test]
fn ten_thousand_idle_connections_cost_little_and_are_given_back() -> Result<()> {
    let mut victim = Victim::start()?;
    let (files, memory) = (victim.files()?, victim.memory()?);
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
    wait::until_true("closed files", SOON, || Ok(victim.files()? < files + 50))
}

#[test]
fn more_clients_than_files_are_told_so_and_the_others_go_on() -> Result<()> {
    let mut victim = Victim::start()?;
    victim.limit_files()?;
    let idle = (0..2 * FEW_FILES).map(|_| victim.connect());
    let idle = idle.collect::<Result<Vec<_>>>()?;
    wait::until_true("a refusal", SOON, || {
        let answer = wire::ask(&victim.tcp(), "GET", "/_ping", b"")?;
        Ok(answer.status == 503 && answer.message()?.contains("limit of open files"))
    })?;
    victim.works()?;
    drop(idle);
    wait::until_true("room", SOON, || Ok(pinged(victim.connect()?).is_ok()))
}

#[test]
fn more_strangers_than_files_keep_nobody_out() -> Result<()> {
    let mut victim = Victim::start()?;
    victim.limit_files()?;
    let token = victim.token()?;
    let strangers = (0..2 * FEW_FILES).map(|_| victim.stranger());
    let strangers = strangers.collect::<Result<Vec<_>>>()?;
    // Those that the manager has not accepted yet would be newer than the honest one, and push it out.
    wait::until_true("a manager that has met all strangers", SOON, || {
        let open = strangers.iter().filter(|stranger| is_open(stranger));
        Ok(open.count() as u64 <= FEW_FILES / 8)
    })?;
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
fn a_handshake_that_trickles_is_cut_off() -> Result<()> {
    let mut victim = Victim::start()?;
    let mut stranger = victim.stranger()?;
    stranger.set_read_timeout(Some(Duration::from_millis(200)))?;
    wait::until_true("the end of the connection", SOON, || {
        let read = stranger.write(&[1]).and_then(|_| stranger.read(&mut [0]));
        Ok(!read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    })?;
    victim.has_logged("its handshake did not end")?;
    victim.works()
}

#[test]
fn guessers_of_the_token_get_nothing_and_keep_nobody_from_joining() -> Result<()> {
    let mut victim = Victim::start()?;
    let token = victim.token()?;
    let guesses = try_join_all((0..200).map(|number| victim.guess(&token, number)));
    let honest = async {
        // The guessers come first.
        tokio::time::sleep(Duration::from_millis(500)).await;
        victim.join(&token).await
    };
    block_on(async { tokio::try_join!(guesses, honest) })??;
    let (_, secret) = token.rsplit_once('-').context("no secret")?;
    ensure!(!victim.managed.manager.log().contains(secret));
    victim.works()
}

#[test]
fn heads_that_never_end_are_cut_off() -> Result<()> {
    let mut victim = Victim::start()?;
    let memory = victim.memory()?;
    for (begin, piece) in [
        ("GET /", "x"),
        ("POST /", "x"),
        ("GET /_ping HTTP/1.1\r\nX: ", "x"),
        ("POST /containers/web/attach HTTP/1.1\r\n", "X: x\r\n"),
    ] {
        let mut client = victim.connect()?;
        client.write_all(begin.as_bytes())?;
        let piece = piece.repeat((1 << 20) / piece.len());
        let cut = (0..8).find_map(|_| client.write_all(piece.as_bytes()).err());
        let cut = cut.with_context(|| format!("8 MiB were taken after {begin}"))?;
        ensure!(cut.kind() != ErrorKind::WouldBlock, "{begin} hangs");
    }
    victim.has_grown_less(memory, 32 << 20)?;
    victim.works()
}

#[test]
fn a_client_that_writes_byte_by_byte_is_answered_and_holds_nobody_up() -> Result<()> {
    let mut victim = Victim::start()?;
    let request = b"POST /volumes/create HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    let slow = (0..50).map(|_| Wire::open(&victim.tcp()));
    let mut slow = slow.collect::<Result<Vec<_>>>()?;
    for byte in request.chunks(1) {
        slow.iter_mut().try_for_each(|wire| wire.send(byte))?;
        victim.client.get("/_ping", 200)?;
    }
    for wire in &mut slow {
        let answer = wire.answer(false)?;
        ensure!(answer.status == 201, "{answer:?}");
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
    // Meanwhile each of the others could have got as much.
    let read = victim
        .client
        .drain(&format!("/containers/{id}/logs?stdout=1"))?;
    ensure!(read >= 100 << 20, "{read} bytes");
    victim.has_grown_less(memory, 64 << 20)?;
    victim.works()
}

/// A manager with two engines and a port for TLS, and a client that came before the attack.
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
            &["--listen", &format!("tcp://0.0.0.0:{port}")],
        )?;
        let managed = Managed { manager, fleet };
        let mut victim = Self {
            client: managed.client()?,
            managed,
            tls: format!("127.0.0.1:{port}"),
            _alone,
        };
        wait::until_true("a manager that works", SOON, || {
            victim.works().map(|()| true)
        })?;
        Ok(victim)
    }

    /// Fails unless the manager runs a container, and has never panicked or lacked a file.
    fn works(&mut self) -> Result<()> {
        let body = br#"{"Image":"busybox","Cmd":["sleep","600"]}"#;
        let made = self
            .client
            .request("POST", "/containers/create", body, 201)?;
        let made: serde_json::Value = serde_json::from_slice(made)?;
        let id = made["Id"].as_str().context("no id")?;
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
        stream.set_read_timeout(Some(SOON))?;
        stream.set_write_timeout(Some(SOON))?;
        Ok(stream)
    }

    /// A connection that has announced a long first message of TLS.
    fn stranger(&self) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(&self.tls)?;
        stream.write_all(&[22, 3, 1, 0x3f, 0xff])?;
        Ok(stream)
    }

    fn token(&mut self) -> Result<String> {
        let path = format!("{MANAGERS}/token");
        let answer = self
            .client
            .request("POST", &path, br#"{"Rotate":false}"#, 200)?;
        Ok(serde_json::from_slice::<JoinToken>(answer)?.token)
    }

    /// Asks for the cluster's key as a new manager does.
    async fn join(&self, token: &str) -> Result<()> {
        let data = tempfile::tempdir()?;
        let invitation = Invitation {
            address: self.tls.clone(),
            token: token.parse()?,
            force: true,
        };
        // Any open port will do as its own.
        flotilla_peers::prepare(&Folder::lock(data.path())?, &invitation, &self.tls).await?;
        ensure!(data.path().join("seal-key").exists(), "no key");
        Ok(())
    }

    /// Tries the true token with another secret. Fails unless that is refused.
    async fn guess(&self, token: &str, secret: u32) -> Result<()> {
        let (issuer, _) = token.rsplit_once('-').context("no secret")?;
        let refused = self.join(&format!("{issuer}-{secret:032x}")).await;
        match refused.err().context("a guess was taken")?.downcast()? {
            JoinError::Refused(why) if why.contains("token is wrong") => Ok(()),
            other => Err(other.into()),
        }
    }

    fn has_logged(&self, text: &str) -> Result<()> {
        wait::until_true(text, SOON, || Ok(self.managed.manager.log().contains(text)))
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
    let mut answer = [0; 1024];
    let read = stream.read(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer[..read]);
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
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

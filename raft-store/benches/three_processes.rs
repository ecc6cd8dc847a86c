//! Measures the commit throughput of three members, each a process with its own log file, connected over TCP. Run
//! `cargo bench -p raft-store --bench three_processes` with `TMPDIR` on the disk to measure.
//!
//! This process is the leader and runs the clients. The followers are its children.
//!
//! **Invariant**: a child exits when its connection to this process closes, so none is ever orphaned.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_store::{
    Change, ClusterId, DurableDisk, FRAME_BYTES, Identity, Machine, MemberId, Message, Options,
    RestoreError, Store,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

const CLUSTER: ClusterId = ClusterId([5; 16]);
const LEADER: u8 = 1;
const FOLLOWERS: [u8; 2] = [2, 3];
const CALLERS: usize = 64;
const COMMAND_BYTES: usize = 1000;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(2);
/// The required throughput of three members, in commands per second.
const MIN_THROUGHPUT: f64 = 5000.0;
/// The timeout for the whole benchmark.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The first argument of a child.
const FOLLOWER: &str = "--follower";
/// Queue and buffer sizes match those of the links between managers.
const QUEUE: usize = 1024;
const BATCH: usize = 64;
const BUFFER_BYTES: usize = 64 << 10;

#[expect(clippy::disallowed_methods, reason = "a bench reads the clock")]
fn now() -> Instant {
    Instant::now()
}

const fn identity(number: u8) -> Identity {
    Identity {
        cluster: CLUSTER,
        member: MemberId([number; 16]),
    }
}

/// Counts the commands.
#[derive(Default)]
struct Count(u64);

impl Machine for Count {
    type View = u64;

    fn apply(&mut self, _: u64, _: &[u8]) -> Bytes {
        self.0 += 1;
        Bytes::new()
    }

    fn view(&self) -> u64 {
        self.0
    }

    fn snapshot(view: &u64) -> Bytes {
        Bytes::copy_from_slice(&view.to_le_bytes())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let (count, _) = snapshot.split_first_chunk().expect("a count");
        self.0 = u64::from_le_bytes(*count);
        Ok(())
    }
}

/// Relays messages in both directions until the connection closes.
async fn relay(
    stream: TcpStream,
    store: Store<Count>,
    mut outgoing: mpsc::Receiver<Message>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, writer) = stream.into_split();
    let receive = async {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        while let Some(message) = Message::read(&mut reader, FRAME_BYTES).await? {
            let delivered = store.deliver(message).await;
            delivered.map_err(|ended| io::Error::other(ended.to_string()))?;
        }
        Ok(())
    };
    let send = async {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
        while let Some(first) = outgoing.recv().await {
            first.write(&mut writer).await?;
            for _ in 1..BATCH {
                let Ok(next) = outgoing.try_recv() else {
                    break;
                };
                next.write(&mut writer).await?;
            }
            writer.flush().await?;
        }
        Ok(())
    };
    tokio::select! {
        received = receive => received,
        sent = send => sent,
    }
}

/// Runs a follower in a child process.
async fn run_follower(number: u8, address: &str, directory: &Path) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_u8(number).await?;
    let disk = DurableDisk::create_joining(directory, identity(number));
    let disk = disk.map_err(io::Error::other)?;
    let (outbox, outgoing) = mpsc::channel(QUEUE);
    let leader = identity(LEADER).member;
    let transport =
        move |message: Message| message.to == leader && outbox.try_send(message).is_ok();
    let member = identity(number).member;
    let store = Store::open_with(member, Count::default(), disk, transport, Options::new(now))?;
    relay(stream, store, outgoing).await
}

/// A child process, which is killed when this is dropped.
struct Follower(Child);

impl Follower {
    fn start(number: u8, address: &str, directory: &Path) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([FOLLOWER, &number.to_string(), address]);
        command.arg(directory);
        command.spawn().map(Self)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a three-process cluster with this process as the leader.
async fn start_cluster(
    directory: &Path,
) -> io::Result<(Store<Count>, JoinSet<io::Result<()>>, Vec<Follower>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let mut outboxes = BTreeMap::new();
    let mut followers = Vec::new();
    let mut connections = Vec::new();
    for number in FOLLOWERS {
        let directory = directory.join(number.to_string());
        std::fs::create_dir(&directory)?;
        followers.push(Follower::start(number, &address, &directory)?);
        let (mut stream, _) = listener.accept().await?;
        let number = stream.read_u8().await?;
        let (outbox, outgoing) = mpsc::channel(QUEUE);
        outboxes.insert(identity(number).member, outbox);
        connections.push((stream, outgoing));
    }
    let transport = move |message: Message| {
        let outbox: Option<&mpsc::Sender<_>> = outboxes.get(&message.to);
        outbox.is_some_and(|outbox| outbox.try_send(message).is_ok())
    };
    let store = open(directory, transport)?;
    let mut links = JoinSet::new();
    for (stream, outgoing) in connections {
        links.spawn(relay(stream, store.clone(), outgoing));
    }
    let members = FOLLOWERS.map(|number| identity(number).member);
    let context = Bytes::new();
    let add = members.map(|member| Change::Add {
        member,
        context: context.clone(),
    });
    let changed = store.change(add.into(), now() + TIMEOUT).await;
    changed.map_err(io::Error::other)?;
    // Promotion is rejected until the leader has seen the learners replicate.
    while store
        .change(members.map(Change::Promote).into(), now() + TIMEOUT)
        .await
        .is_err()
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok((store, links, followers))
}

fn open(directory: &Path, transport: impl raft_store::Transport) -> io::Result<Store<Count>> {
    let disk = DurableDisk::create(directory, identity(LEADER)).map_err(io::Error::other)?;
    let member = identity(LEADER).member;
    Store::open_with(member, Count::default(), disk, transport, Options::new(now))
}

/// Proposes commands for one round and returns the throughput per second.
async fn propose(store: &Store<Count>) -> io::Result<f64> {
    let command = Bytes::from(vec![7; COMMAND_BYTES]);
    let started = now();
    let mut callers = JoinSet::new();
    for _ in 0..CALLERS {
        let store = store.clone();
        let command = command.clone();
        callers.spawn(async move {
            let mut count = 0;
            while started.elapsed() < ROUND {
                let proposed = store.propose([0; 16], command.clone(), now() + TIMEOUT);
                proposed.await.map_err(io::Error::other)?;
                count += 1;
            }
            io::Result::Ok(count)
        });
    }
    let mut count = 0;
    while let Some(caller) = callers.join_next().await {
        count += caller??;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

async fn run_leader() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let one = directory.path().join("one");
    let three = directory.path().join("three");
    std::fs::create_dir(&one)?;
    std::fs::create_dir(&three)?;
    let single = open(&one, raft_store::NoTransport)?;
    let (replicated, _links, _followers) = start_cluster(&three).await?;
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (store, rates) in [&single, &replicated].into_iter().zip(&mut rates) {
            rates.push(propose(store).await?);
        }
    }
    let [single, replicated] = rates.map(|mut rates| {
        rates.sort_unstable_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    println!("{CALLERS} callers, 1 kB: {replicated:.0}/s by three members, {single:.0}/s by one");
    if replicated < MIN_THROUGHPUT {
        return Err(io::Error::other(format!("fewer than {MIN_THROUGHPUT}/s")));
    }
    Ok(())
}

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    let arguments: Vec<_> = std::env::args().collect();
    let ended = runtime.block_on(async {
        if let [_, follower, number, address, directory] = &arguments[..]
            && follower == FOLLOWER
        {
            let number = number.parse().map_err(io::Error::other)?;
            return run_follower(number, address, Path::new(directory)).await;
        }
        timeout(TIMEOUT, run_leader()).await?
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

//! Fake engines in this process, for tests with more engines and containers than a machine can run.
//!
//! They are the simulation's engines (`fake_engine`), served on real sockets. They support the part of the Engine API
//! that a manager uses, with the responses of a real engine 28.5.2. The suite `fake_engine` compares them with one.
//!
//! **Invariant**: a fleet stops with its owner: its runtime, its sockets and its followers are dropped with it.

mod control;
mod paced;
mod pull;
mod requests;
mod serve;
mod socket;
mod stats;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api_compat::protocol::route::Operation;
use rustix::process::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub use fake_engine::Engine;
pub use paced::Pace;
pub use requests::Requests;
pub use socket::{Condition, Transport};

use fake_engine::Identity;

use serve::{ServedEngine, Shared};
use socket::Address;

/// The flag for a manager of fake engines. They execute no program, so a disk check would never end.
pub const WITHOUT_DISK_CHECKS: &str = "--disk-check-interval=off";

/// The specification of a fleet.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// Number of engines.
    pub engines: usize,
    /// Number of running containers that each has at first.
    pub containers: usize,
    /// True if these have the labels of compose projects: five containers each for `p0`, `p1`, …
    pub labelled: bool,
    /// The kind of sockets.
    pub transport: Transport,
    /// Duration of a create, and of a start.
    pub create_and_start: (Duration, Duration),
    /// The data that logs, attach and archive streams send.
    pub stream: Pace,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            engines: 1,
            containers: 0,
            labelled: false,
            transport: Transport::Unix,
            create_and_start: (Duration::ZERO, Duration::ZERO),
            stream: Pace {
                bytes: 1 << 20,
                bytes_per_second: 200_000_000,
            },
        }
    }
}

impl Spec {
    /// Returns a fleet with this many engines, each with this many containers.
    #[must_use]
    pub fn sized(engines: usize, containers: usize) -> Self {
        Self {
            engines,
            containers,
            ..Self::default()
        }
    }
}

/// Capacity of each engine, high enough never to run out.
const CPUS: u64 = 4096;
const MEMORY_BYTES: u64 = 16 << 40;
/// Number of threads of a fleet. A real fleet has at least as many.
const THREADS: usize = 2;

/// Running fake engines.
#[derive(Debug)]
pub struct Fleet {
    engines: Vec<Arc<Engine>>,
    endpoints: Vec<String>,
    behind: Vec<Arc<ServedEngine>>,
    shared: Arc<Shared>,
    runtime: Option<Runtime>,
    dir: TempDir,
}

impl Fleet {
    /// Starts the engines.
    pub fn start(spec: &Spec) -> Result<Self> {
        allow_descriptors()?;
        let dir = tempfile::Builder::new().prefix("fake-engines").tempdir();
        let mut fleet = Self {
            engines: Vec::new(),
            endpoints: Vec::new(),
            behind: Vec::new(),
            shared: Arc::new(Shared::new(spec)),
            runtime: Some(runtime()?),
            dir: dir.context("no directory for sockets")?,
        };
        for number in 0..spec.engines {
            let added = fleet.add(spec, number);
            added.with_context(|| format!("engine {number} cannot listen"))?;
        }
        Ok(fleet)
    }

    fn add(&mut self, spec: &Spec, number: usize) -> Result<()> {
        let engine = Engine::new(identity(number), spec.containers, spec.labelled);
        let engine = Arc::new(engine);
        let behind = ServedEngine::new(Arc::clone(&engine), Arc::clone(&self.shared));
        let mut address = Address::new(spec.transport, self.dir.path(), number);
        let listener = self.runtime().block_on(address.bind())?;
        self.endpoints.push(address.to_string());
        let serving = socket::serve(listener, address, Arc::clone(&behind));
        self.runtime().spawn(serving);
        self.engines.push(engine);
        self.behind.push(behind);
        Ok(())
    }

    fn runtime(&self) -> &Runtime {
        let runtime = self.runtime.as_ref();
        runtime.expect("only a dropped fleet has no runtime")
    }

    /// Returns the engines, in the order of their endpoints.
    #[must_use]
    pub fn engines(&self) -> &[Arc<Engine>] {
        &self.engines
    }

    /// Returns the engines' endpoints.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the engines as a manager's `--engine` takes them: `NAME=ENDPOINT`.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let all = self.engines.iter().zip(&self.endpoints);
        all.map(|(engine, endpoint)| format!("{}={endpoint}", engine.name()))
            .collect()
    }

    /// Injects or clears an engine fault. The engine keeps its containers.
    pub fn set(&self, index: usize, condition: Condition) {
        self.behind[index].condition.send_replace(condition);
    }

    /// Changes the duration of a create, and of a start.
    pub fn set_create_and_start(&self, durations: (Duration, Duration)) {
        self.shared.set_create_and_start(durations);
    }

    /// Opens a port through which other programs inject faults and count requests. Returns its URL.
    pub fn open_control_port(&self) -> Result<String> {
        let behind = self.behind.clone();
        let shared = Arc::clone(&self.shared);
        self.runtime().block_on(control::open(behind, shared))
    }

    /// Returns the requests to all engines so far, by route.
    #[must_use]
    pub fn by_route(&self) -> Requests {
        self.shared.requests.read()
    }

    /// Returns the number of containers inspected so far.
    #[must_use]
    pub fn inspects(&self) -> u64 {
        self.by_route().of(Operation::ContainerInspect)
    }

    /// Returns the number of other requests so far, without pings and event streams.
    #[must_use]
    pub fn requests(&self) -> u64 {
        let requests = self.by_route();
        requests.work() - requests.of(Operation::ContainerInspect)
    }

    /// Returns the number of images pulled so far, and the maximum at the same time.
    #[must_use]
    pub fn pulls(&self) -> (u64, u64) {
        self.shared.pulls.counts()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn identity(number: usize) -> Identity {
    Identity {
        number: number as u64,
        name: format!("n{number}"),
        cpus: CPUS,
        memory_bytes: MEMORY_BYTES,
        gpus: 0,
    }
}

fn runtime() -> Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("fake-engines")
        .enable_all()
        .build()
        .context("no runtime")
}

/// Raises the limit of open files, usually 1,024. Each manager keeps three connections to each engine.
pub fn allow_descriptors() -> Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    setrlimit(Resource::Nofile, limits).context("the limit of open files cannot be raised")
}

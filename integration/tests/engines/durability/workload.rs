//! Writes numbered rows to a database, and records them in a ledger outside all hosts.
//!
//! The database's container connects its SQL client to the test. So every copy that runs gets rows to write, on any host
//! and whatever the cluster reports, and a second writer cannot hide.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail};
use integration::client::Docker;
use integration::lab::Lab;
use integration::ledger::Ledger;
use integration::wait;

use super::databases::Database;

/// Timeout for any recovery, on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The line that follows the output of each request.
const END: &str = "end of output";
/// Parts of the errors that report damage. Any other error only ends its session.
const DAMAGE: [&str; 5] = [
    "corrupt",
    "malformed",
    "invalid page",
    "checksum",
    "not a database",
];

/// The clients of one database.
pub(crate) struct Workload {
    pub(super) database: &'static Database,
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) ledger: Ledger,
    /// The first broken guarantee.
    violation: Option<String>,
    /// Why the last session ended.
    last_error: String,
    /// The session that should end, so that the next one checks the database.
    retiring: Option<usize>,
    has_schema: bool,
    has_ended: bool,
    connections: Vec<Arc<TcpStream>>,
}

impl Workload {
    /// Listens for the database's containers.
    pub(crate) fn start(lab: &Lab, database: &'static Database) -> Result<Self> {
        let listener = TcpListener::bind((lab.gateway(), 0))?;
        let workload = Self {
            database,
            address: listener.local_addr()?,
            state: Arc::default(),
        };
        let hosts = Vec::from_iter(lab.hosts().iter().map(|it| (it.ip(), it.name().to_owned())));
        let state = Arc::clone(&workload.state);
        thread::spawn(move || {
            while let Ok((stream, peer)) = listener.accept()
                && !lock(&state).has_ended
            {
                let host = hosts.iter().find(|(ip, _)| peer.ip() == *ip);
                let session = Session {
                    database,
                    host: host.map_or_else(|| peer.to_string(), |(_, name)| name.clone()),
                    stream: Arc::new(stream),
                    state: Arc::clone(&state),
                };
                thread::spawn(|| session.run());
            }
        });
        Ok(workload)
    }

    /// Starts the database's container.
    pub(crate) fn run(&self, docker: &Docker) -> Result<()> {
        let Database {
            name,
            image,
            directory,
            server,
            client,
            ..
        } = self.database;
        let ip = self.address.ip();
        let port = self.address.port();
        let script = format!(
            "({server}) & while kill -0 $!; do nc {ip} {port} -e sh -c 'exec {client} 2>&1'; sleep 0.3; done; exit 1"
        );
        let line = format!(
            "run -d --name {name} --restart always --stop-signal KILL -v {name}:{directory} {image} sh -c"
        );
        let arguments = Vec::from_iter(line.split(' ').chain([&*script]));
        docker.run(&arguments)?.ok().map(drop)
    }

    /// Waits until a new session has checked the database and written a row. Fails if any guarantee was ever broken.
    pub(crate) fn audit(&self) -> Result<()> {
        let name = self.database.name;
        let sessions = {
            let mut state = self.state();
            state.retiring = state.ledger.sessions().checked_sub(1);
            state.ledger.sessions()
        };
        let written = wait::until_true(&format!("a write to {name}"), TIMEOUT, || {
            let state = self.state();
            let is_new = |(session, _)| session >= sessions;
            Ok(state.violation.is_some() || state.ledger.writer().is_some_and(is_new))
        });
        self.check()?;
        written.with_context(|| format!("the last error was {:?}", self.state().last_error))
    }

    /// Fails if any guarantee was ever broken.
    pub(super) fn check(&self) -> Result<()> {
        let violation = self.state().violation.clone();
        violation.map_or(Ok(()), |it| Err(anyhow!("{}: {it}", self.database.name)))
    }

    /// Returns the host on which the latest session writes.
    pub(crate) fn writer(&self) -> Option<String> {
        self.state()
            .ledger
            .writer()
            .map(|(_, host)| host.to_owned())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        let mut state = self.state();
        state.has_ended = true;
        // These calls only wake the threads. A connection may be closed already.
        for connection in state.connections.drain(..) {
            drop(connection.shutdown(Shutdown::Both));
        }
        drop(TcpStream::connect(self.address));
    }
}

/// Returns the seconds since 1970.
pub(super) fn now() -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

struct Session {
    database: &'static Database,
    host: String,
    stream: Arc<TcpStream>,
    state: Arc<Mutex<State>>,
}

impl Session {
    fn run(self) {
        lock(&self.state).connections.push(Arc::clone(&self.stream));
        if let Err(error) = self.write_rows() {
            let error = format!("{error:#}");
            if DAMAGE.iter().any(|it| error.to_lowercase().contains(it)) {
                self.report(&error);
            }
            lock(&self.state).last_error = error;
        }
        (lock(&self.state).connections).retain(|it| !Arc::ptr_eq(it, &self.stream));
    }

    fn write_rows(&self) -> Result<()> {
        self.request(self.database.settings)?;
        // A database that later starts empty must fail.
        if !lock(&self.state).has_schema {
            self.request(&self.database.schema())?;
            lock(&self.state).has_schema = true;
        }
        let output = self.request(&self.database.inspection())?;
        let opened = self.database.rows(&output).and_then(|rows| {
            let opened = lock(&self.state).ledger.open(&self.host, &rows);
            opened.map_err(|it| anyhow!("{it:?}; the last rows are {:?}", rows.last()))
        });
        let session = opened.inspect_err(|error| self.report(&format!("{error:#}")))?;
        loop {
            let number = lock(&self.state).ledger.send(session);
            self.request(&self.database.insertion(number, session))?;
            let recorded = lock(&self.state).ledger.acknowledge(session, now());
            if let Err(violation) = recorded {
                self.report(&format!("{violation:?}, with row {number}"));
            }
            if lock(&self.state).retiring == Some(session) {
                return Ok(());
            }
            thread::sleep(WRITE_INTERVAL);
        }
    }

    /// Runs statements, and returns their output. It has no deadline, because a frozen writer may resume at any time.
    fn request(&self, statements: &str) -> Result<String> {
        (&*self.stream).write_all(format!("{statements}\nselect '{END}';\n").as_bytes())?;
        let mut output = String::new();
        for line in BufReader::new(&*self.stream).lines().map_while(Result::ok) {
            if line == END {
                return Ok(output);
            }
            output += &(line + "\n");
        }
        bail!("the client on {} has ended: {output}", self.host)
    }

    fn report(&self, violation: &str) {
        let violation = format!(
            "on {} at {:.3}: {violation}",
            self.host,
            jiff::Timestamp::now()
        );
        lock(&self.state).violation.get_or_insert(violation);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

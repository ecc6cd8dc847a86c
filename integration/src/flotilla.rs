//! The `flotilla` binary: built once, started in its own directory, and shut down cleanly.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::client::Docker;
use crate::clock::Clock;
use crate::lab::{self, Host, Machine, tail};
use crate::process::{self, Process};
use crate::{http, wait};

const BUILD: Duration = Duration::from_secs(1800);
const START: Duration = Duration::from_secs(20);
const STOP: Duration = Duration::from_secs(20);

/// Logs of dropped managers, with the threads that started them, so that a failed case shows only its own.
static LOGS: Mutex<Vec<(ThreadId, String)>> = Mutex::new(Vec::new());

/// Takes the logs of managers that this thread started and that were dropped since its last call.
pub fn take_logs() -> Vec<String> {
    let mut all = LOGS.lock().unwrap_or_else(PoisonError::into_inner);
    let own = thread::current().id();
    all.extract_if(.., |(of, _)| *of == own)
        .map(|(_, log)| log)
        .collect()
}

/// Returns the path of the binary, in the build profile of this program. Builds it if needed. `$FLOTILLA_BIN` overrides
/// it.
pub fn binary() -> Result<PathBuf> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let binary = BINARY.get_or_init(|| build().map_err(|error| format!("{error:#}")));
    binary
        .clone()
        .map_err(|message| anyhow!("the product cannot be built: {message}"))
}

/// Returns a command that runs [`binary`] without the caller's settings.
pub fn command() -> Result<Command> {
    let mut command = Command::new(binary()?);
    process::hide_settings(&mut command);
    Ok(command)
}

/// Returns `target/PROFILE` for this program. Tests and benchmarks are in `build/PACKAGE/HASH/out` below it.
pub(crate) fn profile_directory() -> Result<PathBuf> {
    let own = std::env::current_exe().context("this program has no path")?;
    let levels = match own.parent() {
        Some(dir) if dir.ends_with("out") => 5,
        Some(dir) if dir.ends_with("examples") => 2,
        _ => 1,
    };
    let dir = own.ancestors().nth(levels);
    Ok(dir
        .context("this program is in no target directory")?
        .into())
}

fn build() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("FLOTILLA_BIN") {
        return Ok(path.into());
    }
    let dir = profile_directory()?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command
        .args(["build", "-q", "-p", "flotilla"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    match dir.file_name().and_then(|name| name.to_str()) {
        // This reuses what the build of the tests has compiled.
        Some("debug") | None => {
            command.args(["-p", "workspace-features"]);
        }
        Some(profile) => {
            command.args(["--profile", profile]);
        }
    }
    if let Some(target) = dir.parent() {
        command.arg("--target-dir").arg(target);
    }
    process::succeed(&mut command, BUILD)?;
    Ok(dir.join("flotilla"))
}

/// A running manager.
#[derive(Debug)]
pub struct Flotilla {
    child: Option<Child>,
    watchdog: Option<Watchdog>,
    arguments: Vec<String>,
    /// The directory for its `PATH`; `None` inherits this process's.
    programs: Option<PathBuf>,
    /// A process whose network namespace it joins; `None` inherits this process's.
    network_of: Option<i32>,
    /// The command prefix that selects the lab's name server.
    name_server: Vec<String>,
    /// Its fake clock; `None` uses the system clock.
    clock: Option<Clock>,
    /// The file of trusted CAs; `None` uses the system's.
    ca_file: Option<PathBuf>,
    /// Timeout for its first response.
    timeout: Duration,
    /// The command that runs it, such as valgrind. Empty if it runs by itself.
    wrapper: Vec<String>,
    /// The program that it runs; `None` is the one under test.
    program: Option<PathBuf>,
    port: u16,
    data: PathBuf,
    dir: TempDir,
    starter: ThreadId,
}

impl Flotilla {
    /// Starts a manager for these engines (`tcp://…`, `unix://…`) with additional arguments, and waits until it
    /// responds.
    pub fn start(engines: &[String], arguments: &[&str]) -> Result<Self> {
        Self::start_with_path(None, engines, arguments)
    }

    /// Like [`Self::start`], but the manager finds only the programs in one directory.
    pub fn start_with_path(
        programs: Option<&Path>,
        engines: &[String],
        arguments: &[&str],
    ) -> Result<Self> {
        let dir = Self::temp_dir()?;
        let data = dir.path().join("data");
        Self::start_in(dir, data, programs, engines, arguments)
    }

    /// Like [`Self::start`], with its data in this directory.
    pub fn start_on(data: &Path, engines: &[String]) -> Result<Self> {
        Self::start_in(Self::temp_dir()?, data.to_owned(), None, engines, &[])
    }

    /// Starts a manager in the network of a lab host, next to its engine.
    pub fn start_beside(host: &Host, engines: &[String]) -> Result<Self> {
        let mut flotilla = Self::prepared(engines, &[])?;
        flotilla.move_beside(host)?;
        flotilla.start_again()?;
        Ok(flotilla)
    }

    /// Starts a manager as a program of a lab host: in its network, and with its files in a directory that its engine
    /// sees too.
    pub fn start_as_program_of(host: &Host, engines: &[String]) -> Result<Self> {
        let mut flotilla = Self::prepared_on(host, engines, &[])?;
        flotilla.start_again()?;
        Ok(flotilla)
    }

    /// Configures such a manager without starting it.
    pub fn prepared_on(host: &Host, engines: &[String], arguments: &[&str]) -> Result<Self> {
        let mut dir = tempfile::Builder::new();
        let dir = dir.prefix("manager").tempdir_in(host.dir());
        let dir = dir.context("no directory for a manager")?;
        let data = dir.path().join("data");
        let mut flotilla = Self::new_in(dir, data, engines, arguments)?;
        flotilla.move_beside(host)?;
        Ok(flotilla)
    }

    /// Configures a manager without starting it. Use [`Self::start_again`] to start it.
    pub fn prepared(engines: &[String], arguments: &[&str]) -> Result<Self> {
        let dir = Self::temp_dir()?;
        let data = dir.path().join("data");
        Self::new_in(dir, data, engines, arguments)
    }

    /// Uses a lab host's network namespace from the next start. A host gets a new namespace each time it is powered on.
    pub fn move_beside(&mut self, host: &Host) -> Result<()> {
        self.network_of = Some(host.first_pid()?);
        Ok(())
    }

    /// Runs it on a machine without an engine from the next start.
    pub fn move_to(&mut self, machine: &Machine) {
        self.network_of = Some(machine.pid());
    }

    /// Adds arguments from the next start.
    pub fn add_arguments(&mut self, arguments: &[&str]) {
        self.arguments
            .extend(arguments.iter().map(|&argument| argument.to_owned()));
    }

    /// Uses this clock from the next start.
    pub fn follow(&mut self, clock: Clock) {
        self.clock = Some(clock);
    }

    /// Trusts the CAs in this file from the next start.
    pub fn trust(&mut self, ca_file: PathBuf) {
        self.ca_file = Some(ca_file);
    }

    /// Sets how long later starts wait for the first response.
    pub fn allow(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Runs under `wrapper` from the next start. The wrapper must `exec` the manager, as `env` does.
    pub fn run_under(&mut self, wrapper: Vec<String>) {
        self.wrapper = wrapper;
    }

    /// Runs this program from the next start, such as an earlier release. `None` is the one under test.
    pub fn use_program(&mut self, program: Option<PathBuf>) {
        self.program = program;
    }

    /// Puts a directory first in its `PATH`.
    pub fn prefer_programs(&mut self, programs: &Path) {
        let inherited = std::env::var("PATH").unwrap_or_default();
        self.programs = Some(format!("{}:{inherited}", programs.display()).into());
    }

    /// Returns the command that starts it, without its arguments.
    fn command(&self) -> Result<Command> {
        let program = self.program.clone().map_or_else(binary, Ok)?;
        let entering = self
            .network_of
            .map(|pid| ["nsenter", "--net", "--target", &pid.to_string(), "--"].map(str::to_owned));
        let before = entering.iter().flatten().chain(&self.name_server);
        let before = before.chain(&self.wrapper);
        let mut words = before.map(PathBuf::from).chain([program]);
        let mut command = Command::new(words.next().context("no program")?);
        command.args(words);
        process::hide_settings(&mut command);
        Ok(command)
    }

    fn temp_dir() -> Result<TempDir> {
        let mut dir = tempfile::Builder::new();
        let dir = dir.prefix("flotilla").tempdir();
        dir.context("no directory for temporary files")
    }

    fn start_in(
        dir: TempDir,
        data: PathBuf,
        programs: Option<&Path>,
        engines: &[String],
        arguments: &[&str],
    ) -> Result<Self> {
        let mut flotilla = Self::new_in(dir, data, engines, arguments)?;
        flotilla.programs = programs.map(Path::to_owned);
        flotilla.start_again()?;
        Ok(flotilla)
    }

    fn new_in(dir: TempDir, data: PathBuf, engines: &[String], arguments: &[&str]) -> Result<Self> {
        // The port is free now, and unlikely to be taken before the manager uses it.
        let port = TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())?
            .port();
        let mut all = vec!["serve".to_owned()];
        for listen in [
            format!("unix://{}", dir.path().join("flotilla.sock").display()),
            format!("tcp://127.0.0.1:{port}"),
        ] {
            all.extend(["--listen".to_owned(), listen]);
        }
        for engine in engines {
            all.extend(["--engine".to_owned(), engine.clone()]);
        }
        all.extend(["--data".to_owned(), data.display().to_string()]);
        all.extend(arguments.iter().map(|&argument| argument.to_owned()));
        Ok(Self {
            child: None,
            watchdog: None,
            arguments: all,
            programs: None,
            network_of: None,
            name_server: lab::with_name_server(),
            clock: None,
            ca_file: None,
            timeout: START,
            wrapper: Vec::new(),
            program: None,
            port,
            data,
            dir,
            starter: thread::current().id(),
        })
    }

    /// Starts a stopped or killed manager again, with the same arguments and data.
    pub fn start_again(&mut self) -> Result<()> {
        if self.child.is_some() {
            bail!("the manager runs already");
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .context("cannot write its log")?;
        let mut command = self.command()?;
        if let Some(programs) = &self.programs {
            command.env("PATH", programs);
        }
        if let Some(ca_file) = &self.ca_file {
            command.env("SSL_CERT_FILE", ca_file);
        }
        if let Some(clock) = &self.clock {
            clock.apply_to(&mut command);
        }
        let child = command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("cannot share its log")?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .context("cannot start the product")?;
        self.watchdog = Some(Watchdog::new(&child)?);
        self.child = Some(child);
        let endpoint = self.unix();
        let response = wait::until("a response from flotilla", self.timeout, || {
            if let Some(child) = &mut self.child
                && let Some(status) = child.try_wait()?
            {
                self.watchdog = None;
                self.child = None;
                return Ok(Some(Err(anyhow!("flotilla ended with {status}"))));
            }
            let ready = http::get(&endpoint, "/_ping", Duration::from_secs(2))?.status == 200;
            Ok(ready.then_some(Ok(())))
        });
        response
            .flatten()
            .with_context(|| format!("its log ends with\n{}", tail(&self.log())))
    }

    /// Returns its socket as an endpoint.
    #[must_use]
    pub fn unix(&self) -> String {
        format!("unix://{}", self.dir.path().join("flotilla.sock").display())
    }

    /// Returns its port as an endpoint.
    #[must_use]
    pub fn tcp(&self) -> String {
        format!("tcp://127.0.0.1:{}", self.port)
    }

    /// Returns the stock CLI for this manager.
    pub fn docker(&self) -> Result<Docker> {
        Docker::new(&self.unix())
    }

    /// Returns its process ID, while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the number of its zombie child processes.
    #[must_use]
    pub fn zombies(&self) -> usize {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok());
        pid.map_or(0, process::zombies)
    }

    /// Returns the directory with its data.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Returns its log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Suspends the manager: it stops responding, but its connections stay open.
    pub fn hang(&self) -> Result<()> {
        self.process()?.signal(Signal::STOP)
    }

    /// Resumes a suspended manager.
    pub fn resume(&self) -> Result<()> {
        self.process()?.signal(Signal::CONT)
    }

    fn process(&self) -> Result<Process> {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok());
        pid.and_then(Process::find)
            .context("the manager does not run")
    }

    /// Stops it cleanly. Fails if it had to be killed or ended with an error.
    pub fn stop(&mut self) -> Result<()> {
        self.watchdog = None;
        let Some(mut child) = self.child.take() else {
            return Ok(());
        };
        signal(&child, Signal::TERM);
        // It may be suspended.
        signal(&child, Signal::CONT);
        match wait::until("flotilla to stop", STOP, || Ok(child.try_wait()?)) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => bail!(
                "flotilla ended with {status}; its log ends with\n{}",
                tail(&self.log())
            ),
            Err(error) => {
                drop(child.kill());
                drop(child.wait());
                Err(error.context(format!("its log ends with\n{}", tail(&self.log()))))
            }
        }
    }

    /// Kills it, as a crash would.
    pub fn kill(&mut self) -> Result<()> {
        self.watchdog = None;
        let Some(mut child) = self.child.take() else {
            bail!("the manager does not run")
        };
        child
            .kill()
            .and_then(|()| child.wait())
            .map(drop)
            .context("cannot kill the manager")
    }

    fn log_path(&self) -> PathBuf {
        Path::new(self.dir.path()).join("flotilla.log")
    }
}

impl Drop for Flotilla {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("{error:#}");
        }
        LOGS.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((self.starter, self.log()));
    }
}

/// Kills a manager whose owner died. It is a shell that waits on a pipe of the owner. It must end before the manager is
/// waited for, because the manager's process ID may be reused after that.
#[derive(Debug)]
struct Watchdog(Child);

impl Watchdog {
    fn new(child: &Child) -> Result<Self> {
        let script = "read -r _; kill -KILL \"$1\"";
        let shell = Command::new("sh")
            .args(["-c", script, "tether", &child.id().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        shell.map(Self).context("cannot start `sh`")
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // It only waits.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn signal(child: &Child, signal: Signal) {
    if let Some(process) = i32::try_from(child.id()).ok().and_then(Process::find) {
        // The process may have exited already; the caller waits for it anyway.
        drop(process.signal(signal));
    }
}

//! Runs the stock CLI in a loop against every manager and records the results.
//!
//! **Invariant**: an error fails the test unless its manager was exempt at some point during the command.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use fake_engine::checker::{Action, CreateOptions, Operation, Outcome, check};
use integration::client::{Docker, Output, Terminal};
use integration::managers::Managers;
use integration::{http, wait};

/// Names that the clients of all managers compete for.
const SHARED: u64 = 2;
/// Maximum time until a client has finished some commands. A machine may be busy.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until a manager that was killed serves its client again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of commands that count as progress for a client: more than can have been in flight.
const MORE: u64 = 3;

/// State shared between the clients and the test.
#[derive(Debug, Default)]
struct Shared {
    over: AtomicBool,
    /// A global order for the start and end of all operations.
    order: AtomicU64,
    clients: Vec<ClientState>,
}

/// The client of one manager.
#[derive(Debug, Default)]
struct ClientState {
    /// The commands that it has finished.
    commands: AtomicU64,
    /// Odd while its manager is exempt, that is, allowed to fail.
    spared: AtomicU64,
}

impl ClientState {
    /// Sets whether its manager is exempt.
    fn turn(&self, is_spared: bool) {
        if (self.spared.load(Ordering::SeqCst) % 2 == 1) != is_spared {
            self.spared.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// The running clients.
pub(crate) struct Work {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Done>>,
}

/// A client's history.
#[derive(Default)]
struct Done {
    operations: Vec<Operation>,
    errors: Vec<String>,
    commands: u64,
    longest: Duration,
}

impl Work {
    /// Starts a client at each manager. `options` are for each container.
    pub(crate) fn begin(managers: &Managers<'_>, options: &str) -> Self {
        let client_states = (0..managers.count()).map(|_| ClientState::default());
        let shared = Arc::new(Shared {
            clients: client_states.collect(),
            ..Shared::default()
        });
        let clients = (0..managers.count()).map(|index| {
            let client = Client {
                index,
                docker: managers.docker(index).clone(),
                options: options.split_whitespace().map(str::to_owned).collect(),
                shared: Arc::clone(&shared),
                done: Done::default(),
            };
            thread::spawn(move || client.work())
        });
        Self {
            clients: clients.collect(),
            shared,
        }
    }

    /// From here on, commands at this manager may fail.
    pub(crate) fn spare(&self, manager: usize) {
        self.shared.clients[manager].turn(true);
    }

    /// From here on, commands at all managers have to succeed again.
    pub(crate) fn require_success(&self) {
        for client_state in &self.shared.clients {
            client_state.turn(false);
        }
    }

    /// Waits until the clients of these managers have made progress.
    pub(crate) fn wait_for_progress_at(&self, managers: &[usize]) -> Result<()> {
        let done = |&index: &usize| self.shared.clients[index].commands.load(Ordering::SeqCst);
        let expected: Vec<_> = managers.iter().map(|index| done(index) + MORE).collect();
        wait::until_true(
            &format!("work at managers {managers:?}"),
            PROGRESS_TIMEOUT,
            || {
                let mut both = managers.iter().zip(&expected);
                Ok(both.all(|(index, expected)| done(index) >= *expected))
            },
        )
    }

    /// Stops the clients, checks their results against the actual state, and removes all containers. Also fails if a
    /// command failed at a manager that was not exempt.
    pub(crate) fn end(self, managers: &Managers<'_>) -> Result<()> {
        self.shared.over.store(true, Ordering::SeqCst);
        let mut all = Done::default();
        for client in self.clients {
            let done = client.join().map_err(|_| anyhow!("a client panicked"))?;
            all.operations.extend(done.operations);
            all.errors.extend(done.errors);
            all.commands += done.commands;
            all.longest = all.longest.max(done.longest);
        }
        println!(
            "{} commands, the longest took {:.1} s",
            all.commands,
            all.longest.as_secs_f64()
        );
        let (placed, engines) = managers.until_agreed()?;
        let mut wrong = check(&all.operations, &placed, &engines);
        wrong.extend(all.errors);
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        managers.clear(managers.leader()?)
    }
}

struct Client {
    index: usize,
    docker: Docker,
    options: Vec<String>,
    shared: Arc<Shared>,
    done: Done,
}

impl Client {
    fn work(mut self) -> Done {
        let mut number = 0;
        while !self.shared.over.load(Ordering::SeqCst) {
            number += 1;
            if self.round(number).is_none() {
                self.wait_for_manager();
            }
        }
        self.done
    }

    /// Runs one iteration: an auto-removed container, a long-running one, and one with a contended name. Returns `None`
    /// on failure.
    fn round(&mut self, number: u64) -> Option<()> {
        let name = format!("brief-{}-{number}", self.index);
        let action = create(&name, true);
        self.run("run --rm", &["--name", &name], &["echo", &name], action)?;
        let name = format!("kept-{}-{number}", self.index);
        self.run(
            "create",
            &["--name", &name],
            &["true"],
            create(&name, false),
        )?;
        let name = format!("shared-{}", number % SHARED);
        let created = self.run(
            "create",
            &["--name", &name],
            &["sleep", "600"],
            create(&name, false),
        )?;
        if !created.is_empty() {
            self.docker(&["start", &created], Action::Other)?;
            let container = created.clone();
            self.docker(&["rm", "-f", &created], Action::Remove { container })?;
        }
        self.docker(&["ps", "-aq"], Action::Other).map(drop)
    }

    fn run(
        &mut self,
        command: &str,
        options: &[&str],
        program: &[&str],
        action: Action,
    ) -> Option<String> {
        let own = self.options.clone();
        let mut words: Vec<&str> = command.split(' ').collect();
        words.extend(["--memory", "16m"]);
        words.extend(own.iter().map(String::as_str));
        words.extend(options);
        words.push("busybox");
        words.extend(program);
        self.docker(&words, action)
    }

    /// Runs the CLI and records the outcome. Returns its output, or nothing on a name conflict.
    fn docker(&mut self, words: &[&str], action: Action) -> Option<String> {
        let client_state = &self.shared.clients[self.index].spared;
        let spared = client_state.load(Ordering::SeqCst);
        let begun = self.shared.order.fetch_add(1, Ordering::SeqCst);
        let output = self.docker.run(words);
        let ended = self.shared.order.fetch_add(1, Ordering::SeqCst);
        let is_spared = spared % 2 == 1 || client_state.load(Ordering::SeqCst) != spared;
        let (outcome, text) = read(&output, &action);
        self.done.commands += 1;
        let client_state = &self.shared.clients[self.index];
        client_state.commands.fetch_add(1, Ordering::SeqCst);
        if let Ok(output) = output.as_ref()
            && !is_spared
        {
            self.done.longest = self.done.longest.max(output.took);
        }
        // An auto-removed container must have printed its name.
        let is_silent = words.starts_with(&["run"]) && words.last() != Some(&text.as_str());
        if (outcome == Outcome::Unknown || is_silent) && !is_spared {
            let line = words.join(" ");
            let mut error = format!("`docker {line}` at manager {} failed: ", self.index);
            let _ = match output {
                Ok(it) => write!(error, "{}, {:?} after {:?}", it.code, it.stderr, it.took),
                Err(why) => write!(error, "{why:#}"),
            };
            self.done.errors.push(error);
        }
        let is_unknown = outcome == Outcome::Unknown;
        self.done.operations.push(Operation {
            begun,
            ended: if is_unknown { u64::MAX } else { ended },
            action,
            outcome,
        });
        (!is_unknown).then_some(text)
    }

    /// Waits until the manager responds. It may have been killed.
    fn wait_for_manager(&self) {
        let responses = || {
            let is_over = self.shared.over.load(Ordering::SeqCst);
            let endpoint = self.docker.endpoint();
            Ok(is_over || http::get(endpoint, "/_ping", Duration::from_secs(1))?.status == 200)
        };
        // After a timeout, the next command reports the failure.
        drop(wait::until_true("the manager", RESTART_TIMEOUT, responses));
    }
}

fn create(name: &str, auto_remove: bool) -> Action {
    Action::Create {
        name: Some(name.to_owned()),
        auto_remove,
        with: CreateOptions::default(),
    }
}

fn read(output: &Result<Output>, action: &Action) -> (Outcome, String) {
    let Ok(output) = output else {
        return (Outcome::Unknown, String::new());
    };
    let text = output.stdout.trim().to_owned();
    match (output.code, action) {
        (0, Action::Create { auto_remove, .. }) => {
            let made = (!auto_remove).then(|| text.clone());
            (Outcome::Done { made }, text)
        }
        (0, _) => (Outcome::Done { made: None }, text),
        _ if output.stderr.contains("is already in use by") => {
            let message = output.stderr.clone();
            let status = 409;
            (Outcome::Refused { status, message }, String::new())
        }
        _ => (Outcome::Unknown, text),
    }
}

/// A stream of numbers from a container, by `docker exec` or `docker logs -f`.
pub(crate) struct Numbers(Terminal);

impl Numbers {
    /// Starts the container that counts.
    pub(crate) fn count(managers: &Managers<'_>, options: &str) -> Result<()> {
        let line = format!("run -d --name counts {options} busybox sh -c '{COUNT}'");
        managers.run(0, &line)?.ok().map(drop)
    }

    /// Follows the numbers through a manager: with `logs` if its index is even, otherwise with `exec`.
    pub(crate) fn follow(managers: &Managers<'_>, index: usize) -> Result<Self> {
        let docker = managers.docker(index);
        let numbers = Self(match index % 2 {
            0 => docker.on_terminal(&["logs", "-f", "counts"])?,
            _ => docker.on_terminal(&["exec", "counts", "sh", "-c", COUNT])?,
        });
        numbers.go_on()?;
        Ok(numbers)
    }

    /// Waits until more numbers come. Fails if one is missing.
    pub(crate) fn go_on(&self) -> Result<()> {
        let before = self.seen()?;
        wait::until_true("more numbers", PROGRESS_TIMEOUT, || {
            Ok(self.seen()? > before + 10)
        })
    }

    fn seen(&self) -> Result<usize> {
        let screen = self.0.screen();
        // The last line may be incomplete.
        let whole = screen.rsplit_once('\n').map_or("", |(whole, _)| whole);
        for (expected, line) in whole.lines().enumerate() {
            ensure!(
                line.trim() == expected.to_string(),
                "the stream said {line:?} instead of {expected}"
            );
        }
        Ok(whole.lines().count())
    }
}

const COUNT: &str = "i=0; while :; do echo $i; i=$((i+1)); sleep 0.1; done";

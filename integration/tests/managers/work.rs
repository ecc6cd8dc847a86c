//! Clients at all managers: the stock CLI in a loop, which notes the answers.
//!
//! **Invariant**: an error counts unless its manager was spared for a moment of the command.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use fake_engine::checker::{Action, Operation, Outcome, With, check};
use integration::client::{Docker, Output, Terminal};
use integration::managers::Managers;
use integration::{http, wait};

/// Names that the clients of all managers compete for.
const SHARED: u64 = 2;
/// Time limit until a client has finished some commands. A machine may be busy.
const PROGRESS: Duration = Duration::from_secs(60);
/// Time limit until a manager that was killed answers its client again.
const RETURNS: Duration = Duration::from_secs(120);
/// Commands that a client finishes before it is considered to go on: more than what was under way.
const MORE: u64 = 3;

/// What the clients and the test tell each other.
#[derive(Debug, Default)]
struct Shared {
    over: AtomicBool,
    /// A global order for the begin and end of all operations.
    order: AtomicU64,
    clients: Vec<Seat>,
}

/// The client of one manager.
#[derive(Debug, Default)]
struct Seat {
    /// The commands that it has finished.
    commands: AtomicU64,
    /// Odd while its manager is spared.
    spared: AtomicU64,
}

impl Seat {
    /// Says whether its manager is spared from now on.
    fn turn(&self, is_spared: bool) {
        if (self.spared.load(Ordering::SeqCst) % 2 == 1) != is_spared {
            self.spared.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// The clients at work.
pub(crate) struct Work {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Done>>,
}

/// What a client did.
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
        let seats = (0..managers.count()).map(|_| Seat::default());
        let shared = Arc::new(Shared {
            clients: seats.collect(),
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
    pub(crate) fn spare_nobody(&self) {
        for seat in &self.shared.clients {
            seat.turn(false);
        }
    }

    /// Waits until the clients of these managers have done more.
    pub(crate) fn goes_on_at(&self, managers: &[usize]) -> Result<()> {
        let done = |&index: &usize| self.shared.clients[index].commands.load(Ordering::SeqCst);
        let wanted: Vec<_> = managers.iter().map(|index| done(index) + MORE).collect();
        wait::until_true(&format!("work at managers {managers:?}"), PROGRESS, || {
            let mut both = managers.iter().zip(&wanted);
            Ok(both.all(|(index, wanted)| done(index) >= *wanted))
        })
    }

    /// Ends the clients, and compares what they were told with what is there. Fails also if a command failed whose manager
    /// was not spared. Removes all containers.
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

    /// A loop: a container that leaves by itself, one that stays, and one whose name others want too. `None` if anything
    /// fails.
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
        let made = self.run(
            "create",
            &["--name", &name],
            &["sleep", "600"],
            create(&name, false),
        )?;
        if !made.is_empty() {
            self.docker(&["start", &made], Action::Other)?;
            let container = made.clone();
            self.docker(&["rm", "-f", &made], Action::Remove { container })?;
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

    /// Runs the CLI, and notes what came of it. Returns what it printed; nothing if somebody else has the name.
    fn docker(&mut self, words: &[&str], action: Action) -> Option<String> {
        let seat = &self.shared.clients[self.index].spared;
        let spared = seat.load(Ordering::SeqCst);
        let begun = self.shared.order.fetch_add(1, Ordering::SeqCst);
        let output = self.docker.run(words);
        let ended = self.shared.order.fetch_add(1, Ordering::SeqCst);
        let is_spared = spared % 2 == 1 || seat.load(Ordering::SeqCst) != spared;
        let (outcome, said) = read(&output, &action);
        self.done.commands += 1;
        let seat = &self.shared.clients[self.index];
        seat.commands.fetch_add(1, Ordering::SeqCst);
        if let Ok(output) = output.as_ref()
            && !is_spared
        {
            self.done.longest = self.done.longest.max(output.took);
        }
        // Whatever leaves by itself has said its name.
        let is_silent = words.starts_with(&["run"]) && words.last() != Some(&said.as_str());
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
        (!is_unknown).then_some(said)
    }

    /// Waits until the manager answers. It may have been killed.
    fn wait_for_manager(&self) {
        let answers = || {
            let is_over = self.shared.over.load(Ordering::SeqCst);
            let endpoint = self.docker.endpoint();
            Ok(is_over || http::get(endpoint, "/_ping", Duration::from_secs(1))?.status == 200)
        };
        // If it never does, the next command says so.
        drop(wait::until_true("the manager", RETURNS, answers));
    }
}

fn create(name: &str, auto_remove: bool) -> Action {
    Action::Create {
        name: Some(name.to_owned()),
        auto_remove,
        with: With::default(),
    }
}

fn read(output: &Result<Output>, action: &Action) -> (Outcome, String) {
    let Ok(output) = output else {
        return (Outcome::Unknown, String::new());
    };
    let said = output.stdout.trim().to_owned();
    match (output.code, action) {
        (0, Action::Create { auto_remove, .. }) => {
            let made = (!auto_remove).then(|| said.clone());
            (Outcome::Done { made }, said)
        }
        (0, _) => (Outcome::Done { made: None }, said),
        _ if output.stderr.contains("is already in use by") => {
            let message = output.stderr.clone();
            let status = 409;
            (Outcome::Refused { status, message }, String::new())
        }
        _ => (Outcome::Unknown, said),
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

    /// Follows it at a manager: the log at those with an even index, a command of its own at the others.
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
        wait::until_true("more numbers", PROGRESS, || Ok(self.seen()? > before + 10))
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

//! Scenarios: a script goes in, the same script with what came of it goes out.
//!
//! A script has blocks: commands up to a line `---`, then what happens up to an empty line. The commands:
//!
//! | command | |
//! | --- | --- |
//! | `engines 2`, `cpus 4`, `managers 3` | in the first block: so many engines, each with so many CPUs, and so many managers |
//! | `create web`, with `sleep=2`, `cpus=1`, `gpus=2` (of the 4 of each engine), `net=front`, `vol=data`, `port=8080` (or `any`), `image=it:1`, `rm`, `restart` (its policy is `unless-stopped`), `exclusive` (it must not run twice) and `leaves-data` (if its node is lost) | as a client |
//! | `start`, `stop`, `inspect`, `remove`, `remove -f`, `rename web site` | as a client |
//! | `network-create front`, `network-rm`, `connect front web`, `disconnect front web`, `disconnect -f` | as a client |
//! | `volume-create data`, `volume-rm`, `volume-rm -f` | as a client |
//! | `tag busybox it:1`, `rmi it:1`, `rmi -f` | as a client |
//! | `network-on n1 back` | an engine has a network that was made on it, and not for the cluster |
//! | `outdate-switches n1` | the switches of an engine are of an earlier release, as the manager sees at its next start |
//! | `build n1 it:1` | an engine has another image under this name, as if it was built there |
//! | `service create web`, `service update web`, with `replicas=3`, `global`, `job=2/5` (2 at once, 5 in all) or `global-job`, `every=2` (minutes); `sleep=2`, `fail=2`, `healthy` or `sick` (by its health check, after 1 s), `cpus=1`, `port=8080`, `net=front`, `image=it:1`; `restart=on-failure`, `pause=5s`, `attempts=3`; `order=start-first`, `at-once=2`, `delay=5s`, `on-failure=rollback`; `exclusive` | as a client, after `POST /swarm/init {}` |
//! | `service scale web 5`, `service rollback web`, `service rm web`, `service ps web` | as a client |
//! | `list` | the names of all containers |
//! | `running` | what runs where, on the engines themselves |
//! | `drain n1`, `activate n1` | an operator has a node give its containers away, or take some again |
//! | `confirm-lost n1` | an operator says that its machine is off |
//! | `node-rm n1`, `node-add n1` | an operator takes a node out by force, and adds it again |
//! | `GET /networks -> Name Driver`, `POST /volumes/create {"Name":"data"}` | any request to the manager; after `->` the fields to show of each element of the answer, or `.` for all |
//! | `begin create web`, `begin as admin create web` | any of these, not waited for; requests joined by `&` begin at the same instant |
//! | `as admin inspect web` | any of these, by a client with this name; of three managers, `admin` asks the third |
//! | `advance 5s` | time passes |
//! | `fault n1 create late 5s` | the next request like this is `late`, `slow 1s 1s` (`slow 0s 0s` takes no time at all), `reset`, `lost` or, of a removal, `long 5s`; those that change nothing are `inspect`, `list` and `read` |
//! | `stop-engine n1`, `start-engine`, `hang`, `go-on`, `cut`, `heal`, `break-events`, `hide-events` (their stream stays open), `tell-events` | what happens to a host |
//! | `shut-down-engine n1` | an engine stops its containers, which exit with 0, and ends |
//! | `renumber n1` | a host is no longer reached at `tcp://n1:2375`, only at `tcp://n1-new:2375` |
//! | `network cut`, `network drops-requests`, `network drops-responses`, `network loss 15%`, `network latency 300ms`, `network works`; host names may follow | what happens between all managers and these hosts, or all hosts |
//! | `over-ssh n1` | new connections to a host behave like those of an ssh endpoint |
//! | `power-off n1`, `blackout`, `boot n1`, `boot managers`, `boot manager 2` | a host loses power, or all hosts and managers do; they come up again |
//! | `protect-work` | `check` fails if a container that runs now is restarted although its host has not failed |
//! | `kill`, `power-off` | the manager dies, and is away for 2 s |
//! | `kill-at n1: create`, `power-off-at …` | it dies at the next step with these words |
//! | `write data text`, `data data` | a container that runs writes to a volume; what the engines have of it |
//! | `disk-full`, `disk-room` | the disk of the log takes no writes, or takes them again |
//! | `partition-first-manager` | the first manager, which the client asks if there are three, exchanges no messages with the others |
//! | `new-term` | the manager loses what it has for its term of leadership |
//! | `shut-down` | the first manager stops its background tasks and finishes its requests; `kill` ends it |
//! | `step-down` | another manager becomes the leader; the client stays with the first manager |
//! | `check` | all faults end, time passes, and the checker looks at everything |
//!
//! **Invariant**: the same script gives the same text.

mod services;
mod site;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use flotilla_runtime::clock;
use futures_util::future::LocalBoxFuture;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use crate::client::{Answer, Client, Wanted};
use crate::host::Fault;
use crate::render;
use crate::seed::{beginning, heal, serving, wrong_services};
use crate::steps::Crash;
use crate::world::{Shape, World};

/// The JSON characters that must be percent-encoded in a query.
const JSON_IN_A_QUERY: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'[')
    .add(b']')
    .add(b'{')
    .add(b'}');
/// The manager's downtime after a crash.
const AWAY: Duration = Duration::from_secs(2);
/// The time allowed for all operations in progress to finish.
const SETTLING: Duration = Duration::from_secs(150);

/// Runs a script and returns it with the actual output, or an error if it is invalid. Requires the same runtime as
/// [`run`](crate::run).
pub fn play(script: &str) -> LocalBoxFuture<'_, Result<String, String>> {
    Box::pin(play_script(script))
}

async fn play_script(script: &str) -> Result<String, String> {
    let mut blocks = script.split("\n\n").map(commands);
    let first = blocks.next().unwrap_or_default();
    let setting = |name: &str, default: u64| {
        let mut lines = first.iter().filter_map(|line| line.strip_prefix(name));
        lines.next().map_or(Ok(default), |number| {
            let number = number.trim().parse();
            number.map_err(|_| format!("{name}: not a number"))
        })
    };
    let _clock = clock::simulate(beginning(), 1);
    let managers = usize::try_from(setting("managers ", 1)?).unwrap_or(1);
    let world = World::new(Shape {
        seed: 1,
        engines: setting("engines ", 1)?,
        cpus: setting("cpus ", 4)?,
        managers: managers.max(1),
    });
    world.set_downtime(AWAY);
    world.spawn(Arc::clone(&world).supervise());
    if managers > 1 {
        let joining = Arc::clone(&world).keep_managers();
        let joined = tokio::time::timeout(SETTLING, joining).await;
        joined.map_err(|_| "the managers do not join")?;
    }
    let stage = Stage {
        client: Client {
            name: "client".to_owned(),
            world: Arc::clone(&world),
        },
        known: Arc::default(),
    };
    serving(&world).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut played = vec![shown(&first, &world.steps.story())];
    for block in blocks {
        for line in &block {
            stage.perform(line).await?;
        }
        played.push(shown(&block, &world.steps.story()));
    }
    world.end().await;
    Ok(played.join("\n"))
}

/// Crashes the manager at each step of a create. Returns one entry per range of steps with the same outcome.
pub fn create_cut_short(crash: Crash) -> LocalBoxFuture<'static, String> {
    Box::pin(crash_at_each_step(crash))
}

async fn crash_at_each_step(crash: Crash) -> String {
    let mut lines: Vec<(u64, String, u64, String, String)> = Vec::new();
    for step in 1.. {
        let _clock = clock::simulate(beginning(), 1);
        let world = World::new(Shape {
            seed: 1,
            engines: 2,
            cpus: 4,
            managers: 1,
        });
        world.set_downtime(AWAY);
        world.spawn(Arc::clone(&world).supervise());
        let Some((died_at, outcome)) = cut_short(&world, step, crash).await else {
            break;
        };
        match lines.last_mut() {
            Some((_, _, last, last_at, same)) if *same == outcome => {
                (*last, *last_at) = (step, died_at);
            }
            _ => lines.push((step, died_at.clone(), step, died_at, outcome)),
        }
    }
    let line = |(first, first_at, last, last_at, outcome): &(u64, String, u64, String, String)| {
        format!("steps {first} to {last} ({first_at} … {last_at}):\n    {outcome}\n")
    };
    lines.iter().map(line).collect()
}

/// Runs a create with a crash at `step`. Returns the step's description and the outcome, or `None` if the create has
/// fewer steps.
async fn cut_short(world: &Arc<World>, step: u64, crash: Crash) -> Option<(String, String)> {
    let client = Client {
        name: "client".to_owned(),
        world: Arc::clone(world),
    };
    let wanted = Wanted {
        name: Some("web".to_owned()),
        seconds: 1000.0,
        ..Wanted::default()
    };
    serving(world).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    world.steps.crash_at(world.steps.taken() + step, crash, 0);
    let (answer, _) = client.create(&wanted).await;
    // The binding is committed after the response, and its steps count too.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let died_at = world.steps.died_at();
    heal(world);
    serving(world).await;
    // No delays are injected, so a short wait is enough.
    tokio::time::sleep(Duration::from_secs(15)).await;
    let found = client.find("web").await;
    let (again, _) = client.create(&wanted).await;
    let mut wrong = world.wrong();
    wrong.extend(world.steps.broken());
    world.end().await;
    let there = if found.is_some() {
        "is there"
    } else {
        "is not there"
    };
    let again = match &again {
        Answer::Given(status, _) => status.as_u16().to_string(),
        other => other.in_words(),
    };
    let wrong = if wrong.is_empty() {
        String::new()
    } else {
        format!("; WRONG: {}", wrong.join("; "))
    };
    let outcome = format!("{}; web {there}; again: {again}{wrong}", answer.in_words());
    Some((died_at?, outcome))
}

/// Returns the commands of a block, without its expected output.
fn commands(block: &str) -> Vec<String> {
    let lines = block.lines().map(str::trim_end);
    let lines = lines.skip_while(|line| line.is_empty());
    lines
        .take_while(|line| *line != "---")
        .map(str::to_owned)
        .collect()
}

fn shown(commands: &[String], story: &[String]) -> String {
    let mut text = commands.join("\n");
    text.push_str("\n---\n");
    for line in story {
        text.push_str(line);
        text.push('\n');
    }
    text
}

/// Executes the commands of a script.
#[derive(Clone)]
struct Stage {
    client: Client,
    /// The latest container ID for each name.
    known: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Stage {
    /// Sends a client's request without waiting for the response.
    fn begin(&self, words: &[&str]) {
        let mut stage = self.clone();
        let request = match words {
            ["as", name, rest @ ..] => {
                stage.client.name = (*name).to_owned();
                rest.join(" ")
            }
            _ => words.join(" "),
        };
        self.client.world.spawn(async move {
            if let Err(why) = stage.ask(&request).await {
                stage.client.world.steps.break_off(why);
            }
        });
    }

    async fn perform(&self, line: &str) -> Result<(), String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let world = &self.client.world;
        match words.as_slice() {
            [] => {}
            [comment, ..] if comment.starts_with('#') => {}
            ["begin", rest @ ..] => {
                rest.split(|word| *word == "&")
                    .for_each(|request| self.begin(request));
                // Let the request run until it has to wait for time to pass.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            ["as", name, rest @ ..] => {
                let mut stage = self.clone();
                stage.client.name = (*name).to_owned();
                stage.ask(&rest.join(" ")).await?;
            }
            ["advance", time] => tokio::time::sleep(duration(time)?).await,
            ["fault", host, what, fault @ ..] => self.host(host)?.plan(what, read_fault(fault)?),
            ["kill"] => self.die(Crash::Kill).await,
            ["power-off"] => self.die(Crash::PowerLoss).await,
            ["kill-at", words @ ..] => world.steps.crash_on(words.join(" "), Crash::Kill),
            ["power-off-at", words @ ..] => world.steps.crash_on(words.join(" "), Crash::PowerLoss),
            ["network", words @ ..] => site::network(world, words)?,
            ["blackout"] => world.black_out(),
            ["boot", names @ ..] => site::boot(world, names)?,
            ["protect-work"] => drop(world.protect_work()),
            ["disk-full"] => world.fill_disk(true),
            ["disk-room"] => world.fill_disk(false),
            ["partition-first-manager"] => site::partition_first_manager(world),
            ["new-term"] => world.begin_term().await,
            ["shut-down"] => world.begin_shutdown(),
            ["step-down"] => world.step_down().await,
            ["check"] => self.check().await,
            ["node-rm", node] => {
                let words = self.client.remove_node(node).await.in_words();
                world.steps.tell(format!("client: node rm {node}: {words}"));
            }
            [verb @ ("drain" | "activate"), node] => {
                let availability = if *verb == "drain" { "drain" } else { "active" };
                let answer = self.client.set_availability(node, availability).await;
                let words = answer.in_words();
                world.steps.tell(format!("client: {verb} {node}: {words}"));
            }
            ["confirm-lost", node] => {
                let words = self.client.confirm_lost(node).await.in_words();
                let told = format!("client: confirm-lost {node}: {words}");
                world.steps.tell(told);
            }
            ["running"] => {
                for host in &world.hosts {
                    let made = host.engine.containers().into_iter();
                    let up = made.filter(|made| made.phase.is_up());
                    let mut names: Vec<_> = up.map(|made| made.name).collect();
                    names.sort();
                    let names = names.join(", ");
                    world.steps.tell(format!("{} runs: {names}", host.name));
                }
            }
            ["write", volume, text] => {
                let hosts = world.hosts.iter();
                let written = hosts.filter(|host| host.engine.write(volume, text)).count();
                if written == 0 {
                    world.steps.tell(format!("nobody can write to {volume}"));
                }
            }
            ["data", name] => {
                for host in &world.hosts {
                    let volumes = host.engine.volumes();
                    let held = volumes.iter().find(|volume| volume.name == *name);
                    if let Some(held) = held {
                        let (node, data) = (&host.name, &held.data);
                        world.steps.tell(format!("{node} has {name}: {data}"));
                    }
                }
            }
            ["node-add", node] => {
                let endpoint = self.host(node)?.endpoint().to_string();
                let words = self.client.add_node(&endpoint).await.in_words();
                world
                    .steps
                    .tell(format!("client: node add {node}: {words}"));
            }
            ["network-on", host, name] => {
                let made = self
                    .host(host)?
                    .engine
                    .create_network(&json!({ "Name": name }));
                made.map_err(|(_, why)| why)?;
            }
            ["outdate-switches", host] => self.host(host)?.engine.outdate_switches(),
            ["build", host, tag] => {
                let number = world.steps.taken();
                self.host(host)?.engine.build(number, tag);
            }
            [happens, host] if self.host(host).is_ok() => {
                let host = self.host(host)?;
                match *happens {
                    "stop-engine" => host.stop(),
                    "shut-down-engine" => host.shut_down(),
                    "renumber" => host.renumber(),
                    "start-engine" => host.start(),
                    "power-off" => host.power_off(),
                    "over-ssh" => host.use_ssh(),
                    "hang" => host.hang(true),
                    "go-on" => host.hang(false),
                    "cut" => host.cut(true),
                    "heal" => host.cut(false),
                    "break-events" => host.break_events(),
                    "hide-events" => host.silence_events(true),
                    "tell-events" => host.silence_events(false),
                    _ => return Err(format!("no such thing happens to a host: {line}")),
                }
            }
            _ => self.ask(line).await?,
        }
        Ok(())
    }

    fn host(&self, name: &str) -> Result<&Arc<crate::host::Host>, String> {
        let host = self.client.world.host(name);
        host.ok_or_else(|| format!("no such host: {name}"))
    }

    async fn die(&self, crash: Crash) {
        self.client.world.crash(crash);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    async fn ask(&self, line: &str) -> Result<(), String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let client = &self.client;
        match words.as_slice() {
            ["GET" | "HEAD" | "POST" | "PUT" | "DELETE", ..] => self.request(line).await?,
            ["create", name, options @ ..] => {
                let mut wanted = Wanted {
                    name: Some((*name).to_owned()),
                    seconds: 1000.0,
                    ..Wanted::default()
                };
                for option in options {
                    let taken = read_option(&mut wanted, option);
                    taken.ok_or_else(|| format!("bad option: {option}"))?;
                }
                if let (_, Some(id)) = client.create(&wanted).await {
                    self.know(name, &id);
                }
            }
            ["remove", "-f", name] => drop(client.remove(name, &self.id_of(name), true).await),
            ["remove", name] => drop(client.remove(name, &self.id_of(name), false).await),
            ["rename", name, new_name] => {
                let id = self.id_of(name);
                client.rename(name, &id, new_name).await;
                self.know(new_name, &id);
            }
            ["list"] => {
                let listed = client.list().await.unwrap_or_default();
                let names: Vec<_> = listed.into_iter().map(|(_, name)| name).collect();
                client
                    .world
                    .steps
                    .tell(format!("client: list: {}", names.join(", ")));
            }
            ["inspect", name] => {
                let words = client.inspect(name).await.in_words();
                client
                    .world
                    .steps
                    .tell(format!("client: inspect {name}: {words}"));
            }
            [verb @ ("start" | "stop"), name] => {
                drop(client.verb(verb, name, &self.id_of(name)).await);
            }
            ["service", words @ ..] => services::perform(client, words).await?,
            ["network-create", name] => drop(client.create_network(name).await),
            ["network-rm", name] => drop(client.remove_network(name).await),
            ["connect", network, name] => drop(client.connect(network, name).await),
            ["disconnect", options @ .., network, name] => {
                let (id, force) = (self.id_of(name), *options == ["-f"]);
                client.disconnect(network, name, &id, force).await;
            }
            ["volume-create", name] => drop(client.create_volume(name).await),
            ["volume-rm", options @ .., name] => {
                client.remove_volume(name, *options == ["-f"]).await;
            }
            ["tag", source, name] => {
                let image = client.find_image(source).await.unwrap_or_default();
                client.tag(source, &image, name).await;
            }
            ["rmi", options @ .., name] => {
                client.remove_image(name, *options == ["-f"]).await;
            }
            _ => return Err(format!("no such command: {line}")),
        }
        Ok(())
    }

    /// Sends `METHOD /path {body} -> fields` and prints the response.
    async fn request(&self, line: &str) -> Result<(), String> {
        let (asked, fields) = line.split_once(" -> ").unwrap_or((line, ""));
        let (head, body) = match asked.find(" {") {
            Some(at) => asked.split_at(at),
            None => (asked, "null"),
        };
        let body = serde_json::from_str(body).map_err(|error| format!("{body}: {error}"))?;
        let (method, target) = head.split_once(' ').ok_or("no path")?;
        let method = method.parse().map_err(|_| format!("no method: {method}"))?;
        // Scripts write filters as plain JSON.
        let target = utf8_percent_encode(target.trim(), JSON_IN_A_QUERY).to_string();
        let answer = self.client.ask(method, &target, body).await;
        let fields: Vec<_> = fields.split_whitespace().collect();
        for line in render::lines(head, &answer, &fields) {
            self.client.world.steps.tell(line);
        }
        Ok(())
    }

    fn know(&self, name: &str, id: &str) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(name.to_owned(), id.to_owned());
    }

    fn id_of(&self, name: &str) -> String {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(name).cloned().unwrap_or_default()
    }

    async fn check(&self) {
        let world = &self.client.world;
        heal(world);
        serving(world).await;
        world.set_calm(true);
        tokio::time::sleep(SETTLING).await;
        let mut wrong = world.wrong();
        if world.seen().swarm().is_some() {
            wrong.extend(wrong_services(&self.client).await);
        }
        wrong.extend(world.steps.broken());
        for text in &wrong {
            world.steps.tell(format!("WRONG: {text}"));
        }
        if wrong.is_empty() {
            world.steps.tell("all is well".to_owned());
        }
    }
}

/// Reads an option of `create`. Returns `None` if there is no such option.
fn read_option(wanted: &mut Wanted, option: &str) -> Option<()> {
    match option.split_once('=') {
        Some(("sleep", text)) => wanted.seconds = text.parse().ok()?,
        Some(("cpus", text)) => wanted.cpus = text.parse().ok()?,
        Some(("gpus", text)) => wanted.gpus = text.parse().ok()?,
        Some(("image", text)) => wanted.image = Some(text.to_owned()),
        Some(("net", text)) => wanted.networks.push(text.to_owned()),
        Some(("vol", text)) => wanted.volumes.push(text.to_owned()),
        Some(("port", "any")) => wanted.ports.push(0),
        Some(("port", text)) => wanted.ports.push(text.parse().ok()?),
        None if option == "rm" => wanted.auto_remove = true,
        None if option == "restart" => wanted.restarts = true,
        None if option == "exclusive" => wanted.exclusive = true,
        None if option == "leaves-data" => wanted.leaves_data = true,
        _ => return None,
    }
    Some(())
}

fn read_fault(words: &[&str]) -> Result<Fault, String> {
    Ok(match words {
        ["late", by] => Fault::Late(duration(by)?),
        ["slow", before, after] => Fault::Slow(duration(before)?, duration(after)?),
        ["long", until_done] => Fault::Long(duration(until_done)?),
        ["reset"] => Fault::ResetBefore,
        ["lost"] => Fault::ReplyLost,
        _ => return Err(format!("no such fault: {}", words.join(" "))),
    })
}

fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| format!("{text}: {error}"))
}

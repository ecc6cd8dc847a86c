//! Runs every command of a page of the manual, on the cluster of the README. A command passes if it exits with 0.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use integration::companion::Companion;
use integration::lab::{Host, Lab};
use integration::s3::S3;
use integration::{images, install, wait};
use tempfile::TempDir;

use super::shell::{self, Shell};
use super::{WAIT_TIMEOUT, contains};

/// The images of the examples that serve HTTP, and the others. No registry is available, so they are stand-ins.
const WEB_IMAGES: [&str; 4] = ["nginx:alpine", "traefik/whoami", "my/api", "redis"];
const IDLE_IMAGES: [&str; 3] = ["traefik", "my/writer", "my/vpn"];
/// The paths of an installation, and those of the README's cluster.
const PATHS: [(&str, &str); 4] = [
    ("/var/lib/flotilla", "/tmp/flotilla"),
    ("/etc/flotilla", "/tmp/etc"),
    ("/run/flotilla", "/tmp/flotilla"),
    ("/root/", "/tmp/"),
];

/// A page, and what its text tells or takes for granted.
#[derive(Clone, Copy)]
pub(super) struct Page {
    pub(super) name: &'static str,
    pub(super) text: &'static str,
    /// Added to the README's `flotilla serve`.
    pub(super) settings: &'static str,
    /// Each applies to the commands that contain its text.
    pub(super) rules: &'static [(&'static str, Rule)],
}

/// What else there is to a command.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// This script runs before the first such command.
    After(&'static str),
    /// The text is a placeholder for this one. `{s3}` is the location of a repository.
    Means(&'static str),
    /// It prints this, and may keep running.
    Serves(&'static str),
    /// It fails with this message.
    Fails(&'static str),
    /// It cannot run on this cluster. The text says which other test covers it, or why none does.
    Elsewhere(&'static str),
}

struct Reader<'a> {
    page: Page,
    shell: Shell<'a>,
    scratch: &'a Path,
    repository: Option<S3>,
    /// The `export` commands so far.
    exports: String,
    manager: Option<Companion>,
    others: Vec<Companion>,
}

pub(super) fn follow(page: Page) -> Result<()> {
    let hosts = if page.text.contains("--name host4") || page.text.contains("builder:ssh://") {
        4
    } else {
        3
    };
    shell::with_own_lab(hosts, move |lab| {
        install::curl()?;
        lab.each(create_images)?;
        let scratch = TempDir::new()?;
        let mut reader = Reader::new(page, lab, scratch.path())?;
        let followed = reader.follow();
        followed.with_context(|| format!("the manager's log:\n{}", reader.log("manager")))
    })
}

fn create_images(host: &Host) -> Result<()> {
    images::nginx(host)?;
    for name in WEB_IMAGES {
        host.docker(&["tag", "nginx", name])?;
    }
    let id = host.docker(&["create", "busybox"])?;
    let idle = r#"ENTRYPOINT ["sh", "-c", "trap exit TERM; sleep 1000 & wait"]"#;
    host.docker(&["commit", "--change", idle, &id, "idle"])?;
    host.docker(&["rm", &id])?;
    for name in IDLE_IMAGES {
        host.docker(&["tag", "idle", name])?;
    }
    host.docker(&["tag", "busybox", "my/backup"]).map(drop)
}

impl<'a> Reader<'a> {
    fn new(page: Page, lab: &Lab, scratch: &'a Path) -> Result<Self> {
        let shell = Shell::new(lab, scratch)?;
        let repository = page
            .text
            .contains("$ restic")
            .then(|| S3::start(lab))
            .transpose()?;
        if repository.is_some() {
            shell.add_program("restic", &install::restic()?)?;
        }
        // A block that begins with the name of its file.
        for block in page.text.split("```yaml\n# ").skip(1) {
            let (name, rest) = block.split_once('\n').context("an empty file")?;
            fs::write(
                scratch.join(name),
                rest.split("```").next().unwrap_or_default(),
            )?;
        }
        fs::create_dir(scratch.join("etc"))?;
        Ok(Self {
            page,
            shell,
            scratch,
            repository,
            exports: String::new(),
            manager: None,
            others: Vec::new(),
        })
    }

    fn follow(&mut self) -> Result<()> {
        self.start_manager("")?;
        let commands = shell::commands(self.page.text);
        let name = self.page.name;
        for command in shell::quick_start().iter().skip(1) {
            if command.contains("context") {
                self.run(command)?;
            }
        }
        if name == "getting_started" {
            self.continue_from_init()?;
        }
        let mut rules = self.page.rules.to_vec();
        for (text, _) in &rules {
            let is_used = commands.iter().any(|it| it.contains(text));
            ensure!(is_used, "no command of {name} has {text:?}");
        }
        for command in &commands {
            let applies = |(text, _): &&(&str, Rule)| command.contains(text);
            let own = Vec::from_iter(rules.iter().filter(applies).copied());
            rules
                .retain(|(text, rule)| !(command.contains(text) && matches!(rule, Rule::After(_))));
            (self.follow_one(command, &own)).with_context(|| format!("{name}: {command}"))?;
        }
        Ok(())
    }

    /// Enables services, as `flotilla init` does, and runs the README's commands that follow it.
    fn continue_from_init(&self) -> Result<()> {
        self.run("docker swarm init")?;
        let commands = shell::readme_commands("Five minutes to a cluster");
        let init = commands
            .iter()
            .position(|it| it.starts_with("flotilla init"));
        let init = init.context("the README does not run `flotilla init`")?;
        commands[init + 1..].iter().try_for_each(|it| self.run(it))
    }

    fn follow_one(&mut self, command: &str, rules: &[(&str, Rule)]) -> Result<()> {
        let mut command = command.to_owned();
        for (text, rule) in rules {
            match *rule {
                Rule::After(script) => self.follow_one(script, &[])?,
                Rule::Means(actual) => command = command.replace(text, actual),
                Rule::Serves(output) => return self.serve(&command, output),
                Rule::Fails(message) => {
                    let error = self.run(&command).err().context("it has succeeded")?;
                    return contains(&format!("{error:#}"), message);
                }
                Rule::Elsewhere(why) => {
                    println!("not run: {command}: {why}");
                    return Ok(());
                }
            }
        }
        match command.as_str() {
            "systemctl stop flotilla" => self.manager = None,
            "systemctl start flotilla" | "systemctl restart flotilla" => self.start_manager("")?,
            _ if command.starts_with("export ") => self.exports += &format!("{command}\n"),
            _ => match command.strip_prefix("flotilla serve") {
                Some(settings) => self.start_manager(settings)?,
                None => self.run(&command)?,
            },
        }
        Ok(())
    }

    fn run(&self, command: &str) -> Result<()> {
        let run = || self.shell.run(&self.expand(command)).map(|_| true);
        // A user types it a moment later.
        match command.starts_with("curl") {
            true => wait::until_true("a response", WAIT_TIMEOUT, run),
            false => run().map(drop),
        }
    }

    fn serve(&mut self, command: &str, output: &str) -> Result<()> {
        let name = format!("program-{}", self.others.len());
        let command = self
            .shell
            .command(&self.expand(command.trim_end_matches('&')))?;
        self.others.push(Companion::start(
            &command,
            &self.scratch.join(format!("{name}.log")),
        )?);
        wait::until_true(output, WAIT_TIMEOUT, || {
            contains(&self.log(&name), output).map(|()| true)
        })
    }

    fn start_manager(&mut self, settings: &str) -> Result<()> {
        self.manager = None;
        let serve = shell::quick_start()
            .into_iter()
            .next()
            .context("the README has no commands")?;
        let serve = self.expand(&format!("exec {serve} {} {settings}", self.page.settings));
        self.manager = Some(Companion::start(
            &self.shell.command(&serve)?,
            &self.scratch.join("manager.log"),
        )?);
        wait::until_true("three ready nodes", WAIT_TIMEOUT * 3, || {
            let nodes = self
                .shell
                .run("flotilla node ls -H unix:///tmp/flotilla.sock")?;
            Ok(nodes.matches("Ready").count() == 3)
        })
    }

    fn expand(&self, command: &str) -> String {
        let mut script = format!("set -e; export BROWSER=true\n{}{command}", self.exports);
        for (installed, here) in PATHS {
            script = script.replace(installed, here);
        }
        let location = self.repository.as_ref().map_or("", |it| &it.location);
        script.replace("{s3}", location)
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.scratch.join(format!("{name}.log"))).unwrap_or_default()
    }
}

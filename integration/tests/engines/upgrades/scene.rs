//! Three managers of a release with containers on every host, and the checks of their upgrade.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use flotilla_model::admin_api;
use integration::lab::Lab;
use integration::managers::{Managers, SETTLE_TIMEOUT};
use integration::protection::{TIMEOUT, wait_for_copy};
use integration::{agents, http, releases, wait};
use serde_json::Value;

use super::{ALL, MANAGERS, SLEEP};

/// Serves the secret over HTTP.
const WEB: &str = "service create -d --no-resolve-image --name web --mode global --network back --secret key -p 8080:80 \
                   --stop-signal KILL busybox httpd -f -h /run/secrets";

pub(super) struct Scene<'lab> {
    pub(super) lab: &'lab Lab,
    pub(super) managers: Managers<'lab>,
    release: &'static str,
}

/// What the cluster had before its upgrade.
pub(super) struct Before {
    containers: BTreeSet<String>,
    node_programs: BTreeSet<NodeProgram>,
    settings: BTreeMap<String, String>,
}

/// A switch, an agent or a keeper.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeProgram {
    host: String,
    kind: String,
    /// The name is a digest of the program.
    image: String,
    /// The image's name in the container's labels. Version 0.2.0 leaves it out.
    label: String,
}

impl<'lab> Scene<'lab> {
    /// Starts the managers, and gives work to every kind of node program that the release has.
    pub(super) fn start(lab: &'lab Lab, release: &'static str) -> Result<Self> {
        let program = releases::program(release)?;
        let managers = Managers::start_with(lab, MANAGERS, |_, manager| {
            manager.use_program(Some(program.clone()));
            Ok(())
        })?;
        let scene = Self {
            lab,
            managers,
            release,
        };
        scene.deploy_overlay()?;
        if scene.has_agents() {
            scene.deploy_agents()?;
        }
        Ok(scene)
    }

    /// Runs `docker <line>` at the first manager.
    pub(super) fn docker(&self, line: &str) -> Result<String> {
        self.managers.run(0, line)?.ok()
    }

    /// Runs the release's `flotilla <line>` at the first manager.
    pub(super) fn old_flotilla(&self, line: &str) -> Result<String> {
        releases::run(self.release, self.managers.docker(0), line)?.ok()
    }

    pub(super) fn before(&self) -> Result<Before> {
        Ok(Before {
            containers: self.containers()?,
            node_programs: self.node_programs()?,
            settings: self.settings()?,
        })
    }

    /// Checks that the containers and the node programs are as before, and reach each other. Needs no manager.
    pub(super) fn assert_untouched(&self, before: &Before) -> Result<()> {
        self.assert_same_containers(before)?;
        let programs = self.node_programs()?;
        ensure!(
            programs == before.node_programs,
            "{:#?} became {programs:#?}",
            before.node_programs
        );
        for index in ALL {
            let client = format!("client-{index}");
            let next = format!("client-{}", (index + 1) % MANAGERS);
            let fetched =
                self.lab
                    .host(index)
                    .docker(&["exec", &client, "sh", "-c", &fetch(&next)])?;
            ensure!(fetched == "content", "{client} got {fetched:?}");
        }
        Ok(())
    }

    /// Checks that all managers and node programs get the version under test, and that nothing else has changed.
    pub(super) fn assert_upgraded(&self, before: &Before) -> Result<()> {
        self.until_all_report_this_build()?;
        self.until_node_programs_are_replaced(&before.node_programs)?;
        self.exercise("upgraded")?;
        if self.has_agents() {
            self.assert_agents_work()?;
        }
        self.assert_same_containers(before)?;

        let settings = self.settings()?;
        let mut expected = before.settings.clone();
        // These open ports and delete images, so a cluster that did not have them must not get their defaults.
        for name in ["node-ingress", "image-gc"] {
            expected.entry(name.to_owned()).or_insert("off".to_owned());
        }
        for name in ["node-ingress", "image-gc", "overcommit"] {
            ensure!(
                settings.get(name) == expected.get(name),
                "{name} has changed: {expected:?} became {settings:?}"
            );
        }
        Ok(())
    }

    /// Waits until `flotilla status` has this text.
    pub(super) fn until_status_shows(&self, text: &str) -> Result<()> {
        wait::until_true(&format!("the status to show {text:?}"), TIMEOUT, || {
            let status = self.managers.flotilla(0, "status --all")?.stdout;
            ensure!(status.contains(text), "{status}");
            Ok(true)
        })
    }

    /// Waits for the switch to encryption, and runs the command that `flotilla status` names.
    pub(super) fn complete_encryption(&self) -> Result<()> {
        self.until_status_shows("run `docker service update --force web`")?;
        let options = self.docker("network inspect -f {{.Options}} back")?;
        ensure!(options.contains("encrypted"), "{options}");
        self.docker("service update -d --force web")?;
        wait::until_true("the update to end", TIMEOUT, || {
            Ok(self.docker("service inspect -f {{.UpdateStatus.State}} web")? == "completed")
        })?;
        for host in self.lab.hosts() {
            let ports = host.ps(&["-f", "name=^web\\.", "--format", "{{.Ports}}"])?;
            ensure!(
                ports.starts_with("127.0.0.1:") && !ports.contains(','),
                "{ports}"
            );
        }
        self.exercise("encrypted")
    }

    /// Commits changes through each manager, and sends traffic between old and new containers on different hosts.
    pub(super) fn exercise(&self, stage: &str) -> Result<()> {
        self.exercise_through(&ALL, stage)
    }

    /// Like [`Self::exercise`], with only these managers.
    pub(super) fn exercise_through(&self, managers: &[usize], stage: &str) -> Result<()> {
        for &index in managers {
            let docker = |line: &str| self.managers.run(index, line)?.ok();
            let name = format!("{stage}-{index}");
            let node = self.lab.host((index + 1) % MANAGERS).name();
            docker(&format!(
                "run -d --name {name} --network back -e constraint:node=={node} {SLEEP}"
            ))?;
            let fetch = format!("exec client-{index} sh -c '{}'", fetch(&name));
            wait::until_true(
                &format!("{name} and web to be reachable"),
                SETTLE_TIMEOUT,
                || Ok(docker(&fetch)? == "content"),
            )?;
            docker(&format!("rm -f {name}"))?;
        }
        let docker = |line: &str| self.managers.run(managers[0], line)?.ok();
        docker(&format!(
            "service create -d --no-resolve-image --name {stage} --network back --secret key {SLEEP}"
        ))?;
        for &index in managers {
            wait::until_true(&format!("a task of {stage}"), SETTLE_TIMEOUT, || {
                let line = format!("service ls -f name={stage} --format {{{{.Replicas}}}}");
                Ok(self.managers.run(index, &line)?.ok()? == "1/1")
            })?;
        }
        docker(&format!("service rm {stage}")).map(drop)
    }

    /// Version 0.2.0 has only switches.
    fn has_agents(&self) -> bool {
        self.release != releases::V0_2_0
    }

    /// Creates an overlay with a task and a client on each host.
    fn deploy_overlay(&self) -> Result<()> {
        // Version 0.2.0 needs the address of a node that it knows by host name.
        for host in self.lab.hosts() {
            self.old_flotilla(&format!(
                "node update {} --address {}",
                host.name(),
                host.address()
            ))?;
        }
        self.old_flotilla("settings overcommit=0.1")?;
        self.docker("swarm init")?;
        self.docker("network create -d overlay --attachable back")?;
        let secret = ["secret", "create", "key", "-"];
        self.managers
            .docker(0)
            .run_with(&secret, b"content")?
            .ok()?;
        self.docker(WEB)?;
        for index in ALL {
            let node = self.lab.host(index).name();
            self.docker(&format!(
                "run -d --name client-{index} --network back -e constraint:node=={node} {SLEEP}"
            ))?;
        }
        wait::until_true("running tasks", SETTLE_TIMEOUT, || {
            Ok(self.docker("service ls --format {{.Replicas}}")? == "3/3")
        })
    }

    /// Creates two containers that need tunnels, a socket agent and keepers.
    fn deploy_agents(&self) -> Result<()> {
        self.docker("network create -d overlay --attachable --opt encrypted private")?;
        self.docker("volume create --label com.flotilla.replica=2s host1/files")?;
        self.docker(&format!(
            "run -d --name client-writer --network private -v files:/files {SLEEP}"
        ))?;
        self.docker(&format!(
            "run -d --name client-watcher --network private -e constraint:node==host2 -l com.flotilla.socket=discovery \
             -v /var/run/docker.sock:/var/run/docker.sock {SLEEP}"
        ))?;
        self.assert_agents_work()
    }

    fn assert_agents_work(&self) -> Result<()> {
        for host in self.lab.hosts() {
            agents::only(host, agents::INGRESS)?;
            integration::web::gets(&format!("http://{}:8080/key", host.address()), "content")?;
        }
        wait::until("traffic through the tunnels", SETTLE_TIMEOUT, || {
            self.docker("exec client-writer ping -q -c 1 -W 2 client-watcher")
                .map(Some)
        })?;
        self.docker("exec client-writer sh -c 'date >>/files/dates'")?;
        wait_for_copy(&self.managers.unix(0), "files").map(drop)
    }

    /// Waits until each manager lists the version and commit of the program under test for all.
    fn until_all_report_this_build(&self) -> Result<()> {
        let version = self.managers.flotilla(0, "version")?.ok()?;
        let build = version.trim_start_matches("flotilla ");
        wait::until_true("the managers' versions", SETTLE_TIMEOUT, || {
            for index in ALL {
                let table = self.managers.flotilla(index, "manager ls")?.ok()?;
                let rows = table.lines().filter(|row| row.trim_end().ends_with(build));
                ensure!(rows.count() == MANAGERS, "not all run {build}:\n{table}");
            }
            Ok(true)
        })
    }

    /// Waits until each of these programs has one successor with another image. The only other programs are those that
    /// encryption needs.
    fn until_node_programs_are_replaced(&self, old: &BTreeSet<NodeProgram>) -> Result<()> {
        let places = |all: &BTreeSet<NodeProgram>| {
            Vec::from_iter(all.iter().map(|it| format!("{} {}", it.host, it.kind)))
        };
        let is_upgraded = |new: &NodeProgram| {
            new.label == new.image && old.iter().all(|old| old.image != new.image)
        };
        wait::until_true("new node programs", TIMEOUT, || {
            let new = self.node_programs()?;
            let mut successors = places(&new);
            successors.retain(|it| {
                places(old).contains(it) || !(it.ends_with(" tunnel") || it.ends_with(" ingress"))
            });
            ensure!(
                successors == places(old) && new.iter().all(is_upgraded),
                "{old:#?} became {new:#?}"
            );
            Ok(true)
        })
    }

    fn assert_same_containers(&self, before: &Before) -> Result<()> {
        let containers = self.containers()?;
        ensure!(
            containers == before.containers,
            "{:#?} became {containers:#?}",
            before.containers
        );
        Ok(())
    }

    /// Returns the names, IDs and start times of the running containers that [`Self::start`] created, from the engines.
    fn containers(&self) -> Result<BTreeSet<String>> {
        let mut all = BTreeSet::new();
        for host in self.lab.hosts() {
            for id in host
                .ps(&["-q", "-f", "name=^web\\.", "-f", "name=^client-"])?
                .lines()
            {
                all.insert(host.docker(&[
                    "inspect",
                    "-f",
                    "{{.Name}} {{.Id}} {{.State.StartedAt}}",
                    id,
                ])?);
            }
        }
        let expected = 2 * MANAGERS + if self.has_agents() { 2 } else { 0 };
        ensure!(all.len() == expected, "containers: {all:#?}");
        Ok(all)
    }

    /// Returns the node programs. Fails if one does not run.
    fn node_programs(&self) -> Result<BTreeSet<NodeProgram>> {
        let mut all = BTreeSet::new();
        for host in self.lab.hosts() {
            for name in agents::names(host, agents::ALL)? {
                let inspected = host.docker(&["inspect", "-f", "{{json .}}", &name])?;
                let inspected: Value = serde_json::from_str(&inspected)?;
                let text = |path| {
                    inspected
                        .pointer(path)
                        .and_then(Value::as_str)
                        .unwrap_or_default()
                        .to_owned()
                };
                let state = text("/State/Status");
                ensure!(state == "running", "{name} on {} is {state}", host.name());
                let is_new = all.insert(NodeProgram {
                    host: host.name().to_owned(),
                    kind: text("/Config/Labels/com.flotilla.switch"),
                    image: text("/Config/Image"),
                    label: text("/Config/Labels/com.flotilla.switch.image"),
                });
                ensure!(is_new, "{name} on {} has a duplicate", host.name());
            }
        }
        Ok(all)
    }

    fn settings(&self) -> Result<BTreeMap<String, String>> {
        let reply = http::get(&self.managers.unix(0), admin_api::SETTINGS, SETTLE_TIMEOUT)?;
        Ok(serde_json::from_value(reply.json()?)?)
    }
}

/// Returns a script that pings a container, and prints the secret that `web` serves.
fn fetch(container: &str) -> String {
    format!("ping -q -c 1 -W 2 {container} >&2 && timeout 2 wget -qO- web/key")
}

//! The Docker context that `flotilla init` creates. Its metadata remembers the hosts.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use flotilla_model::SshTarget;
use serde_json::{Value, json};

use super::host::manager_endpoint;
use super::parse_host;
use crate::Environment;
use crate::address::{self, Address, Origin, docker_config_dir};
use crate::docker_contexts::{context_file, read_json, write_context};

/// The default name. `flotilla connect` needs another one for its own context.
pub(super) const DEFAULT_NAME: &str = "pool";
const KEY: &str = "FlotillaHosts";

/// The hosts of a cluster, as the user reaches them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The context's name.
    pub(super) name: String,
    pub(super) hosts: Vec<SshTarget>,
    /// The hosts that run managers. The context points to the first.
    pub(super) managers: Vec<SshTarget>,
}

impl Record {
    /// Returns the record of the context that an address comes from, if it has one.
    pub(crate) fn of(
        address: &Address,
        environment: &Environment,
    ) -> Result<Option<Self>, address::Error> {
        let Origin::Context(name) = &address.origin else {
            return Ok(None);
        };
        Ok(read(name, environment)?.and_then(|it| Self::parse(name, &it)))
    }

    /// Returns the record of a context, or `None` if there is no such context. Fails if the context is someone else's.
    pub(super) fn load(name: &str, environment: &Environment) -> Result<Option<Self>> {
        match read(name, environment)?.map(|it| Self::parse(name, &it)) {
            Some(None) => bail!(
                "docker context `{name}` was not created by `flotilla init`: choose another --name"
            ),
            record => Ok(record.flatten()),
        }
    }

    /// Returns the addresses of all managers.
    pub(crate) fn manager_addresses(&self, origin: &Origin) -> Vec<Address> {
        let address = |target| Address {
            endpoint: manager_endpoint(target),
            origin: origin.clone(),
        };
        self.managers.iter().map(address).collect()
    }

    /// Creates or replaces the context.
    pub(super) fn save(&self, environment: &Environment) -> Result<()> {
        let list = |all: &[SshTarget]| all.iter().map(ToString::to_string).collect::<Value>();
        let first = manager_endpoint(self.managers.first().context("no manager")?);
        let context = json!({
            "Name": self.name,
            "Metadata": {
                "Description": "A Flotilla cluster",
                KEY: {"Hosts": list(&self.hosts), "Managers": list(&self.managers)},
            },
            "Endpoints": {"docker": {"Host": first.to_string(), "SkipTLSVerify": false}},
        });
        let file = file(&self.name, environment).context("set DOCKER_CONFIG or HOME")?;
        write_context(&file, &context).with_context(|| format!("cannot write {}", file.display()))
    }

    /// Removes the context.
    pub(super) fn remove(&self, environment: &Environment) -> Result<()> {
        // If it is the current context, docker also selects the default one. This machine may have no docker CLI.
        let mut docker = Command::new("docker");
        let _ = docker
            .args(["context", "rm", "--force", &self.name])
            .env_remove("DOCKER_HOST")
            .output();
        let file = file(&self.name, environment).filter(|it| it.exists());
        match file.as_ref().and_then(|it| it.parent()) {
            Some(directory) => Ok(std::fs::remove_dir_all(directory)?),
            None => Ok(()),
        }
    }

    fn parse(name: &str, context: &Value) -> Option<Self> {
        let list = |key: &str| -> Option<Vec<_>> {
            let all = context["Metadata"][KEY][key].as_array()?.iter();
            all.map(|it| parse_host(it.as_str()?).ok()).collect()
        };
        let record = Self {
            name: name.to_owned(),
            hosts: list("Hosts")?,
            managers: list("Managers")?,
        };
        // `docker context update` keeps the metadata, and may have pointed the context at another cluster.
        let host = context["Endpoints"]["docker"]["Host"].as_str()?;
        let mut managers = record.managers.iter();
        let is_current = managers.any(|it| manager_endpoint(it).to_string() == host);
        is_current.then_some(record)
    }
}

fn file(name: &str, environment: &Environment) -> Option<PathBuf> {
    Some(context_file(&docker_config_dir(environment)?, name))
}

fn read(name: &str, environment: &Environment) -> Result<Option<Value>, address::Error> {
    file(name, environment).map_or(Ok(None), |file| read_json(&file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_ends_when_its_context_points_elsewhere() {
        let config = tempfile::tempdir().unwrap();
        let variables = [(
            "DOCKER_CONFIG".to_owned(),
            config.path().display().to_string(),
        )];
        let environment = Environment {
            root: false,
            variables: variables.into(),
        };
        assert_eq!(Record::load("pool", &environment).unwrap(), None);
        let hosts = Vec::from(["me@a:2", "[fd00::1]"].map(|it| parse_host(it).unwrap()));
        let record = Record {
            name: "pool".to_owned(),
            managers: hosts[..1].to_vec(),
            hosts,
        };
        record.save(&environment).unwrap();
        assert_eq!(Record::load("pool", &environment).unwrap(), Some(record));
        let file = file("pool", &environment).unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, text.replace("ssh://me@a:2/", "ssh://me@b/")).unwrap();
        assert!(Record::load("pool", &environment).is_err());
    }
}

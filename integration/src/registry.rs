//! A real registry next to a lab. Every host trusts it, so pulls and pushes work as usual.
//!
//! **Invariant**: it stops with its owner, as a lab does.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::companion::Companion;
use crate::lab::{Lab, tail};
use crate::{http, install, wait};

const START: Duration = Duration::from_secs(20);

/// The only user of a private registry.
pub const USER: &str = "keeper";
/// The user's password.
pub const PASSWORD: &str = "lighthouse";
/// The bcrypt hash of [`PASSWORD`].
const HASH: &str = "$2y$05$abcdefghijklmnopqrstuuOYH8BVNQIUH.BPepBWz.zkNhYx0I29W";

/// A running registry.
#[derive(Debug)]
pub struct Registry {
    _server: Companion,
    address: String,
    dir: TempDir,
}

impl Registry {
    /// Starts an empty registry at this machine's address in the lab's network.
    pub fn start(lab: &Lab) -> Result<Self> {
        Self::begin(lab, false)
    }

    /// Starts a registry that requires a login as [`USER`].
    pub fn private(lab: &Lab) -> Result<Self> {
        Self::begin(lab, true)
    }

    fn begin(lab: &Lab, private: bool) -> Result<Self> {
        let program = install::registry()?;
        let dir = tempfile::Builder::new()
            .prefix("registry")
            .tempdir_in(lab.dir());
        let dir = dir.context("no directory for the registry")?;
        let port = TcpListener::bind((lab.gateway().as_str(), 0))
            .and_then(|listener| listener.local_addr())?
            .port();
        let address = format!("{}:{port}", lab.gateway());
        let mut config = serde_json::json!({
            "version": 0.1,
            "log": { "level": "warn" },
            "storage": { "filesystem": { "rootdirectory": dir.path().join("data") }, "delete": { "enabled": true } },
            "http": { "addr": address, "secret": "of no use" },
        });
        if private {
            let users = dir.path().join("users");
            fs::write(&users, format!("{USER}:{HASH}\n")).context("cannot write the users")?;
            config["auth"] = serde_json::json!({ "htpasswd": { "realm": "lab", "path": users } });
        }
        let settings = dir.path().join("config.json");
        fs::write(&settings, config.to_string()).context("cannot write the registry's settings")?;
        let mut command = Command::new(program);
        command.arg("serve").arg(&settings);
        let registry = Self {
            _server: Companion::start(&command, &dir.path().join("log"))?,
            address,
            dir,
        };
        let endpoint = format!("tcp://{}", registry.address);
        let response = if private { 401 } else { 200 };
        let ready = || Ok(http::get(&endpoint, "/v2/", Duration::from_secs(2))?.status == response);
        wait::until_true("a response from the registry", START, ready)
            .with_context(|| format!("its log ends with\n{}", tail(&registry.log())))?;
        Ok(registry)
    }

    /// Returns its address, `10.N.0.1:port`. Names of images begin with it: `10.N.0.1:port/name:tag`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns its log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

//! Pebble, the test CA of Let's Encrypt, next to a lab.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::companion::Companion;
use crate::lab::Lab;
use crate::web::curl;
use crate::{install, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A running test CA.
#[derive(Debug)]
pub struct Pebble {
    /// The URL of its ACME directory.
    pub directory: String,
    /// The URL of its management API.
    pub management: String,
    _servers: [Companion; 2],
}

impl Pebble {
    /// Starts the `pebble` in `programs`, for which all names resolve to `address`, and writes its `root.pem`.
    pub fn start(
        lab: &Lab,
        dir: &Path,
        address: &str,
        programs: &Path,
        validity_seconds: u32,
    ) -> Result<Self> {
        let free = || free_port().map(|port| format!("{}:{port}", lab.gateway()));
        let acme = free()?;
        let management = free()?;
        let dns = free()?;
        let settings = serde_json::json!({"pebble": {
            "listenAddress": acme, "managementListenAddress": management, "httpPort": 80, "tlsPort": 443,
            "certificate": dir.join("cert.pem"), "privateKey": dir.join("key.pem"), "certificateValidityPeriod": validity_seconds,
        }});
        fs::write(dir.join("pebble.json"), settings.to_string())?;
        let mut names = Command::new(install::pebble()?.join("pebble-challtestsrv"));
        names.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
        names.args([
            "-defaultIPv4",
            address,
            "-dns01",
            &dns,
            "-management",
            &free()?,
        ]);
        let mut authority = Command::new(programs.join("pebble"));
        authority
            .args(["-dnsserver", &dns, "-config"])
            .arg(dir.join("pebble.json"));
        authority.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
        let servers = [
            Companion::start(&names, &dir.join("names.log"))?,
            Companion::start(&authority, &dir.join("pebble.log"))?,
        ];
        let root = format!(
            "-f --cacert {0}/ca.pem -o {0}/root.pem https://{management}/roots/0",
            dir.display()
        );
        wait::until("the authority's root", TIMEOUT, || curl(&root).map(Some))?;
        Ok(Self {
            directory: format!("https://{acme}/dir"),
            management: format!("https://{management}"),
            _servers: servers,
        })
    }
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("0.0.0.0:0")?.local_addr()?.port())
}

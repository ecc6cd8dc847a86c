//! Loads the configuration file.

use std::io;
use std::path::PathBuf;

use api_compat::extensions::values as lenient;
use flotilla_cli::Environment;
use flotilla_transport::certificates::{TlsFiles, check_files};

use super::{Config, Error, Listen, Settings, engines};

impl Config {
    /// Reads the file, if any, and validates all settings and the files they refer to.
    pub fn load(
        flags: Settings,
        file: Option<PathBuf>,
        environment: &Environment,
    ) -> Result<Self, Error> {
        let named = environment.variables.get("FLOTILLA_CONFIG");
        let named = named
            .map(|name| lenient::trim(name))
            .filter(|name| !name.is_empty());
        let file = match file.or_else(|| named.map(PathBuf::from)) {
            Some(path) => match std::fs::read(&path).and_then(decode) {
                Ok(content) => Some((path, content)),
                Err(source) => return Err(Error::File { path, source }),
            },
            None => None,
        };
        let config = Self::resolve(flags, file, environment)?;
        config.check_joining()?;
        engines::check_files(&config.engines)?;
        config.read_switch_images()?;
        if let Some(path) = config.ssh_config.clone() {
            std::fs::File::open(&path).map_err(|source| Error::File { path, source })?;
        }
        if let Some(dir) = &config.tls {
            check_files(&TlsFiles::within(dir)).map_err(Error::OwnTls)?;
        }
        Ok(config)
    }

    /// Makes all of this process's connections use the setting `ssh-config`.
    pub(crate) fn apply_ssh_config(&self) {
        if let Some(file) = &self.ssh_config {
            flotilla_transport::use_ssh_config(file);
        }
    }

    /// Checks that a joining manager has a token and a TLS listener for its peers.
    fn check_joining(&self) -> Result<(), Error> {
        if self.join.is_none() {
            return Ok(());
        }
        if self.token.is_none() {
            return Err(Error::Missing(
                "--join needs --token: `flotilla manager token`, run on a manager, prints both",
            ));
        }
        if !self.listen.iter().any(|it| matches!(it, Listen::Tls(_))) {
            return Err(Error::Missing(
                "--join needs an address where other managers reach this one: add --listen tcp://0.0.0.0:2376",
            ));
        }
        Ok(())
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell's `>` writes.
fn decode(bytes: Vec<u8>) -> io::Result<String> {
    match encoding_rs::UTF_8.decode(&bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) => Err(io::Error::other(format!("invalid {}", encoding.name()))),
    }
}

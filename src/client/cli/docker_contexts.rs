//! Reads and writes Docker contexts, and resolves the manager's address with them.
//!
//! **Invariant**: Docker's files are read only if no explicit address is set.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use flotilla_model::Endpoint;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Environment;
use crate::address::{Address, Choice, Error, Origin, Target, docker_config_dir};

/// The context that always exists and has no files.
pub(super) const DEFAULT: &str = "default";

/// Finds the manager's address.
pub(super) fn find(target: &Target, environment: &Environment) -> Result<Address, Error> {
    let context = match Choice::new(target, environment)? {
        Choice::Address(address) => return Ok(address),
        Choice::Context(name) => Some(name),
        Choice::CurrentContext => current_context(environment)?,
    };
    match context.filter(|name| name != DEFAULT) {
        Some(name) => of_context(name, environment),
        None => Address::without_context(environment),
    }
}

/// Returns the context selected with `docker context use`.
fn current_context(environment: &Environment) -> Result<Option<String>, Error> {
    #[derive(Default, Deserialize)]
    struct Settings {
        #[serde(rename = "currentContext", default)]
        current_context: String,
    }
    let Some(dir) = docker_config_dir(environment) else {
        return Ok(None);
    };
    let settings: Settings = read_json(&dir.join("config.json"))?.unwrap_or_default();
    Ok(Some(settings.current_context).filter(|name| !name.is_empty()))
}

fn of_context(name: String, environment: &Environment) -> Result<Address, Error> {
    #[derive(Deserialize)]
    struct Context {
        #[serde(rename = "Endpoints")]
        endpoints: Endpoints,
    }
    #[derive(Deserialize)]
    struct Endpoints {
        docker: Docker,
    }
    #[derive(Deserialize)]
    struct Docker {
        #[serde(rename = "Host")]
        host: String,
    }
    let dir = docker_config_dir(environment).map(|dir| dir.join("contexts"));
    let digits = directory_name(&name);
    let read = |dir: &PathBuf| {
        let path = dir.join("meta").join(&digits).join("meta.json");
        read_json::<Context>(&path).transpose()
    };
    let Some(context) = dir.as_ref().and_then(read) else {
        return Err(Error::NoContext { name });
    };
    let mut address = Address::read(Origin::Context(name), &context?.endpoints.docker.host)?;
    if let Endpoint::Tcp { tls, .. } = &mut address.endpoint {
        let files = dir.map(|dir| dir.join("tls").join(&digits).join("docker"));
        *tls = files.filter(|files| files.is_dir());
    }
    Ok(address)
}

/// Returns the file that describes a context. `config` is Docker's configuration directory.
pub(super) fn context_file(config: &Path, name: &str) -> PathBuf {
    let directory = config.join("contexts").join("meta");
    directory.join(directory_name(name)).join("meta.json")
}

/// Creates or replaces the file of a context atomically.
pub(super) fn write_context(file: &Path, context: &serde_json::Value) -> io::Result<()> {
    let directory = file.parent().unwrap_or(file);
    std::fs::create_dir_all(directory)?;
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    temporary.write_all(context.to_string().as_bytes())?;
    temporary.persist(file)?;
    Ok(())
}

/// Docker names a context's directories by the digest of its name.
fn directory_name(name: &str) -> String {
    hex::encode(digest(&SHA256, name.as_bytes()))
}

/// Reads one of docker's files; `None` if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let failed = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .map_err(|error| failed(error.into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use tempfile::TempDir;

    /// Docker's files as `docker context create` and `docker context use` write them (28.5).
    fn docker_files(current: &str) -> TempDir {
        let dir = TempDir::new().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("a directory")).expect("created");
            fs::write(path, text).expect("written");
        };
        write("config.json", current);
        // The digest of `pool`.
        let pool = "27cac5503836765cd10751d27ab4a6e17d7a80d4c948430a5a81513973f9b51e";
        write(
            &format!("contexts/meta/{pool}/meta.json"),
            r#"{"Name":"pool","Metadata":{},"Endpoints":{"docker":{"Host":"ssh://me@h/run/flotilla.sock","SkipTLSVerify":false}}}"#,
        );
        dir
    }

    /// Finds the address for the options in `line` and these variables.
    fn find(line: &str, variables: &[(&str, &str)]) -> String {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            target: Target,
        }
        let words = std::iter::once("x").chain(line.split_whitespace());
        let line: Line = clap::Parser::parse_from(words);
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let environment = Environment {
            root: false,
            variables: variables.iter().map(pair).collect(),
        };
        match super::find(&line.target, &environment) {
            Ok(address) => address.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn address_sources_follow_precedence() {
        let files = docker_files(r#"{"currentContext":"pool"}"#);
        let variables = [
            ("FLOTILLA_HOST", "tcp://127.0.0.1:2/"),
            ("DOCKER_HOST", "tcp://127.0.0.1:1"),
            ("DOCKER_CONTEXT", "other"),
            (
                "DOCKER_CONFIG",
                files.path().to_str().expect("a plain name"),
            ),
            ("XDG_RUNTIME_DIR", "/run/user/7"),
        ];
        let of_pool = "ssh://me@h/run/flotilla.sock (docker context pool)";
        assert_eq!(find("-H unix:///x.sock", &variables), "unix:///x.sock");
        assert_eq!(find("-c pool", &variables), of_pool);
        assert_eq!(
            find("-c default", &variables),
            "tcp://127.0.0.1:1 (DOCKER_HOST)"
        );
        assert_eq!(find("", &variables), "tcp://127.0.0.1:2 (FLOTILLA_HOST)");
        assert_eq!(find("", &variables[1..]), "tcp://127.0.0.1:1 (DOCKER_HOST)");
        assert_eq!(
            find("", &variables[2..]),
            "docker has no context `other`: see `docker context ls`"
        );
        assert_eq!(find("", &variables[3..]), of_pool);
        assert_eq!(
            find("", &[("DOCKER_HOST", ""), variables[4]]),
            "unix:///run/user/7/flotilla.sock"
        );
        assert!(find("", &[]).ends_with("set FLOTILLA_HOST"));
    }

    #[test]
    fn unselected_contexts_are_ignored() {
        for settings in ["{}", r#"{"currentContext":"default"}"#] {
            let files = docker_files(settings);
            let dir = files.path().to_str().expect("a plain name");
            let variables = [("DOCKER_CONFIG", dir), ("XDG_RUNTIME_DIR", "/r")];
            assert_eq!(find("", &variables), "unix:///r/flotilla.sock");
        }
        let files = docker_files("{");
        let dir = files.path().to_str().expect("a plain name");
        let message = find("", &[("DOCKER_CONFIG", dir), ("XDG_RUNTIME_DIR", "/r")]);
        assert!(
            message.contains("config.json: EOF while parsing"),
            "{message}"
        );
    }

    #[test]
    fn invalid_address_error_names_its_source() {
        assert_eq!(
            find("-H /x.sock", &[]),
            "--host: /x.sock is not a valid manager address: it must begin with unix://, tcp:// or ssh://"
        );
        let message = find("", &[("DOCKER_HOST", "tcp://host")]);
        assert!(
            message.starts_with("DOCKER_HOST: tcp://host is not a valid"),
            "{message}"
        );
    }
}

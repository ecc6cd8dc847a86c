//! Finds the manager's address, in docker's contexts if need be.
//!
//! **Invariant**: docker's files are read only when nothing with a higher priority is set, and never written.

use std::io;
use std::path::{Path, PathBuf};

use flotilla_model::Endpoint;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Surroundings;
use crate::address::{Address, Choice, Error, Origin, Target, docker_folder};

/// The context that always exists and has no files.
const DEFAULT: &str = "default";

/// Finds the manager's address.
pub(super) fn find(target: &Target, surroundings: &Surroundings) -> Result<Address, Error> {
    let context = match Choice::new(target, surroundings)? {
        Choice::Address(address) => return Ok(address),
        Choice::Context(name) => Some(name),
        Choice::CurrentContext => current_context(surroundings)?,
    };
    match context.filter(|name| name != DEFAULT) {
        Some(name) => of_context(name, surroundings),
        None => Address::without_context(surroundings),
    }
}

/// The context that `docker context use` chose.
fn current_context(surroundings: &Surroundings) -> Result<Option<String>, Error> {
    #[derive(Default, Deserialize)]
    struct Settings {
        #[serde(rename = "currentContext", default)]
        current_context: String,
    }
    let Some(folder) = docker_folder(surroundings) else {
        return Ok(None);
    };
    let settings: Settings = read_json(&folder.join("config.json"))?.unwrap_or_default();
    Ok(Some(settings.current_context).filter(|name| !name.is_empty()))
}

fn of_context(name: String, surroundings: &Surroundings) -> Result<Address, Error> {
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
    let folder = docker_folder(surroundings).map(|folder| folder.join("contexts"));
    // Docker names a context's files by the digest of its name.
    let digest = digest(&SHA256, name.as_bytes());
    let digits = hex::encode(digest);
    let read = |folder: &PathBuf| {
        let path = folder.join("meta").join(&digits).join("meta.json");
        read_json::<Context>(&path).transpose()
    };
    let Some(context) = folder.as_ref().and_then(read) else {
        return Err(Error::NoContext { name });
    };
    let mut address = Address::read(Origin::Context(name), &context?.endpoints.docker.host)?;
    if let Endpoint::Tcp { tls, .. } = &mut address.endpoint {
        let files = folder.map(|folder| folder.join("tls").join(&digits).join("docker"));
        *tls = files.filter(|files| files.is_dir());
    }
    Ok(address)
}

/// Reads one of docker's files; `None` if it does not exist.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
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
        let folder = TempDir::new().expect("a folder");
        let write = |path: &str, text: &str| {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, text).expect("written");
        };
        write("config.json", current);
        // The digest of `pool`.
        let pool = "27cac5503836765cd10751d27ab4a6e17d7a80d4c948430a5a81513973f9b51e";
        write(
            &format!("contexts/meta/{pool}/meta.json"),
            r#"{"Name":"pool","Metadata":{},"Endpoints":{"docker":{"Host":"ssh://me@h/run/flotilla.sock","SkipTLSVerify":false}}}"#,
        );
        folder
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
        let surroundings = Surroundings {
            root: false,
            variables: variables.iter().map(pair).collect(),
        };
        match super::find(&line.target, &surroundings) {
            Ok(address) => address.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_nearest_word_says_where_the_manager_is() {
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
            "docker has no context `other`: `docker context ls` shows those that there are"
        );
        assert_eq!(find("", &variables[3..]), of_pool);
        assert_eq!(
            find("", &[("DOCKER_HOST", ""), variables[4]]),
            "unix:///run/user/7/flotilla.sock"
        );
        assert!(find("", &[]).ends_with("set FLOTILLA_HOST"));
    }

    #[test]
    fn a_context_that_nobody_chose_is_not_needed() {
        for settings in ["{}", r#"{"currentContext":"default"}"#] {
            let files = docker_files(settings);
            let folder = files.path().to_str().expect("a plain name");
            let variables = [("DOCKER_CONFIG", folder), ("XDG_RUNTIME_DIR", "/r")];
            assert_eq!(find("", &variables), "unix:///r/flotilla.sock");
        }
        let files = docker_files("{");
        let folder = files.path().to_str().expect("a plain name");
        let said = find("", &[("DOCKER_CONFIG", folder), ("XDG_RUNTIME_DIR", "/r")]);
        assert!(said.contains("config.json: EOF while parsing"), "{said}");
    }

    #[test]
    fn a_bad_address_says_who_gave_it() {
        assert_eq!(
            find("-H /x.sock", &[]),
            "--host: /x.sock is no address of a manager: it must begin with unix://, tcp:// or ssh://"
        );
        let said = find("", &[("DOCKER_HOST", "tcp://host")]);
        assert!(said.starts_with("DOCKER_HOST: tcp://host is no"), "{said}");
    }
}

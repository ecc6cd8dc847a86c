//! `flotilla secret rotate` and `flotilla config rotate`: new data under the same name.

use std::io::{self, Read as _, Write};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use flotilla_model::admin_api::{RotatedBy, RotatedService, Rotation, RotationRequest};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::command::{Error, with_client};

/// The arguments of `flotilla secret` and `flotilla config`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Files {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Replace the data and update all services that use it
    ///
    /// Each service starts a rolling update. Rolling it back restores the old data.
    Rotate {
        /// Name of the secret or config
        name: String,

        /// File with the new data, or - for standard input
        #[arg(default_value = "-")]
        file: PathBuf,

        /// Keep the tasks: replace the file in /run/secrets, then send HUP, USR1, USR2 or WINCH
        #[arg(short, long)]
        signal: Option<String>,
    },
}

const EXAMPLES: &str = "\
Examples:
  Rotate a config with a rolling update:
    flotilla config rotate site site.conf

  Rotate a certificate without restarting tasks:
    flotilla secret rotate --signal HUP site.pem renewed.pem";

impl Files {
    /// Runs the command on the API collection at `path` and prints to `out`.
    pub fn run(self, path: &str, out: &mut dyn Write) -> Result<(), Error> {
        let Command::Rotate { name, file, signal } = self.command;
        let data = read(&file)
            .map_err(|why| io::Error::other(format!("cannot read {}: {why}", file.display())))?;
        let request = RotationRequest {
            data: STANDARD.encode(data),
            signal,
        };
        let path = format!(
            "{path}/{}/rotate",
            utf8_percent_encode(&name, NON_ALPHANUMERIC)
        );
        with_client(&self.target, async |client| {
            let rotation: Rotation = client.with_long_timeout().post(&path, &request).await?;
            writeln!(out, "{name} has the new data")?;
            for service in &rotation.services {
                writeln!(out, "{}", line(service))?;
            }
            match rotation.missed.is_empty() {
                true => Ok(()),
                false => Err(Error::NotReloaded(rotation.missed.join("\n"))),
            }
        })
    }
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    if file != Path::new("-") {
        return std::fs::read(file);
    }
    let mut data = Vec::new();
    io::stdin().read_to_end(&mut data)?;
    Ok(data)
}

fn line(RotatedService { name, by }: &RotatedService) -> String {
    match by {
        RotatedBy::Update => {
            format!("{name}: an update has begun; `docker service ps {name}` shows it")
        }
        RotatedBy::Signal => format!("{name}: by signal"),
        RotatedBy::NextRun => format!("{name}: applies to its next task"),
        RotatedBy::Nothing => format!("{name}: its spec has this data already"),
    }
}

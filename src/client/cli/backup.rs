//! `flotilla backup`: saves the cluster state.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use flotilla_backup::Reader;
use flotilla_model::admin_api::BACKUP;
use tempfile::{NamedTempFile, PersistError};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};
use crate::progress::count_bytes;

/// The arguments of `flotilla backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Backup {
    #[command(flatten)]
    target: Target,

    /// Output file, which must not exist, or - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

const EXAMPLES: &str = "\
The backup contains the cluster key, which grants root access to every node. The file is readable only by its owner; protect copies in the same way.

Examples:
  Take a daily backup:
    flotilla backup /root/flotilla-$(date +%F)

  Store an encrypted backup on another machine:
    flotilla backup - | gpg -er ops@example.com | ssh backup 'cat > flotilla.gpg'

  Restore it on a new machine:
    flotilla restore /root/flotilla-2027-01-31 --data /var/lib/flotilla";

impl Backup {
    /// Writes the backup to the file, or to `out` if the file is `-`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let file = &self.file;
        if file == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(io::Error::other(
                    "refusing to write a binary backup to a terminal; redirect it or name a file",
                )
                .into());
            }
            return with_client(&self.target, async |client| {
                let out = &mut count_bytes("Backing up", out);
                client.download(BACKUP, out).await?;
                Ok(out.flush()?)
            });
        }
        with_client(&self.target, async |client| save(client, file).await)
    }
}

/// Writes a backup to a new file, and verifies it.
pub(crate) async fn save(client: &Client, file: &Path) -> Result<(), Error> {
    if file.exists() {
        return Err(already_exists(file).into());
    }
    let dir = match file.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    let with_path = |error: io::Error| {
        let text = format!("cannot write {}: {error}", file.display());
        io::Error::new(error.kind(), text)
    };
    // The temporary file is readable only by its owner, and is deleted on failure.
    let mut temporary = NamedTempFile::new_in(dir).map_err(with_path)?;
    let mut counted = count_bytes("Backing up", temporary.as_file_mut());
    client.download(BACKUP, &mut counted).await?;
    drop(counted);
    temporary.as_file().sync_all().map_err(with_path)?;
    let written = Reader::new(temporary.reopen().map_err(with_path)?);
    let checked = written.and_then(Reader::check);
    checked.map_err(|error| with_path(io::Error::other(error.to_string())))?;
    match temporary.persist_noclobber(file) {
        Ok(_) => {}
        Err(PersistError { error, .. }) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(already_exists(file).into());
        }
        Err(PersistError { error, .. }) => return Err(with_path(error).into()),
    }
    // Windows cannot open a directory as a file.
    if cfg!(unix) {
        File::open(dir).and_then(|dir| dir.sync_all())?;
    }
    Ok(())
}

fn already_exists(file: &Path) -> io::Error {
    let text = format!("{} already exists: choose another name", file.display());
    io::Error::new(io::ErrorKind::AlreadyExists, text)
}

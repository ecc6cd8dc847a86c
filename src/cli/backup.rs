//! `flotilla backup`: writes a cluster into a file.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use flotilla_model::admin_api::BACKUP;
use flotilla_peers::storage::backup::Reader;
use tempfile::{NamedTempFile, PersistError};

use crate::address::Target;
use crate::command::{Error, ask};
use crate::progress::count_bytes;

/// The arguments of `flotilla backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Backup {
    #[command(flatten)]
    target: Target,

    /// The file to write, which must not exist; - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

const EXAMPLES: &str = "\
The file has the cluster's key: whoever reads it is root on every node. Only its owner can, so keep it that way where you copy it.

Examples:
  Keep one for each day:
    flotilla backup /root/flotilla-$(date +%F)

  Keep it on another machine, encrypted:
    flotilla backup - | gpg -er ops@example.com | ssh backup 'cat > flotilla.gpg'

  Begin anew with it, on a machine without the cluster's data:
    flotilla restore /root/flotilla-2027-01-31 --data /var/lib/flotilla";

impl Backup {
    /// Writes the file, or the backup itself to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let file = &self.file;
        if file == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(io::Error::other("a backup is no text: give a file, or a pipe").into());
            }
            return ask(&self.target, async |client| {
                let out = &mut count_bytes("Backing up", out);
                client.download(BACKUP, out).await?;
                Ok(out.flush()?)
            });
        }
        if file.exists() {
            return Err(there(file).into());
        }
        let folder = match file.parent() {
            Some(folder) if folder != Path::new("") => folder,
            _ => Path::new("."),
        };
        let named = |error: io::Error| {
            let text = format!("cannot write {}: {error}", file.display());
            io::Error::new(error.kind(), text)
        };
        // Only its owner can read it, and it is gone if this fails.
        let mut draft = NamedTempFile::new_in(folder).map_err(named)?;
        ask(&self.target, async |client| {
            let out = &mut count_bytes("Backing up", draft.as_file_mut());
            client.download(BACKUP, out).await
        })?;
        draft.as_file().sync_all().map_err(named)?;
        let written = Reader::new(draft.reopen().map_err(named)?);
        let checked = written.and_then(Reader::check);
        checked.map_err(|error| named(io::Error::other(error.to_string())))?;
        match draft.persist_noclobber(file) {
            Ok(_) => {}
            Err(PersistError { error, .. }) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(there(file).into());
            }
            Err(PersistError { error, .. }) => return Err(named(error).into()),
        }
        File::open(folder).and_then(|folder| folder.sync_all())?;
        Ok(())
    }
}

fn there(file: &Path) -> io::Error {
    let text = format!(
        "{} exists, and nothing is overwritten: give another name",
        file.display()
    );
    io::Error::new(io::ErrorKind::AlreadyExists, text)
}

//! Makes a standby copy or a restored snapshot the content of a volume, by renaming its directory.
//!
//! **Invariant**: a volume's earlier content is deleted only by a restore that was told to overwrite it.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use flotilla_switch_protocol::keeper::{Content, Installation};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::backup::RESTORED;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::host::{clock, files, own_file};
use crate::replica::store::TREE;

/// The pairing of the last copy that was installed for each volume.
const INSTALLED: &str = "installed";
/// The inode of a restored tree, which shows whether it is in its volume already.
const INODE: &str = "inode.json";

pub(crate) fn install(context: &Context, installation: &Installation) -> Result<()> {
    match &installation.content {
        Content::Copy(pairing) => install_copy(context, installation, *pairing),
        Content::Restored { job, overwrite } => {
            let _claim = context.stages.take([format!("{RESTORED}/{job}")]);
            let directory = context.host.beside_volumes(RESTORED)?.join(job);
            install_restored(context, installation, &directory, *overwrite)
        }
    }
}

fn install_copy(context: &Context, installation: &Installation, pairing: u64) -> Result<()> {
    let (Installation { volume, labels, .. }, engine) = (installation, &context.host.engine);
    let record = own_file(INSTALLED).join(volume);
    context.store()?.consume(volume, pairing, |copy| {
        if copy.join(TREE).exists() {
            let target = files::of_host(engine.ensure_volume(volume, labels)?);
            if !is_empty(&target)? {
                let writer = context.host.writers([volume])?.pop();
                check_unused(volume, writer.map(|it| it.name))?;
                let name = format!("{volume}.superseded-{}", clock::wall().as_secs());
                let aside = engine.ensure_volume(&name, &BTreeMap::new())?;
                fs::rename(&target, files::of_host(aside))?;
            }
            fs::rename(copy.join(TREE), &target)?;
            files::sync_parent(&target)?;
        }
        fs::create_dir_all(own_file(INSTALLED))?;
        Ok(files::save(&record, &pairing)?)
    })?;
    match files::load(&record)? == Some(pairing) {
        true => Ok(()),
        false => Err(Error::CopyGone),
    }
}

fn install_restored(
    context: &Context,
    Installation { volume, labels, .. }: &Installation,
    directory: &Path,
    overwrite: bool,
) -> Result<()> {
    let (tree, record) = (directory.join(TREE), directory.join(INODE));
    let inode = match files::load(&record)? {
        Some(inode) => inode,
        None => fs::metadata(&tree)?.ino(),
    };
    files::save(&record, &inode)?;
    let target = files::of_host(context.host.engine.ensure_volume(volume, labels)?);
    if fs::metadata(&target)?.ino() == inode {
        return Ok(());
    }
    check_unused(volume, context.host.engine.any_user(volume)?)?;
    match (is_empty(&target)?, overwrite) {
        (true, _) => fs::rename(&tree, &target)?,
        (false, true) => renameat_with(CWD, &tree, CWD, &target, RenameFlags::EXCHANGE)
            .map_err(io::Error::from)?,
        (false, false) => return Err(Error::NotEmpty(volume.clone())),
    }
    Ok(files::sync_parent(&target)?)
}

/// Fails if a container would keep using the volume's earlier directory.
fn check_unused(volume: &str, user: Option<String>) -> Result<()> {
    match user {
        Some(container) => Err(Error::InUse {
            volume: volume.to_owned(),
            container,
        }),
        None => Ok(()),
    }
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(files::names_in(directory)?.is_empty())
}

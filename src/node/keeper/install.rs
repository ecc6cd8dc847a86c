//! Carries out the [steps](flotilla_keeper_decisions::install) that make data the content of a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use flotilla_keeper_decisions::install::{Facts, Obstacle, Step, next_step};
use flotilla_protocol::keeper::{Content, Installation};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::backup::RESTORED;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::host::{Host, clock, files, own_file};
use crate::replica::store::{INODE, TREE};

/// The pairing of the last copy that was installed for each volume.
const INSTALLED: &str = "installed";

pub(crate) fn install(context: &Context, installation: &Installation) -> Result<()> {
    let host = &context.host;
    let volume = &installation.volume;
    match &installation.content {
        Content::Copy(pairing) => {
            let record = own_file(INSTALLED).join(volume);
            context.store()?.consume(volume, *pairing, |copy| {
                install_from(host, installation, copy)?;
                fs::create_dir_all(own_file(INSTALLED))?;
                files::sync_parent(&own_file(INSTALLED))?;
                Ok(files::save(&record, pairing)?)
            })?;
            match files::load(&record)? == Some(*pairing) {
                true => Ok(()),
                false => Err(Error::CopyGone),
            }
        }
        Content::Restored { job, .. } => {
            let _claim = context.stages.take([format!("{RESTORED}/{job}")]);
            install_from(
                host,
                installation,
                &host.beside_volumes(RESTORED)?.join(job),
            )
        }
    }
}

/// Moves the data of a superseded volume into the volume `to`.
pub(crate) fn vacate(context: &Context, volume: &str, to: &str) -> Result<()> {
    let host = &context.host;
    if let Some(container) = host.engine.any_user(volume)? {
        let volume = volume.to_owned();
        return Err(Error::InUse { volume, container });
    }
    let directory = files::of_host(host.engine.ensure_volume(volume, &BTreeMap::new())?);
    // It is empty or missing if an earlier job has moved the data.
    if !files::names_in(&directory)?.is_empty() {
        set_aside(host, &directory, to)?;
    }
    host.engine.ensure_volume(to, &BTreeMap::new())?;
    Ok(fs::create_dir_all(&directory)?)
}

/// Makes a directory the content of a new volume. Fails if a volume of that name has data.
fn set_aside(host: &Host, directory: &Path, name: &str) -> Result<()> {
    let aside = files::of_host(host.engine.ensure_volume(name, &BTreeMap::new())?);
    fs::rename(directory, &aside)?;
    Ok(files::sync_parent(&aside)?)
}

/// Returns the pairing of the last copy that was installed for each volume. One whose record is unreadable is left out.
pub(crate) fn last_installed(volumes: &BTreeSet<String>) -> BTreeMap<String, Option<u64>> {
    let read = |it: &String| Some((it.clone(), files::load(&own_file(INSTALLED).join(it)).ok()?));
    volumes.iter().filter_map(read).collect()
}

/// Installs the tree in `directory`.
fn install_from(host: &Host, installation: &Installation, directory: &Path) -> Result<()> {
    let Installation {
        volume,
        labels,
        content,
    } = installation;
    let tree = directory.join(TREE);
    let record = directory.join(INODE);
    let inode_of = |path: &Path| files::unless_missing(fs::metadata(path).map(|it| it.ino()));
    let inode = match files::load(&record)? {
        Some(inode) => inode,
        None => inode_of(&tree)?.ok_or(Error::CopyGone)?,
    };
    files::save(&record, &inode)?;
    let target = files::of_host(host.engine.ensure_volume(volume, labels)?);
    loop {
        let is_empty = files::names_in(&target)?.is_empty();
        let user = match content {
            // No container is created until the copy is installed. One that only reads may keep the superseded data.
            Content::Copy(_) if is_empty => None,
            Content::Copy(_) => host.writers([volume])?.pop().map(|it| it.name),
            Content::Restored { .. } => host.engine.any_user(volume)?,
        };
        let facts = Facts {
            is_in_place: inode_of(&target)? == Some(inode),
            is_prepared: inode_of(&tree)? == Some(inode),
            is_empty,
            is_in_use: user.is_some(),
        };
        let step = next_step(content, facts).map_err(|obstacle| match obstacle {
            Obstacle::Gone => Error::CopyGone,
            Obstacle::NotEmpty => Error::NotEmpty(volume.clone()),
            Obstacle::InUse => Error::InUse {
                volume: volume.clone(),
                container: user.unwrap_or_default(),
            },
        })?;
        if step != Step::Done {
            fs::create_dir_all(&target)?;
            host.expect_directory(volume, &tree)?;
        }
        match step {
            Step::Done => return Ok(files::sync_parent(&target)?),
            Step::SetAside => {
                let name = format!("{volume}.superseded-{}", clock::wall().as_secs());
                set_aside(host, &target, &name)?;
            }
            Step::Rename => fs::rename(&tree, &target)?,
            Step::Exchange => {
                renameat_with(CWD, &tree, CWD, &target, RenameFlags::EXCHANGE)
                    .map_err(io::Error::from)?;
            }
        }
    }
}

//! A stage: a local copy of a volume, which stays unchanged while it is sent.
//!
//! Nothing in it is flushed to disk, which keeps pauses short. It is therefore rebuilt after a reboot.
//!
//! **Invariant**: a stage that has its marker matches its manifest.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::host::clock;
use crate::tree::manifest::{Digest, Reader, Writer};
use crate::tree::scan::{self, Findings, Pass, Unreadable};
use crate::tree::trust::{Recheck, Trust};
use crate::tree::{IdMap, Space, Tree, TreeWriter, remove_all};

const MARKER: &str = "valid";
const MANIFEST: &str = "manifest";
const NEXT_MANIFEST: &str = "manifest.next";
const TREE: &str = "tree";
/// The seconds since 1970 up to which files have had their [`Recheck`].
const RECHECKED: &str = "rechecked";

/// The stage of one volume.
pub(crate) struct Stage {
    directory: PathBuf,
    /// The volume's directory.
    source: PathBuf,
    ids: IdMap,
    marker: String,
    pub(crate) can_clone: bool,
    /// See [`Pass::allowance`].
    pub(crate) allowance: u64,
    /// The next pass reads again a share of the files that covers all of them in this period. With zero, it reads all.
    pub(crate) recheck_period: Option<Duration>,
    /// The entries that it lacks. They are tried again once the stage is opened again.
    pub(crate) unreadable: Unreadable,
    /// A capture succeeds without them.
    pub(crate) may_be_partial: bool,
    findings: Findings,
}

impl Stage {
    /// Opens the stage in a directory. It is emptied unless it was left with the same `marker`.
    pub(crate) fn open(
        directory: PathBuf,
        (source, ids): (PathBuf, IdMap),
        marker: String,
    ) -> io::Result<Self> {
        let found = fs::read_to_string(directory.join(MARKER)).ok();
        if found.as_ref() != Some(&marker) || !directory.join(MANIFEST).exists() {
            remove_all(&directory)?;
            fs::create_dir_all(directory.join(TREE))?;
            Writer::create(&directory.join(MANIFEST))?.finish()?;
            fs::write(directory.join(MARKER), &marker)?;
        }
        Ok(Self {
            can_clone: has_reflinks(&directory)?,
            allowance: 0,
            unreadable: Unreadable::new(),
            may_be_partial: false,
            recheck_period: None,
            directory,
            source,
            ids,
            marker,
            findings: Findings::default(),
        })
    }

    /// Makes one pass over the volume. A failure deletes the stage, which frees its space.
    pub(crate) fn update(&mut self, is_paused: bool, trust: &Trust) -> io::Result<Findings> {
        let period = self.recheck_period.take();
        let now = clock::wall().as_secs();
        let recheck = period.map(|period| {
            let previous = fs::read_to_string(self.file(RECHECKED))
                .ok()
                .and_then(|it| it.parse().ok());
            Recheck::between(previous.filter(|_| !period.is_zero()), now, period)
        });
        fs::remove_file(self.directory.join(MARKER))?;
        let result = self
            .complete_pass(is_paused, trust, recheck.unwrap_or_default())
            .and_then(|findings| {
                if recheck.is_some() {
                    // ext4 flushes a file that is truncated and written again.
                    remove_all(&self.file(RECHECKED))?;
                    fs::write(self.file(RECHECKED), now.to_string())?;
                }
                fs::write(self.directory.join(MARKER), &self.marker)?;
                Ok(findings)
            });
        self.findings = result.inspect_err(|_| self.discard())?;
        Ok(self.findings)
    }

    /// Completes the manifest after the last pass. That may find more unreadable files. A failure deletes the stage.
    pub(crate) fn seal(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.findings.has_clones) {
            self.hash_clones().inspect_err(|_| self.discard())?;
        }
        Ok(())
    }

    pub(crate) fn discard(&self) {
        // Without its marker, the rest is deleted at the next use.
        let _ = fs::remove_file(self.directory.join(MARKER));
        let _ = remove_all(&self.directory);
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.findings.digest
    }

    pub(crate) fn tree(&self) -> PathBuf {
        self.directory.join(TREE)
    }

    pub(crate) fn manifest(&self) -> PathBuf {
        self.directory.join(MANIFEST)
    }

    /// Returns the path of a file that lasts as long as the stage.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Repeats a pass until it leaves no part of an unreadable entry.
    fn complete_pass(
        &mut self,
        is_paused: bool,
        trust: &Trust,
        mut recheck: Recheck,
    ) -> io::Result<Findings> {
        let mut changes = 0;
        loop {
            let known = self.unreadable.len();
            let findings = self.pass(is_paused, trust, std::mem::take(&mut recheck))?;
            self.replace_manifest()?;
            changes += findings.changes;
            if self.unreadable.len() == known {
                return Ok(Findings {
                    changes,
                    ..findings
                });
            }
        }
    }

    fn pass(&mut self, is_paused: bool, trust: &Trust, recheck: Recheck) -> io::Result<Findings> {
        let (old, new) = self.manifests()?;
        let pass = Pass {
            old,
            new,
            copy: TreeWriter::open(&self.tree(), IdMap::default())?,
            space: Space::of(&self.directory)?,
            ids: self.ids,
            can_clone: self.can_clone,
            allowance: self.allowance,
            is_paused,
            trust: trust.clone(),
            recheck,
        };
        pass.run(&Tree::open(&self.source)?, &mut self.unreadable)
    }

    fn hash_clones(&mut self) -> io::Result<()> {
        let known = self.unreadable.len();
        let tree = self.tree();
        fs::remove_file(self.file(MARKER))?;
        self.findings.digest =
            scan::hash_clones(self.manifests()?, Tree::open(&tree)?, &mut self.unreadable)?;
        self.replace_manifest()?;
        if self.unreadable.len() > known {
            let copy = TreeWriter::open(&tree, IdMap::default())?;
            self.findings.digest = scan::omit(self.manifests()?, copy, &mut self.unreadable)?;
            self.replace_manifest()?;
        }
        fs::write(self.file(MARKER), &self.marker)
    }

    fn manifests(&self) -> io::Result<(Reader, Writer)> {
        let next = Writer::create(&self.file(NEXT_MANIFEST))?;
        Ok((Reader::open(&self.manifest())?, next))
    }

    fn replace_manifest(&self) -> io::Result<()> {
        // ext4 flushes a file that is renamed over another one.
        fs::remove_file(self.manifest())?;
        fs::rename(self.file(NEXT_MANIFEST), self.manifest()).inspect_err(|_| self.discard())
    }
}

fn has_reflinks(directory: &Path) -> io::Result<bool> {
    let clone = File::create(directory.join("clone"))?;
    Ok(rustix::fs::ioctl_ficlone(clone, File::open(directory.join(MARKER))?).is_ok())
}

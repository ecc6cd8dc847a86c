//! Owners, modes, times and extended attributes.

use std::io;
use std::os::fd::BorrowedFd;

use rustix::fs::{
    self, AtFlags, FileType, Gid, Mode, Stat, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// Each host's policy assigns this one.
const SELINUX: &[u8] = b"security.selinux";
/// The kernel's limit for a list of names, and for a value.
const XATTR_MAX_BYTES: usize = 64 << 10;
/// The number of IDs that an engine maps into a user namespace.
const MAPPED_IDS: u32 = 65_536;

/// The attributes of an entry. Owners are those that containers see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) permissions: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// Seconds and nanoseconds.
    pub(crate) modified: (i64, u32),
    /// Names and values, sorted. Only files and directories have them.
    pub(crate) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The host's IDs of root in containers: zero, unless the engine runs with `userns-remap`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdMap {
    pub(crate) user: u32,
    pub(crate) group: u32,
}

impl Attributes {
    /// Reads the attributes. The extended ones need the open `file`.
    pub(super) fn read(stat: &Stat, file: Option<BorrowedFd<'_>>, ids: IdMap) -> io::Result<Self> {
        let mut extended = Vec::new();
        if let Some(file) = file {
            for name in extended_names(file)? {
                let mut value = vec![0; XATTR_MAX_BYTES];
                match fs::fgetxattr(file, &*name, &mut value[..]) {
                    Ok(length) => extended.push((name, value[..length].to_vec())),
                    Err(Errno::NODATA) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let inside = |id: u32, root| match id.checked_sub(root) {
            Some(mapped) if mapped < MAPPED_IDS => mapped,
            _ => id,
        };
        Ok(Self {
            permissions: stat.st_mode & 0o7777,
            user: inside(stat.st_uid, ids.user),
            group: inside(stat.st_gid, ids.group),
            modified: modified(stat),
            extended,
        })
    }

    /// Applies them to a file or directory. A change of owner clears capabilities and the set-user-ID bit, so it is
    /// first.
    pub(super) fn apply(&self, file: BorrowedFd<'_>, ids: IdMap) -> io::Result<()> {
        let (user, group) = self.owner(ids);
        fs::fchown(file, user, group)?;
        for name in extended_names(file)? {
            if self.extended.iter().all(|(wanted, _)| *wanted != name) {
                fs::fremovexattr(file, &*name)?;
            }
        }
        for (name, value) in &self.extended {
            fs::fsetxattr(file, &**name, value, XattrFlags::empty()).map_err(
                |error| match error {
                    Errno::NOTSUP | Errno::TOOBIG | Errno::RANGE | Errno::NOSPC => {
                        let name = String::from_utf8_lossy(name);
                        let why =
                            format!("the file system cannot store the attribute {name}: {error}");
                        io::Error::new(io::ErrorKind::Unsupported, why)
                    }
                    _ => error.into(),
                },
            )?;
        }
        fs::fchmod(file, Mode::from_raw_mode(self.permissions))?;
        Ok(fs::futimens(file, &times(self.modified))?)
    }

    /// Applies the owner and time to an entry that cannot be opened.
    pub(super) fn apply_at(&self, at: BorrowedFd<'_>, name: &[u8], ids: IdMap) -> io::Result<()> {
        let (user, group) = self.owner(ids);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        fs::chownat(at, name, user, group, flags)?;
        Ok(fs::utimensat(at, name, &times(self.modified), flags)?)
    }

    /// Returns true if an entry has them. Times are left out, because file systems round them. So are the values of
    /// extended attributes other than users', because the kernel adds and rewrites some.
    pub(super) fn are_applied(
        &self,
        stat: &Stat,
        file: Option<BorrowedFd<'_>>,
        ids: IdMap,
    ) -> bool {
        let Ok(found) = Self::read(stat, file, ids) else {
            return false;
        };
        let of_users = |it: &Self| {
            Vec::from_iter(
                it.extended
                    .iter()
                    .filter(|it| it.0.starts_with(b"user."))
                    .cloned(),
            )
        };
        let has = |(name, _): &(Vec<u8>, _)| found.extended.iter().any(|it| it.0 == *name);
        let (user, group) = self.owner(ids);
        user.is_none_or(|it| it.as_raw() == stat.st_uid)
            && group.is_none_or(|it| it.as_raw() == stat.st_gid)
            && (found.permissions == self.permissions
                || FileType::from_raw_mode(stat.st_mode).is_symlink())
            && of_users(&found) == of_users(self)
            && self.extended.iter().all(has)
    }

    fn owner(&self, ids: IdMap) -> (Option<Uid>, Option<Gid>) {
        let outside = |id: u32, root: u32| match id < MAPPED_IDS {
            true => id.saturating_add(root),
            false => id,
        };
        // The largest ID means "no change".
        let valid = |id| Some(id).filter(|id| *id != u32::MAX);
        (
            valid(outside(self.user, ids.user)).map(Uid::from_raw),
            valid(outside(self.group, ids.group)).map(Gid::from_raw),
        )
    }
}

pub(super) fn modified(stat: &Stat) -> (i64, u32) {
    (stat.st_mtime, stat.st_mtime_nsec as u32)
}

pub(super) fn times((seconds, nanos): (i64, u32)) -> Timestamps {
    Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: seconds,
            tv_nsec: nanos.into(),
        },
    }
}

fn extended_names(file: BorrowedFd<'_>) -> io::Result<Vec<Vec<u8>>> {
    match fs::flistxattr_query(file) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        other => other?,
    };
    let mut list = vec![0; XATTR_MAX_BYTES];
    let length = fs::flistxattr(file, &mut list[..])?;
    let names = list[..length].split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty() && *name != SELINUX);
    let mut names: Vec<_> = names.map(<[u8]>::to_vec).collect();
    names.sort();
    Ok(names)
}

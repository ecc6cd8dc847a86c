//! An S3 server, restic, and the images with which the protection of volumes is tested.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{
    Archive, INSTALL_TIMEOUT, OLD_SUITE, Unavailable, client, from_conda_forge, install_packages,
    locked, print_line,
};
use crate::process;

/// The programs of the images, and the libraries that a minimal Debian lacks.
const PACKAGES: &str = "busybox-static postgresql-15 postgresql-client-15 sqlite3 tzdata libpq5 libicu72 libxml2 \
                        libldap-2.5-0 libsasl2-2 libgssapi-krb5-2 libkrb5-3 libk5crypto3 libkrb5support0 libkeyutils1 \
                        libreadline8 libsqlite3-0 libssl3";
const MARIADB_PACKAGES: &str = "busybox-static mariadb-server-core mariadb-client-core libaio1 libnuma1 liburing2 \
                                libedit2 libbsd0 libncurses6 libssl3";
const ROOT_SCRIPT: &str = include_str!("root.sh");

/// Returns the path of SeaweedFS.
pub fn seaweedfs() -> Result<PathBuf, Unavailable> {
    Ok(from_conda_forge("seaweedfs", "4.18")?.join("bin/weed"))
}

/// Returns the path of Debian's restic.
pub fn restic() -> Result<PathBuf, Unavailable> {
    let root = client("restic", |root| {
        print_line("fetching restic (about 7 MB)");
        fs::create_dir_all(root)?;
        Archive::open(OLD_SUITE)?.unpack(&["restic"], root)
    })?;
    Ok(root.join("usr/bin/restic"))
}

/// Returns the directory with `postgres.tar` and `docker.tar`, the files of two images. See `storage.sh`.
pub fn stateful_images() -> Result<PathBuf, Unavailable> {
    let cli = super::clients()?.program("docker");
    let cli = cli.map_err(|error| Unavailable(error.to_string()))?;
    client("stateful-images", |root| {
        print_line("fetching PostgreSQL and SQLite (about 40 MB)");
        let files = root.join("files");
        let packages = Vec::from_iter(PACKAGES.split_whitespace());
        fs::create_dir_all(&files)?;
        Archive::open(OLD_SUITE)?.unpack(&packages, &files)?;
        let mut make = Command::new("sh");
        let script = [ROOT_SCRIPT, include_str!("storage.sh")].concat();
        make.args(["-c", &script, "image"]);
        process::succeed(make.arg(root).arg(cli), INSTALL_TIMEOUT).map(drop)
    })
}

/// Returns the path of an archive with the files of a MariaDB image. See `mariadb.sh`.
pub fn mariadb_image() -> Result<PathBuf, Unavailable> {
    let root = client("mariadb-image", |root| {
        print_line("fetching MariaDB (about 12 MB)");
        let files = root.join("files");
        fs::create_dir_all(&files)?;
        let packages = Vec::from_iter(MARIADB_PACKAGES.split_whitespace());
        Archive::open(OLD_SUITE)?.unpack(&packages, &files)?;
        let mut make = Command::new("sh");
        let script = [ROOT_SCRIPT, include_str!("mariadb.sh")].concat();
        make.args(["-c", &script, "image"]);
        process::succeed(make.arg(root), INSTALL_TIMEOUT).map(drop)
    })?;
    Ok(root.join("mariadb.tar"))
}

/// Returns the path of `xfs_io`, which can also shut down an ext4.
pub(crate) fn xfs_io() -> Result<PathBuf, Unavailable> {
    mkfs_xfs().map(|_| "/usr/sbin/xfs_io".into())
}

/// Returns the path of `mkfs.xfs`, which the hosts of a lab have too.
pub fn mkfs_xfs() -> Result<PathBuf, Unavailable> {
    let program = PathBuf::from("/sbin/mkfs.xfs");
    if !program.is_file() {
        print_line("installing xfsprogs with apt-get");
        let installed = locked(|| install_packages(&["xfsprogs"]));
        installed
            .map_err(|error| Unavailable(format!("xfsprogs cannot be installed: {error:#}")))?;
    }
    Ok(program)
}

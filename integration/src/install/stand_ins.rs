//! Stand-ins for the public images of the example in `examples/shop`.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::Command;

use super::{Archive, INSTALL_TIMEOUT, OLD_SUITE, Unavailable, client, packaged, print_line};
use crate::process;

/// Returns an archive for `docker load` with `python:3.11`, `postgres:15`, `redis:7` and `nginx:stable`. See `stand_ins.sh`.
pub fn stand_ins() -> Result<PathBuf, Unavailable> {
    const SCRIPT: &str = include_str!("stand_ins.sh");
    packaged("mmdebstrap")?;
    // The script changes with the shop's requirements, and an archive of another script must not be used.
    let mut version = DefaultHasher::new();
    SCRIPT.hash(&mut version);
    let root = client(&format!("stand-ins-{:x}", version.finish()), |root| {
        print_line("fetching Python, PostgreSQL, Redis and nginx (about 130 MB)");
        fs::create_dir_all(root)?;
        let sources = Archive::open(OLD_SUITE)?.sources();
        let mut make = Command::new("sh");
        make.args(["-c", SCRIPT, "images"]);
        make.arg(root).arg(OLD_SUITE).arg(sources);
        process::succeed(&mut make, INSTALL_TIMEOUT).map(drop)
    })?;
    Ok(root.join("images.tar"))
}

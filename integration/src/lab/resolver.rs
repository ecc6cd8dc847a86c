//! Makes programs on this machine use a lab's name server, as the machines of one network would.
//!
//! **Invariant**: the machine's own `/etc/resolv.conf` is never changed. It is replaced in a mount namespace of the program.

use std::cell::RefCell;
use std::path::PathBuf;

thread_local! {
    /// The `resolv.conf` of the lab that this thread started or entered last.
    static CURRENT: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// Managers that this thread creates from now on use this `resolv.conf`.
pub(super) fn enter(resolv_conf: PathBuf) {
    CURRENT.set(Some(resolv_conf));
}

/// Returns the command prefix that selects the name server of this thread's lab; empty without a lab. The prefix
/// preserves the process ID and needs no `PATH`.
#[must_use]
pub fn with_name_server() -> Vec<String> {
    let Some(file) = CURRENT
        .with_borrow(Clone::clone)
        .filter(|file| file.exists())
    else {
        return Vec::new();
    };
    let script = "/bin/mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let file = file.to_string_lossy();
    [
        "/usr/bin/unshare",
        "--mount",
        "--propagation=slave",
        "/bin/sh",
        "-c",
        script,
        &file,
    ]
    .map(str::to_owned)
    .to_vec()
}

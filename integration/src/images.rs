//! Creates images for a test, of any size and each with unique content.

use anyhow::{Context, Result};

use crate::install;
use crate::lab::Host;

/// Number of zero bytes at the end of a tar archive.
const END: usize = 1024;
const BLOCK: usize = 512;

/// Creates an image with one file of this size on this host only.
pub fn create(host: &Host, name: &str, bytes: usize) -> Result<()> {
    let dir = tempfile::tempdir().context("no directory for temporary files")?;
    let file = dir.path().join("it.tar");
    std::fs::write(&file, archive("file", &noise(bytes))).context("cannot write an archive")?;
    host.docker(&["import", &file.display().to_string(), name])
        .map(drop)
}

/// Creates an image on this host that adds a layer of random data to `base`, which must have a shell.
pub fn extend(host: &Host, base: &str, name: &str, bytes: usize) -> Result<()> {
    let script = format!("head -c {bytes} /dev/urandom >$(mktemp /layer.XXXXXX)");
    let id = host.docker(&["run", "-d", "--network=none", base, "sh", "-c", &script])?;
    host.docker(&["wait", &id])?;
    host.docker(&["commit", &id, name])?;
    host.docker(&["rm", &id]).map(drop)
}

/// Creates the image `nginx` on this host. See `install/nginx.sh` for its responses.
pub fn nginx(host: &Host) -> Result<()> {
    let files = install::nginx()?.join("nginx.tar").display().to_string();
    host.docker(&["import", "--change", r#"CMD ["/nginx"]"#, &files, "nginx"])
        .map(drop)
}

/// Printable bytes without repetitions, so that they do not compress well.
#[must_use]
pub fn noise(count: usize) -> Vec<u8> {
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        b' ' + u8::try_from(state % 90).unwrap_or_default()
    };
    std::iter::repeat_with(next).take(count).collect()
}

/// Returns a tar archive with one file.
#[must_use]
pub fn archive(name: &str, content: &[u8]) -> Vec<u8> {
    let mut head = [0u8; BLOCK];
    let mut field =
        |at: usize, text: &str| head[at..at + text.len()].copy_from_slice(text.as_bytes());
    field(0, name);
    field(100, "0000644");
    field(108, "0000000");
    field(116, "0000000");
    field(124, &format!("{:011o}", content.len()));
    field(136, "00000000000");
    // The checksum counts its own field as spaces.
    field(148, "        ");
    field(156, "0");
    field(257, "ustar\0");
    field(263, "00");
    let sum: u32 = head.iter().map(|byte| u32::from(*byte)).sum();
    head[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    let mut all = head.to_vec();
    all.extend_from_slice(content);
    all.resize(all.len().next_multiple_of(BLOCK) + END, 0);
    all
}

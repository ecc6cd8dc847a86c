//! The switch's image: one program, which is part of this one. No registry is needed.
//!
//! **Invariant**: the image's name has a hash of its content, so that a node that has the name has the image.

use std::fmt::{self, Write};
use std::sync::Arc;

use api_compat::labels;
use api_compat::query::Query;
use api_compat::route::Operation;
use ring::digest::{SHA256, digest};

const REPOSITORY: &str = "flotilla-switch";
const FILE: &str = "flotilla-switch";
/// Number of bytes of the hash in the tag.
const HASH: usize = 8;

/// The image as an engine imports it.
#[derive(Clone, PartialEq, Eq)]
pub struct SwitchImage {
    program: Arc<[u8]>,
    /// The part of its name behind the colon.
    tag: String,
    architecture: &'static str,
}

/// The error for a file that is no program for a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is no program for Linux on a known architecture")]
pub struct NoProgram;

impl SwitchImage {
    /// The image with this program.
    pub fn new(program: Arc<[u8]>) -> Result<Self, NoProgram> {
        let architecture = architecture(&program).ok_or(NoProgram)?;
        let hash = digest(&SHA256, &program);
        let mut tag = String::new();
        for byte in &hash.as_ref()[..HASH] {
            write!(tag, "{byte:02x}").expect("a string takes all");
        }
        Ok(Self {
            program,
            tag,
            architecture,
        })
    }

    /// An amd64 image that holds only an ELF header, for engines that never run it.
    #[cfg(any(test, feature = "testing"))]
    pub fn header_only() -> Self {
        let header = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x3e\0";
        Self::new(header[..].into()).expect("a valid ELF header")
    }

    /// Returns the first of `images` that runs on this architecture.
    pub fn for_node<'a>(images: &'a [Self], architecture: &str) -> Option<&'a Self> {
        images
            .iter()
            .find(|image| image.architecture == architecture)
    }

    /// Its name, such as `flotilla-switch:0f3a…`.
    pub fn name(&self) -> String {
        format!("{REPOSITORY}:{}", self.tag)
    }

    /// The architecture that a node needs for it, in the words of image manifests.
    pub const fn architecture(&self) -> &'static str {
        self.architecture
    }

    /// Path and query of the request that imports it. Its body is [`Self::archive`].
    pub fn import(&self) -> String {
        let mut query = Query::default();
        query.set("fromSrc", "-");
        query.set("repo", REPOSITORY);
        query.set("tag", &self.tag);
        let changes = format!(
            "ENTRYPOINT [\"/{FILE}\"]\nLABEL {}={}",
            labels::SWITCH,
            self.tag
        );
        query.set("changes", &changes);
        format!("{}?{}", Operation::ImageCreate.target(&[]), query.encode())
    }

    /// The image's files as a tar archive.
    pub fn archive(&self) -> Vec<u8> {
        archive(FILE, &self.program)
    }
}

impl fmt::Debug for SwitchImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {}", self.name(), self.architecture)
    }
}

/// The architecture that a program is for, in the words of image manifests. `None` if it is no program, or for another one.
fn architecture(program: &[u8]) -> Option<&'static str> {
    const LITTLE_ENDIAN: u8 = 1;
    const MACHINE: usize = 18;
    let head = program.strip_prefix(b"\x7fELF")?;
    let machine: [u8; 2] = program.get(MACHINE..MACHINE + 2)?.try_into().ok()?;
    let machine = match *head.get(1)? {
        LITTLE_ENDIAN => u16::from_le_bytes(machine),
        _ => u16::from_be_bytes(machine),
    };
    Some(match machine {
        3 => "386",
        21 => "ppc64le",
        22 => "s390x",
        40 => "arm",
        62 => "amd64",
        183 => "arm64",
        243 => "riscv64",
        _ => return None,
    })
}

/// A tar archive with one program.
fn archive(name: &str, program: &[u8]) -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(program.len() as u64);
    let mut builder = tar::Builder::new(Vec::new());
    builder
        .append_data(&mut header, name, program)
        .expect("the name is a short relative path");
    builder.into_inner().expect("writing to a Vec cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = 512;

    #[test]
    fn the_archive_has_whole_blocks_and_a_true_sum() {
        let tar = archive("it", b"content");
        assert_eq!(tar.len(), 4 * BLOCK);
        assert_eq!(&tar[..3], b"it\0");
        assert_eq!(&tar[BLOCK..BLOCK + 8], b"content\0");
        let said = std::str::from_utf8(&tar[148..154]).expect("digits");
        let said = u32::from_str_radix(said, 8).expect("octal");
        let others = tar[..148].iter().chain(&tar[156..BLOCK]);
        let sum: u32 = others.map(|byte| u32::from(*byte)).sum();
        assert_eq!(said, sum + 8 * u32::from(b' '));
    }

    #[test]
    fn a_node_gets_a_program_for_its_architecture() {
        let mut other = SwitchImage::header_only().program.to_vec();
        other[18..20].copy_from_slice(&[183, 0]);
        let other = SwitchImage::new(other.into()).expect("a program");
        let given = [other, SwitchImage::header_only()];
        let name = |architecture: &str| {
            let image = SwitchImage::for_node(&given, architecture);
            image.map(SwitchImage::name)
        };
        let own = SwitchImage::header_only();
        assert_eq!(name("arm64"), Some(given[0].name()));
        assert_eq!(name(own.architecture()), Some(own.name()));
        assert_eq!(name("mips"), None);
        let script = b"#!/bin/sh\nexec flotilla-switch\n";
        assert_eq!(SwitchImage::new(script[..].into()), Err(NoProgram));
    }

    #[test]
    fn the_name_tells_the_content() {
        let image = SwitchImage::header_only();
        assert_eq!(image.name().len(), "flotilla-switch:".len() + 2 * HASH);
        assert!(image.import().contains(&format!("&tag={}&", image.tag)));
    }
}

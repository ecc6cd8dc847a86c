//! The images of switches and agents. Each is a single executable that is embedded in the manager, so no registry is
//! needed.
//!
//! **Invariant**: the tag is a content hash, so a node that has the tag has the right image.

use std::sync::{Arc, OnceLock};

use api_compat::extensions::labels;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_protocol::agent::{AGENTS_MARKER, KEEPER_MARKER, Kind};
use ring::digest::{SHA256, digest};

const REPOSITORY: &str = "flotilla-switch";
const FILE: &str = "flotilla-switch";
/// The path of the executable in every such image.
pub(crate) const ENTRYPOINT: &str = "/flotilla-switch";
/// Number of bytes of the hash in the tag.
const HASH_BYTES: usize = 8;

/// The programs that run on nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// The switch.
    Switch,
    /// The ingress, the tunnel and the socket agent.
    Agents,
    /// The keeper.
    Keeper,
}

impl Program {
    /// Returns the program of an agent.
    pub const fn of(kind: Kind) -> Self {
        match kind {
            Kind::Ingress | Kind::Tunnel | Kind::Sockets => Self::Agents,
            Kind::Keeper => Self::Keeper,
        }
    }

    /// Returns the name of its executable.
    pub const fn file_name(self) -> &'static str {
        match self {
            Self::Switch => "flotilla-switch",
            Self::Agents => "flotilla-agents",
            Self::Keeper => "flotilla-keeper",
        }
    }
}

/// An image that an engine can import.
#[derive(Clone, derive_more::Debug)]
#[debug("{} for {}", self.name(), self.architecture)]
pub struct SwitchImage {
    program: Program,
    executable: Bytes,
    /// Computed at its first use, so that a manager does not read programs that no node needs.
    tag: Arc<OnceLock<String>>,
    architecture: &'static str,
}

impl PartialEq for SwitchImage {
    fn eq(&self, other: &Self) -> bool {
        (self.program, &self.executable) == (other.program, &other.executable)
    }
}

impl Eq for SwitchImage {}

/// The file is not a valid switch executable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a Linux executable for a supported architecture")]
pub struct InvalidExecutable;

impl SwitchImage {
    /// Creates an image from an executable, which may be any of the programs.
    pub fn new(executable: Bytes) -> Result<Self, InvalidExecutable> {
        let markers = [
            (Program::Agents, AGENTS_MARKER),
            (Program::Keeper, KEEPER_MARKER),
        ];
        let has = |marker: &str| memchr::memmem::find(&executable, marker.as_bytes()).is_some();
        let found = markers.into_iter().find(|(_, marker)| has(marker));
        Self::of(
            found.map_or(Program::Switch, |(program, _)| program),
            executable,
        )
    }

    /// Creates the image of a known program.
    pub fn of(program: Program, executable: Bytes) -> Result<Self, InvalidExecutable> {
        Ok(Self {
            program,
            architecture: architecture(&executable).ok_or(InvalidExecutable)?,
            executable,
            tag: Arc::default(),
        })
    }

    /// Returns an amd64 switch that holds only an ELF header, for engines that never run it.
    pub fn header_only() -> Self {
        let header = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x3e\0";
        Self::new(header[..].into()).expect("a valid ELF header")
    }

    /// Returns such an image for each program.
    pub fn headers_only() -> Vec<Self> {
        let image = |program| Self {
            program,
            ..Self::header_only()
        };
        [Program::Switch, Program::Agents, Program::Keeper]
            .map(image)
            .into()
    }

    /// Returns the first of `images` with this program that runs on this architecture.
    pub fn for_node<'a>(
        images: &'a [Self],
        program: Program,
        architecture: &str,
    ) -> Option<&'a Self> {
        let mut images = images.iter();
        images.find(|image| (image.program, image.architecture) == (program, architecture))
    }

    /// Returns its program.
    pub const fn program(&self) -> Program {
        self.program
    }

    /// Returns the tag of its image: a hash of the program.
    pub fn tag(&self) -> &str {
        self.tag.get_or_init(|| {
            let hash = digest(&SHA256, &self.executable);
            hex::encode(&hash.as_ref()[..HASH_BYTES])
        })
    }

    /// Returns the image name, such as `flotilla-switch:0f3a…`.
    pub fn name(&self) -> String {
        format!("{REPOSITORY}:{}", self.tag())
    }

    /// Returns the architecture, as named in image manifests.
    pub const fn architecture(&self) -> &'static str {
        self.architecture
    }

    /// Returns the path and query of the import request. Its body is [`Self::archive`].
    pub fn import(&self) -> String {
        let mut query = Query::default();
        query.set("fromSrc", "-");
        query.set("repo", REPOSITORY);
        query.set("tag", self.tag());
        let changes = format!(
            "ENTRYPOINT [\"{ENTRYPOINT}\"]\nLABEL {}={}",
            labels::SWITCH,
            self.tag()
        );
        query.set("changes", &changes);
        format!("{}?{}", Operation::ImageCreate.target(&[]), query.encode())
    }

    /// Returns the image's files as a tar archive.
    pub fn archive(&self) -> Vec<u8> {
        archive(FILE, &self.executable)
    }
}

/// Returns an ELF file's architecture as named in image manifests, or `None` if the file is invalid or unsupported.
fn architecture(program: &[u8]) -> Option<&'static str> {
    const LITTLE_ENDIAN: u8 = 1;
    const MACHINE: usize = 18;
    let header = program.strip_prefix(b"\x7fELF")?;
    let machine: [u8; 2] = program.get(MACHINE..MACHINE + 2)?.try_into().ok()?;
    let machine = match *header.get(1)? {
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

/// Builds a tar archive that contains one executable.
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
    fn archive_is_padded_and_has_a_valid_checksum() {
        let tar = archive("it", b"content");
        assert_eq!(tar.len(), 4 * BLOCK);
        assert_eq!(&tar[..3], b"it\0");
        assert_eq!(&tar[BLOCK..BLOCK + 8], b"content\0");
        let checksum = std::str::from_utf8(&tar[148..155]).expect("digits");
        let checksum = u32::from_str_radix(checksum, 8).expect("octal");
        let others = tar[..148].iter().chain(&tar[156..BLOCK]);
        let sum: u32 = others.map(|byte| u32::from(*byte)).sum();
        assert_eq!(checksum, sum + 8 * u32::from(b' '));
    }

    #[test]
    fn a_node_gets_a_program_for_its_architecture() {
        let mut other = SwitchImage::header_only().executable.to_vec();
        other[18..20].copy_from_slice(&[183, 0]);
        let other = SwitchImage::new(other.into()).expect("a program");
        let given = [other, SwitchImage::header_only()];
        let name = |architecture: &str| {
            let image = SwitchImage::for_node(&given, Program::Switch, architecture);
            image.map(SwitchImage::name)
        };
        let own = SwitchImage::header_only();
        assert_eq!(name("arm64"), Some(given[0].name()));
        assert_eq!(name(own.architecture()), Some(own.name()));
        assert_eq!(name("mips"), None);
        let script = b"#!/bin/sh\nexec flotilla-switch\n";
        assert_eq!(SwitchImage::new(script[..].into()), Err(InvalidExecutable));
    }

    #[test]
    fn a_file_is_recognised_by_its_marker() {
        let program = |marker: &str| {
            let file = [&SwitchImage::header_only().executable, marker.as_bytes()].concat();
            SwitchImage::new(file.into()).expect("a program").program()
        };
        let expected = [Program::Switch, Program::Agents, Program::Keeper];
        assert_eq!(["", AGENTS_MARKER, KEEPER_MARKER].map(program), expected);
    }

    #[test]
    fn tag_is_a_content_hash() {
        let image = SwitchImage::header_only();
        assert_eq!(
            image.name().len(),
            "flotilla-switch:".len() + 2 * HASH_BYTES
        );
        assert!(image.import().contains(&format!("&tag={}&", image.tag())));
    }
}

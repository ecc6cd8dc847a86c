//! Files that containers bind from a client's machine. See `docs/development/architecture/files.md`.

mod binds;
mod deploy_keys;
mod edits;
mod manifest;
mod mounts;
pub mod paths;
mod protocol;
mod upload;

pub use binds::{Bind, Project};
pub use deploy_keys::DeployKeys;
pub use edits::{Edits, list_paths};
pub use manifest::{Content, Delta, Entry, Hasher, InvalidManifest, Manifest, Totals};
pub use mounts::{
    DATA_PREFIX, FileMount, Origin, Storage, edit_list, with_node_paths, without_client_binds,
    without_node_paths,
};
pub use protocol::{
    Challenge, Check, DeclaredVolume, DeclaredVolumes, Description, HEADER, Layout, Limits,
    LocalRead, MAX_ROUNDS, Need, Process, READER_COMMAND, Report, Source, SourceKind, Version,
    Wanted, concerns_files,
};
pub use upload::{MANAGER_MAX_BYTES, Upload};

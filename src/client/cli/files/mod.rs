//! The client's side of bind mounts, and `flotilla files`. See `docs/development/architecture/files.md`.
//!
//! | module | purpose |
//! | --- | --- |
//! | `command` | `flotilla files` |
//! | `challenge` | responds to a manager's requests for files |
//! | `checkout` | finds the project that contains a path |
//! | `compose_file` | finds the paths that a project binds |
//! | `deploy_section` | reads a service's `deploy:` keys |
//! | `volume_section` | reads the protection labels of a project's volumes |
//! | `yaml` | parses Compose files |
//! | `drives` | translates the paths of Windows |
//! | `edits` | compares a path with what was deployed, and pushes the difference |
//! | `scan` | lists and hashes a path |
//! | `upload` | sends it to the cluster |
//! | `local_reader` | does all that for a client of a manager's Unix socket; only this module needs Linux |

pub(crate) mod challenge;
mod checkout;
mod command;
mod compose_file;
mod deploy_section;
pub(crate) mod drives;
mod edits;
#[cfg(target_os = "linux")]
mod local_reader;
mod pull;
mod scan;
pub(crate) mod upload;
mod volume_section;
mod yaml;

pub(crate) use command::StoredFiles;
#[cfg(target_os = "linux")]
pub use local_reader::read_for_local_client;

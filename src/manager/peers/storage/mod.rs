//! A manager's data on disk: the data directory, backups, and recovery from either.

pub mod backup;
pub mod data_dir;
pub mod recovery;

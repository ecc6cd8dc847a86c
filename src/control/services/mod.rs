//! TODO

pub(crate) mod connections;
pub(crate) mod file_upload;
pub(crate) mod files;
pub(crate) mod images;
pub(crate) mod operations;
pub(crate) mod rotation;
pub(crate) mod rotation_plan;
pub(crate) mod sockets;
pub(crate) mod spec_change;
pub(crate) mod tag_pulls;
pub(crate) mod task_containers;
pub(crate) mod task_files;
pub(crate) mod task_placement;

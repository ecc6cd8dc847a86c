//! Decisions about bind mounts and files from clients. See `docs/development/architecture/files.md`.

pub mod copies;
pub mod edits;
pub mod holder;
pub mod layer_changes;
pub mod on_node;
pub mod placement;
pub mod seeding;
pub mod services;
pub mod sources;
pub mod stored;
#[cfg(test)]
mod tests;
pub mod writes;

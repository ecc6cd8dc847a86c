//! Reads and edits JSON in place, so that unknown fields survive byte for byte.

pub mod edit;
pub mod view;

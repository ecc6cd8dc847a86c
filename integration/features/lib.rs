//! Gives third-party crates the same features in every development build.
//!
//! Cargo chooses a crate's features from the packages that a command selects, so `cargo build` and each `cargo test -p`
//! would compile their own copies of most dependencies. This empty crate requests all features that any package uses. It
//! is a default member of the workspace, and a development dependency of every package.
//!
//! `cargo install` and `cargo build -p flotilla` do not select it, so published programs get only the features that they
//! need. A test in `integration/tests/checks/features.rs` names any entry that the manifest lacks.

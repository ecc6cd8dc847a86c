//! Flotilla: a cluster of Docker hosts that answers as one Docker Engine.
//!
//! This library is for clients of the admin API, `/flotilla/v1`. The program itself lives in the crates below `src/`, which
//! are internal; `docs/architecture.md` has a map of them.

#[doc(inline)]
pub use flotilla_model::admin_api as api;

// Fields of the types in `api` have types from here.
#[doc(hidden)]
pub use flotilla_model as model;

/// The earlier path of [`api::Role`].
#[doc(hidden)]
pub mod dashboard {
    pub use crate::api::Role;
}

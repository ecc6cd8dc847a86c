//! Go's parsing and formatting rules, which clients see in the engine's behaviour and error messages.

pub mod duration;
pub mod glob;
pub(crate) mod regexp;
pub(crate) mod strconv;
pub mod timestamp;

//! Volume requests and responses.

pub mod create;
pub mod labels;
pub mod list;
pub mod protection;
